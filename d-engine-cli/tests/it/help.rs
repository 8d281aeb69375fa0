//! The binary's help: suggestions, shell completion and manual pages.

use std::process::{Command, Stdio};

use crate::common::run;

#[test]
fn a_mistyped_command_or_flag_is_answered_with_the_one_that_was_meant() {
    for (wrong, meant) in [
        (&["gte", "k"][..], "'get'"),
        (&["leese", "list"], "'lease'"),
        (&["lease", "gant", "5"], "'grant'"),
        (&["kv", "exprot"], "'export'"),
        (&["set", "k", "v"], "'put'"),
        (&["get", "k", "--prefx"], "'--prefix'"),
    ] {
        let ran = run(wrong);
        assert!(ran.code == 2 && ran.err.contains(meant), "{wrong:?}: {ran:?}");
    }
}

#[test]
fn shells_get_scripts_that_complete_commands() {
    for shell in ["bash", "zsh", "fish", "elvish", "powershell"] {
        let script = run(&["completion", shell]).ok();
        assert!(script.contains("transfer") && script.contains("endpoints"), "{shell}");
    }
    let script = run(&["completion", "bash"]).ok();
    let complete = format!(
        "{script}\nCOMP_WORDS=(d-engine leader tr); COMP_CWORD=2; _d__engine d-engine tr leader; echo ${{COMPREPLY[@]}}"
    );
    let bash = Command::new("bash").args(["--norc", "-c", &complete]).stderr(Stdio::inherit()).output();
    // Not every system has it.
    if let Ok(bash) = bash {
        assert_eq!(String::from_utf8(bash.stdout).unwrap(), "transfer\n");
    }
}

#[test]
fn every_command_has_a_manual_page() {
    let directory = tempfile::tempdir().unwrap();
    let pages = directory.path().join("man1");
    run(&["man", pages.to_str().unwrap()]).ok();
    let page = |name: &str| std::fs::read_to_string(pages.join(name)).unwrap();
    assert_eq!(page("d-engine.1").trim_end(), run(&["man"]).ok());
    assert!(page("d-engine-lease-grant.1").contains("keep\\-alive"), "{}", page("d-engine-lease-grant.1"));
    let link = page("d-engine-kv-get.1");
    assert!(pages.join(link.trim().strip_prefix(".so man1/").unwrap()).exists(), "{link}");
    let listed = page("d-engine.1").matches("d\\-engine\\-").count();
    assert!(listed > 20, "{listed}");
}

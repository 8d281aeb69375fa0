//! The README works as pasted.

use std::os::unix::fs::symlink;
use std::process::Command;

use crate::PROGRAM;

fn run(command: &mut Command) -> (bool, String) {
    let output = command.output().unwrap();
    (output.status.success(), String::from_utf8([output.stdout, output.stderr].concat()).unwrap())
}

#[test]
fn every_step_prints_what_the_page_shows() {
    let (has_succeeded, output) = run(&mut Command::new(PROGRAM));
    assert!(has_succeeded && output.contains("All 8 steps"), "{output}");
}

#[test]
fn a_failed_command_or_another_output_fails_the_tour() {
    for (curl, why) in [("false", "the step has failed"), ("echo", "the step did not print")] {
        let dir = tempfile::tempdir().unwrap();
        symlink(format!("/usr/bin/{curl}"), dir.path().join("curl")).unwrap();
        let path = format!("{}:{}", dir.path().display(), std::env::var("PATH").unwrap());
        let (has_succeeded, output) = run(Command::new(PROGRAM).env("PATH", path));
        assert!(!has_succeeded && output.contains(why) && !output.contains("$ stop 1"), "{output}");
    }
}

#[test]
fn every_block_stops_at_its_first_failure() {
    for block in include_str!("../../README.md").split("```sh\n").skip(1) {
        let lines = block.lines().take_while(|line| *line != "```");
        let outside_functions = Vec::from_iter(lines.filter(|line| !line.starts_with(' ') && !line.ends_with('{')));
        let (_, before_last) = outside_functions.split_last().unwrap();
        before_last.iter().for_each(|line| assert!(line.ends_with(" &&"), "{line}"));
    }
}

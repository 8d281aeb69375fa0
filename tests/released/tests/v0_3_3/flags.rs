//! The flags in `commands.txt`.

use crate::support::{d_engine, stdout};

#[test]
fn every_command_keeps_its_flags() {
    let dir = tempfile::tempdir().unwrap();
    for (command, flags) in include_str!("commands.txt").lines().map(|line| line.split_once(':').unwrap()) {
        stdout(&mut d_engine(dir.path(), &format!("{command} --help")));
        // A flag may have become a hidden alias, so the help text proves nothing. clap names the first argument that it does not know.
        let accepts = |flag: &str| {
            let output = d_engine(dir.path(), &format!("{command} {flag}=1 --no-such-flag")).output().unwrap();
            !String::from_utf8(output.stderr).unwrap().contains(&format!("unexpected argument '{flag}"))
        };
        for flag in flags.split_whitespace() {
            assert!(accepts(flag), "`{command}` no longer accepts {flag}");
        }
        assert!(!accepts("--never-released"));
    }
}

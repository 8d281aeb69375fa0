//! Pastes a block of the manual as an unlucky operator would: with each step failing once, then successfully, and then again.
//!
//! After a failure, no later step may run, the block must report it, and the shell must survive. Each attempt starts from the state
//! that the last one has left, so a block must also be able to resume.

use crate::book::session::Session;

const FUNCTIONS: &str = include_str!("rehearsal.sh");

/// How to paste one block.
#[derive(Clone, Copy)]
pub(super) struct Rehearsal<'a> {
    /// A directory for the rehearsal's files, as the shell sees it. It is emptied first.
    pub(super) place: &'a str,
    /// Commands to run after each failure.
    pub(super) after_failure: &'a str,
    /// What the block prints when it refuses to run again. Without this, it must succeed again.
    pub(super) refusal: Option<&'a str>,
}

impl Default for Rehearsal<'_> {
    fn default() -> Self {
        Self { place: "/run/rehearsal", after_failure: ":", refusal: None }
    }
}

impl Rehearsal<'_> {
    /// Returns the number of steps. The session's shell must be Bash.
    pub(super) fn paste(self, session: &mut Session, block: &str) -> Result<usize, String> {
        self.attempts(session, block).map_err(|why| format!("in this block:\n{block}{why}"))
    }

    fn attempts(self, session: &mut Session, block: &str) -> Result<usize, String> {
        let Self { place, after_failure, refusal } = self;
        session.paste(FUNCTIONS)?;
        session.paste(&format!(
            "rehearsal='{place}'; rm -rf \"$rehearsal\"; mkdir \"$rehearsal\"\n\
             cat >\"$rehearsal/block\" <<'END OF BLOCK'\n{block}END OF BLOCK"
        ))?;
        let mut steps = 0;
        while session.paste("attempt")?.iter().any(|line| line == "stopped") {
            session.paste(after_failure)?;
            steps += 1;
        }
        session.paste(&refusal.map_or("again".to_owned(), |text| format!("again '{text}'")))?;
        Ok(steps)
    }
}

#[cfg(test)]
#[cfg(target_os = "linux")]
mod tests {
    use std::process::Command;

    use super::*;

    fn rehearse(block: &str, refusal: Option<&str>) -> Result<usize, String> {
        let mut bash = Command::new("bash");
        bash.args(["-uo", "pipefail"]);
        let mut session = Session::isolated(bash).unwrap();
        session.paste(r#"dir=$(mktemp -d); trap 'rm -r "$dir"' EXIT; cd "$dir""#).unwrap();
        Rehearsal { place: "rehearsal", refusal, ..Rehearsal::default() }.paste(&mut session, &format!("{block}\n"))
    }

    #[test]
    fn every_step_of_a_safe_block_fails_once() {
        assert_eq!(rehearse("touch a &&\nB=$(cat a) &&\ntouch b", None), Ok(3));
        assert_eq!(rehearse("(\nset -eo pipefail\nfor n in 1 2; do seq $n | cut -f 1; done\ntouch a\n)", None), Ok(3));
        assert_eq!(rehearse("touch a &&\nmkdir once", Some("once")), Ok(2));
    }

    #[test]
    fn an_unsafe_block_is_detected() {
        for (block, complaint) in [
            ("touch a\ntouch b", "after a failure of 'touch a', the block runs: touch b"),
            ("(\nset -e\nseq 1 | cut -f 1\ntouch b\n)", "the block runs: touch b"),
            ("export A=$(seq 1)", "hides a failure of 'seq 1'"),
            ("set -e\ntouch a", "failed, and printed:"),
            ("touch a || exit", "failed, and printed:"),
            ("set -o pipefail; touch a", "has changed the shell's options"),
            ("mkdir a &&\ntouch b", "the block exits with 1"),
            ("mkdir a", "pasted again, the block exits with 1"),
        ] {
            let why = rehearse(block, None).unwrap_err();
            assert!(why.trim_end().ends_with(complaint), "{why}");
        }
        assert!(rehearse("touch a", Some("exists")).unwrap_err().contains("must fail with 'exists'"));
    }
}

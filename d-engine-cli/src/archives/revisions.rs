//! The flags that select a new cluster's revisions, and the notes that a restore or recovery prints about its state.

use clap::Args;
use d_engine::recovery::Revisions;

use crate::common::failure::Failure;
use crate::common::output::print_error;

#[derive(Debug, Args)]
pub(super) struct RevisionArguments {
    /// Adds exactly N to the revision; 0 keeps the revision and its history. By default, the revision jumps to a number that
    /// follows the clock, so that fencing tokens never repeat
    #[arg(long, value_name = "N", value_parser = amount)]
    bump_revision: Option<u64>,
    /// Marks all earlier revisions as compacted, so that watchers read again. This is the default, except with --bump-revision 0
    #[arg(long, value_name = "BOOL", num_args = 0..=1, require_equals = true, default_missing_value = "true")]
    mark_compacted: Option<bool>,
    /// Jumps to a revision of 16 digits instead of at most 14. Required if clients have seen such revisions, as after a restore by 0.3.1,
    /// and the data predates them
    #[arg(long, conflicts_with = "bump_revision")]
    long_revisions: bool,
}

impl RevisionArguments {
    pub(super) fn revisions(&self) -> Result<Revisions, Failure> {
        match (self.bump_revision, self.mark_compacted) {
            (Some(0), None | Some(false)) => Ok(Revisions::Keep),
            (_, Some(false)) => Err(Failure::usage(
                "--mark-compacted=false requires --bump-revision 0: if the revision moves and earlier ones are not \
                 compacted, watchers miss changes without an error",
            )
            .next("d-engine snapshot restore --help")),
            (Some(by), _) => Ok(Revisions::Bump(by)),
            (None, _) if self.long_revisions => Ok(Revisions::Jump),
            (None, _) => Ok(Revisions::ShortJump),
        }
    }
}

fn amount(text: &str) -> Result<u64, String> {
    let digits = text.trim().replace(['_', ','], "");
    digits.parse().map_err(|_| "expected a whole number of revisions, such as 1000000000".to_owned())
}

/// Says what the old cluster's clients will see.
pub(super) fn print_note(asked: Revisions, done: Revisions) {
    const WATCHES: &str = "Watches from the old cluster will end with an error, and their clients must read again";
    match done {
        Revisions::Jump => print_error(format_args!(
            "note: the revision will jump ahead when the new cluster starts, so fencing tokens keep growing. {WATCHES}"
        )),
        Revisions::ShortJump => print_error(format_args!(
            "note: the revision will jump ahead when the new cluster starts, so fencing tokens keep growing. {WATCHES}. \
             If this data predates a restore by 0.3.1, tokens grow only with --long-revisions"
        )),
        Revisions::Bump(by) => print_error(format_args!(
            "note: the revision was raised by {by}. {WATCHES}. Fencing tokens repeat if an earlier cluster has passed \
             the new revision; omit --bump-revision to prevent that"
        )),
        // The state machine has no revisions.
        _ if asked != done => {}
        _ => print_error(
            "warning: the revision was kept. If the old cluster made later changes, fencing tokens repeat and watches \
             miss changes without an error; restart all clients",
        ),
    }
}

/// Warns that changes to access control after `source` are undone.
pub(super) fn warn_of_users(source: &str) {
    print_error(format_args!(
        "warning: users, permissions and tokens are as they were in {source}. Tokens that were revoked later are valid \
         again; revoke them again"
    ));
}

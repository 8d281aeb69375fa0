//! A full disk: a small file system whose free space is taken up by a filler file.

use std::fs::{self, File};
use std::io::Write;
use std::path::{Path, PathBuf};

use d_engine_core::Error;

use super::process::jobs::{announce, judged_elsewhere};
use super::{CrashLaw, NO_DIRECTORY, Setup};
use crate::crash::mount::Tmpfs;
use crate::crash::subject::{History, Style, Subject, Unreadable, expect_whole};
use crate::suite::law::{Early, LawResult, Outcome, Violation, Why, held, missing, not_checked};

const WHY: Why = Why("");
const BYTES: u64 = 64 << 20;
/// Growing calls, of at least 48 KiB each: more than the file system holds.
const CALLS: u64 = 1500;
const REMEDY: &str = "run the tests as root on Linux (in a container, use --privileged)";
const OPT_OUT: &str =
    "unless the builder's `refuses_cleanly_when_full` (the constant `REFUSES_CLEANLY_WHEN_FULL`) is false";

/// A full disk is refused with `NoSpace`, costs nothing and is over when there is space again.
pub(crate) async fn full_disk<S: Subject>(law: CrashLaw<'_, S>) -> Result<Outcome, Early> {
    let (child, why) = (law.child, law.why);
    let _setup = Setup::new(law).await?;
    let disk = match Tmpfs::make(BYTES) {
        Ok(disk) => disk,
        Err(what) => return missing(why, &what, REMEDY),
    };
    Ok(judged_elsewhere(child, why, &["full disk".as_ref(), S::NAME.as_ref(), disk.dir().as_os_str()])?)
}

/// The child's part. It is another process because a full disk kills one that maps its files.
pub(super) async fn judge<S: Subject>(root: &S, dir: &Path) -> LawResult {
    let Some(subject) = root.at(dir) else { return not_checked(NO_DIRECTORY) };
    let store = WHY.ok("opening an empty store", subject.open().await)?;
    let mut history = History::new(&subject, read(&subject, &store, "on first use").await?, 9, false);
    for style in [Style::Unflushed, Style::Growing, Style::Flush] {
        let (call, _) = history.step(style);
        WHY.ok("writing to a disk with free space", subject.run(&store, call).await)?;
    }
    history.settle();
    let filler = Filler::take_the_rest(dir);
    let filler = WHY.ok("filling the disk", filler.map_err(Error::from))?;
    announce("writing to a full disk");
    let Some(refused) = write_until_refused(&subject, &store, &mut history).await? else {
        return not_checked("the store accepted more data than the disk holds without returning an error");
    };
    if !subject.refuses_cleanly_when_full() {
        return recovers(&subject, store, filler, &history.possible).await;
    }
    continues(&subject, store, filler, history, refused).await.map_err(|violation| {
        let (expected, found) = violation.parts();
        WHY.violation(format!("{expected}, {OPT_OUT}"), found)
    })
}

/// A store that refuses cleanly is unchanged, and accepts the `refused` call once there is space.
async fn continues<S: Subject>(
    subject: &S,
    store: S::Store,
    filler: Filler,
    mut history: History<'_, S>,
    refused: S::Call,
) -> LawResult {
    let before = history.state.clone();
    let shown = read(subject, &store, "on a full disk").await?;
    let when = "after a call fails because the disk is full, the store's state";
    WHY.equal(when, subject.describe(&shown), subject.describe(&before))?;
    drop(filler);
    announce("retrying the failed call after freeing disk space");
    WHY.ok("retrying the failed call after freeing disk space", subject.run(&store, refused.clone()).await)?;
    if let Some(state) = subject.effects(&before, &refused).pop() {
        history.state = state;
    }
    for style in [Style::Unflushed, Style::Flush] {
        let (call, _) = history.step(style);
        WHY.ok("writing after freeing disk space", subject.run(&store, call).await)?;
    }
    drop(store);
    let store = WHY.ok("reopening the store", subject.open().await)?;
    let shown = read(subject, &store, "after a restart").await?;
    let when = "after recovering from a full disk and restarting, the store's state";
    WHY.equal(when, subject.describe(&shown), subject.describe(&history.state))?;
    expect_whole(subject, store, shown, &[history.state], WHY, "after recovering from a full disk").await?;
    held()
}

async fn read<S: Subject>(subject: &S, store: &S::Store, when: &str) -> Result<S::State, Violation> {
    let unreadable =
        |unreadable: Unreadable| WHY.violation(format!("{when}, the store is readable"), unreadable.describe());
    subject.read(store).await.map_err(unreadable)
}

/// Writes and flushes until a call is refused; that call. The history stands before it then.
async fn write_until_refused<S: Subject>(
    subject: &S,
    store: &S::Store,
    history: &mut History<'_, S>,
) -> Result<Option<S::Call>, Violation> {
    for number in 1..=CALLS {
        let before = history.clone();
        let (call, _) = history.step(if number % 4 == 0 { Style::Flush } else { Style::Growing });
        match subject.run(store, call.clone()).await {
            Ok(()) if number % 4 == 0 => history.settle(),
            Ok(()) => {
                if let Some(missing) = subject.missing_effect(store, &call, &history.state) {
                    return Err(
                        WHY.violation("a write to a full disk either takes effect or returns an error", missing)
                    );
                }
            }
            Err(error) => {
                let possible = std::mem::take(&mut history.possible);
                *history = before;
                history.possible = possible;
                let clean = matches!(error, Error::NoSpace { .. }) || !subject.refuses_cleanly_when_full();
                let expected = format!("a call that runs out of disk space fails with NoSpace, {OPT_OUT}");
                WHY.holds(&expected, clean, format!("call {number} failed with a different error: {error}"))?;
                return Ok(Some(call));
            }
        }
    }
    Ok(None)
}

/// A store that a full disk poisons: it is sound after a reopen.
async fn recovers<S: Subject>(subject: &S, store: S::Store, filler: Filler, possible: &[S::State]) -> LawResult {
    drop(store);
    drop(filler);
    announce("reopening the store after freeing disk space");
    let store = WHY.ok("reopening the store after freeing disk space", subject.open().await)?;
    let shown = read(subject, &store, "after filling the disk and restarting").await?;
    let expected = "after filling the disk and restarting, the store contains all flushed writes and no partial writes";
    WHY.holds(expected, possible.contains(&shown), subject.describe(&shown))?;
    WHY.ok("after filling the disk and restarting, calling flush()", subject.run(&store, subject.flush()).await)?;
    expect_whole(subject, store, shown, possible, WHY, "after filling the disk and restarting").await?;
    held()
}

/// A file that takes all the space there is.
struct Filler(PathBuf);

impl Filler {
    fn take_the_rest(dir: &Path) -> std::io::Result<Self> {
        let filler = Self(dir.join("filler of the test suite"));
        let mut file = File::create(&filler.0)?;
        for size in [1 << 20, 4096] {
            let zeros = vec![0; size];
            loop {
                match file.write(&zeros) {
                    Ok(_) => {}
                    Err(error) if error.kind() == std::io::ErrorKind::StorageFull => break,
                    Err(error) => return Err(error),
                }
            }
        }
        Ok(filler)
    }
}

impl Drop for Filler {
    fn drop(&mut self) {
        // The file system is about to go as well.
        let _ = fs::remove_file(&self.0);
    }
}

//! Where a store keeps its data: in its directory, or outside it, as in a database server.

use std::collections::BTreeMap;
use std::fs;
use std::path::Path;
use std::sync::Mutex;

use d_engine_core::Error;
use d_engine_core::sync::lock;

use crate::crash::files::{copy_dir, in_memory};
use crate::crash::subject::{History, Style, Subject, Unreadable};
use crate::reopen::open_again;
use crate::suite::law::{LawResult, Why, held, not_checked};

pub(crate) const OUTSIDE: &str = "the data is outside the directory";
pub(crate) const EXTERNAL: &str = "the data is outside the directory: restoring an older copy of the directory did not \
    restore its data. Keep local files in the directory; a server's files need the server's own tests";
pub(crate) const LOCAL: &str = "the data is in the directory";
pub(crate) const UNKNOWN: &str = "finding the data requires `at(dir)`, and a store that keeps it when it is reopened";

/// Returns whether the store has shown that its data is outside its directory.
///
/// A store that is too broken for the probe counts as local, so that the laws report its fault.
pub(crate) async fn is_external<S: Subject>(subject: &S) -> bool {
    probe_once(subject).await == Some(true)
}

/// Returns why the laws of servers cannot be checked, unless the data is outside the directory.
pub(crate) async fn why_no_server<S: Subject>(subject: &S) -> Option<&'static str> {
    match probe_once(subject).await {
        Some(true) => None,
        Some(false) => Some(LOCAL),
        None => Some(UNKNOWN),
    }
}

async fn probe_once<S: Subject>(subject: &S) -> Option<bool> {
    // A builder's `at` has no receiver, so the result depends only on the type.
    static PROBED: Mutex<BTreeMap<&str, bool>> = Mutex::new(BTreeMap::new());
    let name = std::any::type_name::<S>();
    if let Some(known) = lock(&PROBED).get(name) {
        return Some(*known);
    }
    let is_external = probe(subject).await?;
    lock(&PROBED).insert(name, is_external);
    Some(is_external)
}

/// Returns false if an older copy of the directory has the older data, either at another path or in place of the original.
async fn probe<S: Subject>(root: &S) -> Option<bool> {
    let scratch = in_memory().ok()?;
    let [original, saved, elsewhere] = ["original", "saved", "elsewhere"].map(|name| scratch.path().join(name));
    fs::create_dir(&original).ok()?;
    let subject = root.at(&original)?;
    let (_, copied) = open_and_write(&subject, 1).await.ok()?;
    copy_dir(&original, &saved).ok()?;
    open_and_write(&subject, 2).await.ok().filter(|(reopened, _)| *reopened == copied)?;
    for dir in [&elsewhere, &original] {
        if dir.exists() {
            fs::remove_dir_all(dir).ok()?;
        }
        copy_dir(&saved, dir).ok()?;
        if open_and_write(&root.at(dir)?, 3).await.is_ok_and(|(found, _)| found == copied) {
            return Some(false);
        }
    }
    Some(true)
}

/// Returns the states before and after one flushed write.
async fn open_and_write<S: Subject>(subject: &S, seed: u64) -> Result<(S::State, S::State), Unreadable> {
    let store = open_again(|| {}, || subject.open()).await?;
    let before = subject.read(&store).await?;
    Ok((before.clone(), write(subject, &store, before, seed).await?))
}

async fn write<S: Subject>(subject: &S, store: &S::Store, state: S::State, seed: u64) -> Result<S::State, Error> {
    let mut history = History::new(subject, state, seed, false);
    for style in [Style::Unflushed, Style::Flush] {
        subject.run(store, history.step(style).0).await?;
    }
    Ok(history.state)
}

/// A new directory yields an empty store while another one is open, and writing to it does not change the other.
pub(crate) async fn independent<S: Subject>(root: S) -> LawResult {
    let why = Why("restore, recover and repair open stores in new directories, and must never reach the data of \
        another node; if the data is in a server, keep a random name for it in the directory");
    let make = || why.ok("creating a temporary directory", in_memory().map_err(Error::from));
    let dirs = [make()?, make()?];
    let (Some(one), Some(other)) = (root.at(dirs[0].path()), root.at(dirs[1].path())) else {
        return not_checked(super::NO_AT);
    };
    let expect = async |store: &S::Store, state: &S::State, what: &str| {
        let found = root.read(store).await.map_or_else(|error| error.describe(), |found| root.describe(&found));
        why.equal(what, found, root.describe(state))
    };
    let first = why.ok("opening a store in a new directory", one.open().await)?;
    expect(&first, &root.empty(), "the store in a new directory").await?;
    let state = why.ok("writing to the first store", write(&one, &first, root.empty(), 1).await)?;
    let second = why.ok("opening a second store in another directory", other.open().await)?;
    expect(&second, &root.empty(), "the store in a second new directory").await?;
    why.ok("writing to the second store", write(&other, &second, root.empty(), 2).await)?;
    expect(&first, &state, "after a write in another directory, the store").await?;
    if !one.is_volatile(&first) {
        let first = why.ok("reopening the first store", open_again(|| drop((first, second)), || one.open()).await)?;
        expect(&first, &state, "after a write in another directory, the reopened store").await?;
    }
    held()
}

/// A store follows its directory, and leaves nothing at the old path.
pub(crate) async fn moved<S: Subject>(root: S) -> LawResult {
    let why = Why("restore, recover and repair move directories, and expect an empty store at the old path; never \
        record the path, or derive the name of the data from it");
    let io = |doing: &str, result: std::io::Result<()>| why.ok(doing, result.map_err(Error::from));
    let scratch = why.ok("creating a temporary directory", in_memory().map_err(Error::from))?;
    // A store must not conclude from its path that its data is temporary.
    let [first, renamed, copied] =
        ["first", "renamed", ".d-engine-scratch-0/copied"].map(|name| scratch.path().join(name));
    io("creating a directory", fs::create_dir(&first))?;
    let Some(subject) = root.at(&first) else { return not_checked(super::NO_AT) };
    if subject.is_volatile(&why.ok("opening a store in a new directory", subject.open().await)?) {
        return not_checked(super::VOLATILE);
    }
    let expect_and_write = async |dir: &Path, state: S::State, seed: u64, what: &str| {
        let subject = root.at(dir).ok_or_else(|| why.violation("at(dir) returns a builder", super::NO_DIRECTORY))?;
        let unusable = |error: Unreadable| why.violation(format!("{what} can be read and written"), error.describe());
        let (found, written) = open_and_write(&subject, seed).await.map_err(unusable)?;
        why.equal(what, root.describe(&found), root.describe(&state)).map(|()| written)
    };
    let state = expect_and_write(&first, root.empty(), 1, "a new store").await?;
    io("renaming the directory", fs::rename(&first, &renamed))?;
    let state = expect_and_write(&renamed, state, 2, "the store in a renamed directory").await?;
    io("creating a directory", fs::create_dir_all(&first))?;
    expect_and_write(&first, root.empty(), 3, "the store in a new directory at the old path").await?;
    io("moving the directory", copy_dir(&renamed, &copied).and_then(|()| fs::remove_dir_all(&renamed)))?;
    let state = expect_and_write(&copied, state, 4, "the store in a directory that was moved by copying").await?;
    expect_and_write(&copied, state, 5, "the moved and reopened store").await?;
    held()
}

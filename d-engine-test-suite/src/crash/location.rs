//! Where a store keeps its data: in its directory, or outside it, as in a database server.

use std::collections::BTreeMap;
use std::sync::Mutex;

use d_engine_core::Error;
use d_engine_core::sync::lock;

use crate::crash::files::{copy_dir, in_memory};
use crate::crash::subject::{History, Style, Subject, Unreadable};
use crate::reopen::open_again;
use crate::suite::law::{LawResult, Why, held, not_checked};

pub(crate) const EXTERNAL: &str = "the data is outside the directory";

/// Returns whether a copy of the store's directory is not a copy of its data.
///
/// A store that is too broken for the probe counts as local, so that the laws report its fault.
pub(crate) async fn is_external<S: Subject>(subject: &S) -> bool {
    // A builder's `at` has no receiver, so the result depends only on the type.
    static PROBED: Mutex<BTreeMap<&str, bool>> = Mutex::new(BTreeMap::new());
    let name = std::any::type_name::<S>();
    if let Some(known) = lock(&PROBED).get(name) {
        return *known;
    }
    let Some(is_external) = probe(subject).await else { return false };
    lock(&PROBED).insert(name, is_external);
    is_external
}

async fn probe<S: Subject>(root: &S) -> Option<bool> {
    let (original, copy) = (in_memory().ok()?, in_memory().ok()?);
    let subject = root.at(original.path())?;
    let (_, copied) = open_and_write(&subject, 1).await.ok()?;
    copy_dir(original.path(), copy.path()).ok()?;
    open_and_write(&subject, 2).await.ok().filter(|(reopened, _)| *reopened == copied)?;
    let in_copy = open_and_write(&root.at(copy.path())?, 3).await;
    Some(!in_copy.is_ok_and(|(found, _)| found == copied))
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

//! Checks what is synced, and what a crash at any system call would leave. It uses only the trace of system calls, so
//! it needs no real crash or privileges, and works for every store.

use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, Instant};

use super::location::{is_external, why_no_server};
use super::strace::disk_model::{DiskModel, Survivors};
use super::strace::syscalls::Call;
use super::strace::{Images, Step, Traced};
use super::{CrashLaw, Setup};
use crate::crash::subject::{History, Style, Subject};
use crate::model::is_quick;
use crate::reopen::open_patiently;
use crate::suite::durable::NOT_DURABLE;
use crate::suite::law::{Early, Outcome, Violation, held, not_checked};
use crate::suite::show::Show;

const CALLS: u64 = 40;
/// For the states between system calls, of which there may be more than anybody can look at.
const TIME: Duration = Duration::from_millis(1000);
const PASSES: u64 = 7;
const KILL: &str = "kill -9";
const NO_CHANGE: &str = "strace recorded no change in the directory that was passed to at(dir)";

/// When a call returns that makes everything durable, what it needs is synced.
pub(crate) async fn synced<S: Subject>(law: CrashLaw<'_, S>) -> Result<Outcome, Early> {
    let setup = Setup::new(law).await?;
    setup.expect_to_survive_power_loss()?;
    let mut phases = vec![(Style::Tour, S::TOUR), (Style::Mixed, CALLS), (Style::Flush, 1)];
    if S::BULK > 0 {
        phases.extend([(Style::Bulk, S::BULK), (Style::Flush, 1)]);
    }
    let traced = Traced::run(&setup, &phases)?;
    let images = Images::new(&setup)?;
    let mut replay = traced.replay(&setup);
    let mut durable = 0;
    while let Some(step) = replay.step()? {
        if let Step::Durable(number, call) = step {
            durable = number;
            let call = format!("call {number}, {call},");
            expect_synced(&images, &replay.disk, replay.state(), &call).await?;
        }
    }
    setup.why.holds("the writer process completes at least one durable call", durable > 0, "none")?;
    held()
}

/// The directory of a store on a server survives a crash during the first open, and a power cut after the first flush.
///
/// The server cannot be taken back in time, so each image is compared with the last state of its writer.
pub(crate) async fn name_is_synced<S: Subject>(law: CrashLaw<'_, S>) -> Result<Outcome, Early> {
    if let Some(why) = why_no_server(&law.store).await {
        return not_checked(why);
    }
    let setup = Setup::local_or_external(law).await?;
    setup.expect_to_survive_power_loss()?;
    let images = Images::new(&setup)?;
    let traced = Traced::run(&setup, &[(Style::Unflushed, 1), (Style::Flush, 1)])?;
    let mut replay = traced.replay(&setup);
    while replay.step()?.is_some() {}
    expect_synced(&images, &replay.disk, replay.state(), "the first flush()").await?;
    setup.remove(&traced.place)?;
    first_open_on_server(&setup, &images).await
}

/// The images may all name the same data, so none of them is written to.
async fn first_open_on_server<S: Subject>(setup: &Setup<'_, S>, images: &Images<'_, S>) -> Result<Outcome, Early> {
    let traced = Traced::run(setup, &[(Style::Mixed, 0)])?;
    let mut replay = traced.replay(setup);
    let mut is_checked = false;
    let mut random = fastrand::Rng::with_seed(1);
    while let Some(step) = replay.step()? {
        let Step::Changed(call) = step else { continue };
        is_checked = true;
        for (what, mut survivors) in crashes(setup, &mut random) {
            let when = format!("after {what} immediately following {} in the first open", words(&call));
            let subject = images.make(&replay.disk, &mut *survivors)?;
            setup.expect_state(&subject, &[subject.empty()], &when).await?;
        }
    }
    if is_checked { held() } else { not_checked(NO_CHANGE) }
}

pub(super) async fn expect_synced<S: Subject>(
    images: &Images<'_, S>,
    disk: &DiskModel,
    state: &S::State,
    call: &str,
) -> Result<(), Violation> {
    let shown = images.look(state, disk, &mut |_, _| 0).await?;
    if shown.as_ref().is_ok_and(|shown| shown == state) {
        return Ok(());
    }
    // Not all of it matters: space that was prepared, for one, may be lost.
    let (mut guilty, mut others) = (Vec::new(), Vec::new());
    for (id, words) in disk.unsynced() {
        let alone = images.look(state, disk, &mut |one, changes| if one == id { 0 } else { changes }).await?;
        let matters = !alone.is_ok_and(|shown| shown == *state);
        if matters { &mut guilty } else { &mut others }.push(words);
    }
    let guilty = if guilty.is_empty() { others } else { guilty }.join(", ");
    let subject = &images.setup.subject;
    let shown = shown.map_or_else(|error| error, |shown| format!("the store contains [{}]", subject.describe(&shown)));
    let expected = format!("when {call} returns, all files and directories that the store needs have been synced");
    let should = subject.describe(state);
    let found =
        format!("modified but not synced: {guilty}. After a power loss, {shown}; the expected state is [{should}]");
    Err(images.setup.why.violation(expected, found))
}

/// A kill or a loss of power at any system call of the very first open leaves a store that opens, is empty and can be used.
pub(crate) async fn first_open<S: Subject>(law: CrashLaw<'_, S>) -> Result<Outcome, Early> {
    let setup = Setup::local_or_external(law).await?;
    if is_external(&setup.subject).await {
        return first_open_on_server(&setup, &Images::new(&setup)?).await;
    }
    let traced = Traced::run(&setup, &[(Style::Mixed, 0)])?;
    let images = Images::new(&setup)?;
    let mut random = fastrand::Rng::with_seed(1);
    let (started, mut is_checked) = (Instant::now(), false);
    // Each pass looks at other calls, so that of an open with hundreds of them the time is spent on some everywhere.
    for pass in 0..PASSES {
        let mut replay = traced.replay(&setup);
        let mut changes = 0;
        while let Some(step) = replay.step()? {
            let Step::Changed(call) = step else { continue };
            changes += 1;
            if changes % PASSES != pass || is_checked && started.elapsed() > TIME {
                continue;
            }
            is_checked = true;
            for (what, mut survivors) in crashes(&setup, &mut random) {
                let when = format!(
                    "after {what} (simulated just after the {}, \
                    while the store is being created)",
                    words(&call)
                );
                expect_usable(&images, &replay.disk, &mut *survivors, &when).await?;
            }
        }
    }
    if is_checked { held() } else { not_checked(NO_CHANGE) }
}

async fn expect_usable<S: Subject>(
    images: &Images<'_, S>,
    disk: &DiskModel,
    survivors: &mut Survivors<'_>,
    when: &str,
) -> Result<(), Violation> {
    let (setup, subject) = (images.setup, images.make(disk, survivors)?);
    let empty = subject.empty();
    setup.expect_state(&subject, std::slice::from_ref(&empty), when).await?;
    let again = open_patiently(|| subject.open()).await;
    let store = setup.why.ok(&format!("opening the store a second time {when}"), again)?;
    let call = subject.call(&empty, Style::Unflushed, &mut fastrand::Rng::with_seed(2), 1);
    let after = subject.effects(&empty, &call).pop().unwrap_or(empty);
    setup.why.ok(&format!("writing {when}"), subject.run(&store, call).await)?;
    setup.why.ok(&format!("flush() {when}"), subject.run(&store, subject.flush()).await)?;
    drop(store);
    setup
        .expect_state(&subject, &[after], &format!("{when}, and after writing, flushing and reopening the store"))
        .await
        .map(drop)
}

/// A crash at any system call of a history leaves the state after some prefix of its calls, with everything that was durable.
pub(super) async fn between_calls<S: Subject>(setup: &Setup<'_, S>) -> Result<Outcome, Early> {
    let images = Images::new(setup)?;
    let mut random = fastrand::Rng::with_seed(3);
    let traced = Traced::run(setup, &[(Style::Tour, S::TOUR), (Style::Mixed, CALLS)])?;
    in_every_method(&images, &traced, &mut random).await?;
    let (started, mut is_checked) = (Instant::now(), false);
    while !is_checked || started.elapsed() < TIME {
        // Each pass picks other calls.
        let mut is_changed = false;
        let mut replay = traced.replay(setup);
        while let Some(step) = replay.step()? {
            let Step::Changed(call) = step else { continue };
            is_changed = true;
            if random.u8(..8) != 0 || is_checked && started.elapsed() >= TIME {
                continue;
            }
            is_checked = true;
            for (what, mut survivors) in crashes(setup, &mut random) {
                let when = format!("after {what} immediately following {}", words(&call));
                let subject = images.make(&replay.disk, &mut *survivors)?;
                setup.expect_state(&subject, &replay.possible, &when).await?;
            }
        }
        if !is_changed {
            return not_checked(NO_CHANGE);
        }
    }
    held()
}

/// Crashes at each system call of the tour, except within a long run of the same call on one file.
async fn in_every_method<S: Subject>(
    images: &Images<'_, S>,
    traced: &Traced,
    random: &mut fastrand::Rng,
) -> Result<(), Early> {
    let (setup, mut previous) = (images.setup, [String::new(), String::new()]);
    let (mut replay, mut files, mut appearances) = (traced.replay(setup), BTreeSet::new(), BTreeMap::new());
    let mut has_continued = false;
    while let Some(step) = replay.step()? {
        let call = match step {
            Step::Changed(call) => words(&call),
            Step::Durable(number, _) if number >= S::TOUR => break,
            Step::Durable(..) => continue,
        };
        if previous.iter().all(|previous| *previous == call) {
            continue;
        }
        for (what, mut survivors) in crashes(setup, random).into_iter().filter(|(what, _)| *what == KILL || !is_quick())
        {
            let when = format!("after {what} immediately following {call}");
            let subject = images.make(&replay.disk, &mut *survivors)?;
            let mut has_new_file = false;
            if what == KILL {
                let before = std::mem::replace(&mut files, images.kinds_of_files()?);
                // A temporary file often appears first while the store is created, and then in a method.
                for file in files.difference(&before) {
                    let count = *appearances.entry(file.clone()).and_modify(|count| *count += 1).or_insert(1);
                    has_new_file |= if is_quick() { count == 2 && !has_continued } else { count <= 2 };
                }
            }
            let state = setup.expect_state(&subject, &replay.possible, &when).await?;
            if has_new_file {
                has_continued = true;
                expect_every_method_to_work(setup, &subject, state, &when).await?;
            }
        }
        previous = [std::mem::take(&mut previous[1]), call];
    }
    Ok(())
}

/// A crash at any system call of an installation leaves the old state or the new one. The tour installs only into an empty store.
pub(crate) async fn installation<S: Subject>(law: CrashLaw<'_, S>) -> Result<Outcome, Early> {
    let setup = durable_setup(law).await?;
    let images = Images::new(&setup)?;
    let traced = Traced::run(&setup, &[(Style::Unflushed, 2), (Style::Flush, 1), (Style::Install, 1)])?;
    let mut replay = traced.replay(&setup);
    let mut random = fastrand::Rng::with_seed(5);
    let mut is_checked = false;
    while let Some(Step::Changed(_)) = replay.step()? {}
    while let Some(Step::Changed(call)) = replay.step()? {
        is_checked = true;
        for (what, mut survivors) in
            crashes(&setup, &mut random).into_iter().filter(|(what, _)| *what == KILL || !is_quick())
        {
            let when = format!("after {what} immediately following {}", words(&call));
            setup.expect_state(&images.make(&replay.disk, &mut *survivors)?, &replay.possible, &when).await?;
        }
    }
    if setup.survives_power_loss {
        expect_synced(&images, &replay.disk, replay.state(), "apply_snapshot_from_file()").await?;
    }
    if is_checked { held() } else { not_checked(NO_CHANGE) }
}

/// A flush is durable while a reader holds an older state, which can keep a database from checkpointing its WAL.
pub(crate) async fn flush_under_view<S: Subject>(law: CrashLaw<'_, S>) -> Result<Outcome, Early> {
    let setup = durable_setup(law).await?;
    let images = Images::new(&setup)?;
    let traced = Traced::run(&setup, &[(Style::Unflushed, 2), (Style::Flush, 1), (Style::UnderView, 2)])?;
    let mut replay = traced.replay(&setup);
    let mut is_checked = false;
    while let Some(step) = replay.step()? {
        match step {
            Step::Changed(_) => is_checked = true,
            Step::Durable(..) if is_checked => expect_synced(&images, &replay.disk, replay.state(), "flush()").await?,
            Step::Durable(..) => {}
        }
    }
    if is_checked { held() } else { not_checked(NO_CHANGE) }
}

async fn durable_setup<S: Subject>(law: CrashLaw<'_, S>) -> Result<Setup<'_, S>, Early> {
    let setup = Setup::new(law).await?;
    let store = setup.why.ok("opening the store", open_patiently(|| setup.subject.open()).await)?;
    if !setup.subject.has_durable_state(&store) {
        return Err(Early::from(not_checked(NOT_DURABLE)));
    }
    drop(store);
    Ok(setup)
}

/// A file that an interrupted call has left must not disturb a later call.
async fn expect_every_method_to_work<S: Subject>(
    setup: &Setup<'_, S>,
    subject: &S,
    state: S::State,
    when: &str,
) -> Result<(), Violation> {
    let (why, mut history) = (setup.why, History::new(subject, state, 4, false));
    while history.calls < S::TOUR {
        let store = why.ok(&format!("{when}, reopening the store"), open_patiently(|| subject.open()).await)?;
        let doing = loop {
            let (call, is_durable) = history.step(Style::Tour);
            let doing = format!("{when}, a restart and later {}", call.show());
            why.ok(&doing, subject.run(&store, call).await)?;
            if is_durable {
                break doing;
            }
        };
        drop(store);
        setup.expect_state(subject, std::slice::from_ref(&history.state), &doing).await?;
    }
    Ok(())
}

/// What a kill leaves, and, where the store survives one, what a loss of power may leave.
fn crashes<'a, S: Subject>(
    setup: &Setup<'_, S>,
    random: &mut fastrand::Rng,
) -> Vec<(&'static str, Box<Survivors<'a>>)> {
    let mut crashes: Vec<(&'static str, Box<Survivors<'a>>)> = vec![(KILL, Box::new(|_, changes| changes))];
    if setup.survives_power_loss {
        let mut random = random.fork();
        crashes.push(("a power cut that loses all unsynced changes", Box::new(|_, _| 0)));
        let some = move |_: usize, changes: usize| random.usize(..=changes);
        crashes.push(("a power cut that loses some unsynced changes", Box::new(some)));
    }
    crashes
}

/// A system call and its file, without the place.
fn words(call: &Call<'_>) -> String {
    let first = call.arguments.iter().find(|argument| !argument.starts_with("AT_FDCWD")).copied().unwrap_or_default();
    let file = first.rsplit(['/', '<']).next().unwrap_or(first).trim_end_matches(['>', '"']);
    format!("{} of {file}", call.name)
}

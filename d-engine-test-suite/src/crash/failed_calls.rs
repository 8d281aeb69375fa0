//! Failed system calls: strace injects an I/O error into a write or an fsync.

use std::collections::BTreeSet;
use std::ffi::{OsStr, OsString};
use std::fs;
use std::path::{Path, PathBuf};

use d_engine_core::Error;

use super::process::writer::Writer;
use super::strace::expect_strace;
use super::{CrashLaw, Setup};
use crate::crash::files::files_below;
use crate::crash::process::{Said, say_to_parent};
use crate::crash::subject::{History, Style, Subject};
use crate::reopen::open_patiently;
use crate::suite::law::{Early, Outcome, Violation, held, not_checked};
use crate::suite::show::Show;

/// The system calls by which files are written and synced.
const CALLS_SEEN: &str = "fsync,fdatasync,sync_file_range,syncfs,write,pwrite64,writev,pwritev,pwritev2";
/// Calls of a writing process.
const CALLS: u64 = 60;
const SEED: u64 = 21;
/// A call of each kind fails for the first time, the second, …
const PLACES: u64 = 5;

/// A write or sync that fails is an error of the call or of a later one; nothing is acknowledged after it, and what was
/// acknowledged before is there after a reopen.
pub(crate) async fn failed_calls<S: Subject>(law: CrashLaw<'_, S>) -> Result<Outcome, Early> {
    let setup = Setup::new(law).await?;
    expect_strace(setup.why, setup.dir())?;
    let seen = observe(&setup).await?;
    if seen.paths.is_empty() {
        return not_checked("strace recorded no file write or fsync by the store");
    }
    // One at a time: strace counts each system call for itself.
    for call in &seen.calls {
        for place in 1..=PLACES {
            if !one_failure(&setup, &seen.paths, call, place).await? {
                break;
            }
        }
    }
    super::failed_methods::check(&setup).await?;
    held()
}

/// A store with a few calls in it, and what is known of its files.
struct Prepared<S: Subject> {
    subject: S,
    dir: PathBuf,
    state: S::State,
    /// Files that the store has: what fails on one of them must not go unnoticed. A file that is only being made may be
    /// given up.
    files: Vec<PathBuf>,
}

/// Lets one call fail in a new store; whether a call did fail.
async fn one_failure<S: Subject>(
    setup: &Setup<'_, S>,
    paths: &BTreeSet<PathBuf>,
    call: &str,
    place: u64,
) -> Result<bool, Violation> {
    let why = setup.why;
    let Some(prepared) = prepare(setup).await? else { return Ok(false) };
    let (mut writer, trace) = start(setup, &prepared, paths, call, Some(place))?;
    let what = format!("an EIO error injected into {call} call #{place} (counted per thread)");
    let ended = hear_out(&mut writer, &what)?;
    let trace = why.ok("reading the strace output", fs::read_to_string(&trace).map_err(Error::from))?;
    let mut failed = trace.lines().filter(|line| line.ends_with("(INJECTED)"));
    let had_before = |line: &str| prepared.files.iter().any(|file| line.contains(&format!("<{}>", file.display())));
    // Without flags, this call writes nothing. RocksDB makes it to find out whether the system has it.
    let is_probe = |line: &str| line.contains("sync_file_range(") && line.contains(", 0, 0, 0)");
    if ended && let Some(line) = failed.clone().find(|line| had_before(line) && !is_probe(line)) {
        let expected = format!("{what} is reported by the affected call or a later call");
        return Err(why
            .violation(expected, format!("all {CALLS} calls made by the process succeeded; strace recorded: {line}")));
    }
    setup.expect_state(&prepared.subject, &writer.possible(), &format!("after {what}")).await?;
    Ok(failed.next().is_some())
}

/// What a store does with its files.
struct Seen {
    /// The files and directories that it writes and syncs, below its own.
    paths: BTreeSet<PathBuf>,
    /// By which system calls.
    calls: BTreeSet<String>,
}

/// Looks on at a run in which nothing fails.
async fn observe<S: Subject>(setup: &Setup<'_, S>) -> Result<Seen, Violation> {
    let mut seen = Seen { paths: BTreeSet::new(), calls: BTreeSet::new() };
    let Some(prepared) = prepare(setup).await? else { return Ok(seen) };
    let (mut writer, trace) = start(setup, &prepared, &seen.paths, CALLS_SEEN, None)?;
    hear_out(&mut writer, "nothing")?;
    let trace = setup.why.ok("reading the strace output", fs::read_to_string(&trace).map_err(Error::from))?;
    // 4711 fdatasync(7</place/records>) = 0
    for line in trace.lines() {
        let Some((before, rest)) = line.split_once('<') else { continue };
        let Some((path, _)) = rest.split_once('>') else { continue };
        let Some((call, _)) = before.split_once('(') else { continue };
        if let Ok(inside) = Path::new(path).strip_prefix(&prepared.dir) {
            seen.paths.insert(inside.to_owned());
            seen.calls.extend(call.split_whitespace().last().map(str::to_owned));
        }
    }
    Ok(seen)
}

/// A new store with a few calls, so that it has files. Each uses the same directory, so that paths are the same.
async fn prepare<S: Subject>(setup: &Setup<'_, S>) -> Result<Option<Prepared<S>>, Violation> {
    let why = setup.why;
    let dir = setup.dir().join("failing");
    if dir.exists() {
        why.ok("emptying a directory", fs::remove_dir_all(&dir).map_err(Error::from))?;
    }
    why.ok("creating a directory", fs::create_dir_all(&dir).map_err(Error::from))?;
    let dir = why.ok("resolving a directory path", fs::canonicalize(dir).map_err(Error::from))?;
    let Some(subject) = setup.subject.at(&dir) else { return Ok(None) };
    let state = setup.open_and_read(&subject, "on first use").await?;
    let mut history = History::new(&subject, state, SEED + 77, setup.durable_writes);
    let store = why.ok("opening the store", open_patiently(|| subject.open()).await)?;
    for style in [Style::Unflushed, Style::Unflushed, Style::Flush] {
        let (call, _) = history.step(style);
        why.ok("writing to the store", subject.run(&store, call).await)?;
    }
    drop(store);
    let state = history.state;
    let files = why.ok("listing the store's files", files_below(&dir).map_err(Error::from))?;
    Ok(Some(Prepared { subject, dir, state, files }))
}

/// Starts the writing process under strace; also where strace writes.
fn start<'a, S: Subject>(
    setup: &'a Setup<'_, S>,
    prepared: &Prepared<S>,
    paths: &BTreeSet<PathBuf>,
    calls: &str,
    fails: Option<u64>,
) -> Result<(Writer<'a, S>, PathBuf), Violation> {
    let trace = setup.dir().join("strace");
    let mut line: Vec<OsString> = ["strace", "-f", "-qq", "-y", "-o"].map(OsString::from).into();
    line.push(trace.clone().into());
    for path in paths {
        line.push("-P".into());
        line.push(prepared.dir.join(path).into());
    }
    line.push("-e".into());
    line.push(format!("trace={calls}").into());
    if let Some(place) = fails {
        line.push("-e".into());
        line.push(format!("inject={calls}:error=EIO:when={place}").into());
    }
    let seed = SEED.to_string();
    let job = ["failed calls".as_ref(), S::NAME.as_ref(), prepared.dir.as_os_str(), OsStr::new(&seed)];
    let process = setup.child.start(setup.why, &job, &line)?;
    Ok((Writer::watching(setup, process, &prepared.state, SEED), trace))
}

/// Listens until the process is done; true if no call of it failed.
fn hear_out<S: Subject>(writer: &mut Writer<'_, S>, what: &str) -> Result<bool, Violation> {
    let mut ended = false;
    loop {
        match writer.hear(writer.silence_max)? {
            Said::Line(line) if line == "end" => ended = true,
            Said::Line(line) if line.starts_with("swallowed") => {
                let found = line.split(crate::crash::process::FIELD).nth(1).unwrap_or_default();
                return Err(writer.swallowed(what, found));
            }
            Said::Line(line) => match line.strip_prefix("alive") {
                Some(call) => {
                    return Err(writer.still_alive(what, call.trim_start_matches(crate::crash::process::FIELD)));
                }
                None => writer.note(&line),
            },
            Said::Nothing => return Err(writer.hangs()),
            Said::End if ended || writer.failure.is_some() => return Ok(ended),
            Said::End => return Err(writer.died()),
        }
    }
}

/// The child's part: writes until a call fails, then tries others, which must fail too.
pub(super) async fn write_until_failure<S: Subject>(root: &S, dir: &Path, seed: u64) {
    let Some(subject) = root.at(dir) else { return };
    let failed = |calls: u64, error: &Error| say_to_parent(&["failed", &format!("call {calls} failed: {error}")]);
    let store = match open_patiently(|| subject.open()).await {
        Ok(store) => store,
        Err(error) => return failed(0, &error),
    };
    let Ok(state) = subject.read(&store).await else { return };
    let mut history = History::new(&subject, state, seed, subject.writes_are_durable(&store));
    for _ in 0..CALLS {
        let before = history.state.clone();
        let (call, durable) = history.step(Style::Mixed);
        if let Err(error) = subject.run(&store, call.clone()).await {
            failed(history.calls, &error);
            return try_on(&subject, &store, &call, &before).await;
        }
        if let Some(missing) = subject.missing_effect(&store, &call, &history.state) {
            return say_to_parent(&["swallowed", &missing]);
        }
        if durable {
            say_to_parent(&["durable", &history.calls.to_string()]);
        }
    }
    say_to_parent(&["end"]);
}

/// Calls that must fail after a failed one.
pub(super) async fn try_on<S: Subject>(subject: &S, store: &S::Store, failed: &S::Call, state: &S::State) {
    let mut random = fastrand::Rng::with_seed(8);
    for _ in 0..3 {
        for call in subject.refused_after(failed, state, &mut random) {
            if subject.run(store, call.clone()).await.is_ok() {
                return say_to_parent(&["alive", &call.show()]);
            }
        }
    }
}

//! backup list, verify, fetch and base, and the uploader that `serve` runs.

use std::path::{Path, PathBuf};
use std::sync::{Mutex, PoisonError};
use std::time::{Duration, Instant, SystemTime};

use d_engine::config::BackupSection;
use d_engine::config::StorageOptions;
use d_engine::recovery::RebuildError;
use d_engine::{Node, NodeConfig};
use d_engine_backup::{BackupError, Fetched, Point, Stretch, format_time, parse_time};
use indicatif::{HumanBytes, ProgressBar, ProgressFinish};
use serde_json::json;

use super::{Backup, Location, Replay};
use crate::common::engine::available;
use crate::common::failure::Failure;
use crate::common::input::quoted;
use crate::common::output::{Format, print, print_error, progress_bar};
use crate::common::signals::interrupted;
use crate::common::text::{counted, thousands};
use crate::program;

/// The time between two lines about progress or retries.
const LINE_INTERVAL: Duration = Duration::from_secs(10);

/// An interrupt leaves no temporary files behind.
pub(crate) async fn backup(command: Backup) -> Result<(), Failure> {
    let run = async {
        match command {
            Backup::List(location) => list(&location).await,
            Backup::Base { location, cluster, timeout } => base(&location, cluster, timeout).await,
            Backup::Verify { location, replay, work_dir } => verify(&location, replay, work_dir).await,
            Backup::Fetch { location, file, time, index, replay } => {
                let time = time.map(|time| parse_time(&time, SystemTime::now())).transpose();
                let time = time.map_err(|error| Failure::usage(error).next("d-engine backup fetch --help"))?;
                let point = time.map(Point::Time).or(index.map(Point::Index)).unwrap_or(Point::Latest);
                fetch(&location, replay, point, &file).await
            }
        }
    };
    tokio::select! {
        ended = run => ended,
        () = interrupted() => Err(Failure::new("interrupted; the backup was not changed").next("d-engine backup --help")),
    }
}

async fn list(location: &Location) -> Result<(), Failure> {
    let backup = location.open()?;
    let stretches = backup.list().await.map_err(|error| location.failure(&backup, &error))?;
    if stretches.is_empty() {
        return Err(location.failure(&backup, &BackupError::Empty { url: backup.url().to_owned() }));
    }
    let is_table = location.output == Format::Table;
    let row = |stretch: &Stretch| {
        vec![
            format!("{:032x}", stretch.cluster),
            format_time(stretch.first_time),
            format_time(stretch.last_time),
            stretch.first_index.to_string(),
            stretch.last_index.to_string(),
            stretch.bases.to_string(),
            stretch.objects.to_string(),
            if is_table { HumanBytes(stretch.bytes).to_string() } else { stretch.bytes.to_string() },
        ]
    };
    let as_json = |stretch: &Stretch| {
        json!({
            "cluster": format!("{:032x}", stretch.cluster), "first_index": stretch.first_index,
            "first_time": format_time(stretch.first_time), "last_index": stretch.last_index,
            "last_time": format_time(stretch.last_time), "bases": stretch.bases, "objects": stretch.objects,
            "bytes": stretch.bytes,
        })
    };
    location.output.print_rows(
        &["CLUSTER", "FROM", "TO", "FIRST", "LAST", "BASES", "OBJECTS", "SIZE"],
        &stretches.iter().map(row).collect::<Vec<_>>(),
        || json!({ "url": backup.url(), "stretches": stretches.iter().map(as_json).collect::<Vec<_>>() }),
    );
    for pair in stretches.windows(2).filter(|pair| is_table && pair[0].cluster == pair[1].cluster) {
        let (before, after) = (pair[0].last_index, pair[1].first_index);
        print(format_args!("gap: no point between entries {before} and {after} can be restored"));
    }
    Ok(())
}

/// The options in the environment are meant for the node's engine, so they do not apply to the default engine for replays.
fn engine_options(Replay { engine, options, .. }: &Replay) -> Result<StorageOptions, Failure> {
    available(*engine)?;
    let is_default = *engine == super::replay_engine() && options.config.is_none() && options.settings.is_empty();
    if is_default { Ok(StorageOptions::default()) } else { options.load(*engine) }
}

async fn verify(location: &Location, replay: Replay, work_dir: Option<PathBuf>) -> Result<(), Failure> {
    let Replay { cluster, allow_unencrypted, .. } = replay;
    let backup = location.open()?.allow_unencrypted(allow_unencrypted);
    let open = program::stores(replay.engine, engine_options(&replay)?);
    let work_dir = work_dir.unwrap_or_else(crate::common::temporary::default_work_dir);
    let verified = backup.verify(cluster, open, &work_dir, progress(location.output)).await;
    let verified = verified.map_err(|error| location.failure(&backup, &error))?;
    location.warn_of_unencrypted(verified.unencrypted_objects);
    let (objects, bytes, entries, compared) = (verified.objects, verified.bytes, verified.entries, verified.compared);
    let problems = &verified.problems;
    let summary = format!(
        "checked {} ({}), replayed {} {}, and found {} equal to the replay",
        counted(objects, "object"),
        HumanBytes(bytes),
        thousands(entries),
        if entries == 1 { "entry" } else { "entries" },
        counted(compared, "later base"),
    );
    let lost = verified.unrestorable.iter().map(|entries| (entries.start(), entries.end()));
    let unrestorable: Vec<_> =
        lost.clone().map(|(first, last)| json!({ "first_index": first, "last_index": last })).collect();
    let lost = lost.map(|(first, last)| format!("entries {first} to {last} cannot be restored"));
    let unchecked = &verified.unchecked;
    let verdict = if unchecked.is_empty() {
        "the backup is intact"
    } else {
        "no damage was found, but not every base was compared or checked"
    };
    let verdict = unchecked.iter().cloned().chain(problems.is_empty().then(|| verdict.to_owned()));
    location.output.print(
        [summary].into_iter().chain(problems.clone()).chain(lost).chain(verdict).collect::<Vec<_>>().join("\n"),
        format_args!("{objects}\t{bytes}\t{entries}\t{compared}\t{}", problems.len()),
        json!({
            "ok": problems.is_empty(), "objects": objects, "bytes": bytes, "entries": entries, "compared": compared,
            "unencrypted_objects": verified.unencrypted_objects, "problems": problems, "unrestorable": unrestorable,
            "unchecked": unchecked,
        }),
    );
    if problems.is_empty() {
        return Ok(());
    }
    let why = format!("found {} in {}", counted(problems.len() as u64, "problem"), backup.url());
    Err(Failure::new(why)
        .next(format!("d-engine backup base {}  # keeps the current state safe", quoted(backup.url()))))
}

async fn base(location: &Location, cluster: Option<u128>, seconds: u64) -> Result<(), Failure> {
    let backup = location.open()?;
    if location.output == Format::Table {
        print_error(format_args!("waiting for the leader to upload a base to {}", backup.url()));
    }
    let Ok(index) = tokio::time::timeout(Duration::from_secs(seconds), backup.request_base(cluster)).await else {
        let why = format!("no new base was stored within {seconds} s; check that the leader uploads there");
        return Err(Failure::new(why).next("d-engine status"));
    };
    let index = index.map_err(|error| location.failure(&backup, &error))?;
    location.output.print(format_args!("stored a base at entry {index}"), index, json!({ "index": index }));
    Ok(())
}

async fn fetch(location: &Location, replay: Replay, point: Point, file: &Path) -> Result<(), Failure> {
    let Replay { cluster, allow_unencrypted, .. } = replay;
    let backup = location.open()?.allow_unencrypted(allow_unencrypted);
    let open = program::stores(replay.engine, engine_options(&replay)?);
    let (name, another) = (file.display().to_string(), "d-engine backup fetch URL NEW_FILE");
    if name == "-" {
        return Err(Failure::usage("fetch cannot write to standard output; give a file name").next(another));
    } else if file.symlink_metadata().is_ok() {
        return Err(Failure::new(format!("{name} already exists and was not overwritten")).next(another));
    }
    let fetched = backup.fetch(cluster, point, open, file, progress(location.output)).await;
    let fetched = fetched.map_err(|error| location.failure(&backup, &error))?;
    let Fetched { head, index, time, base_index, unencrypted_objects, skipped, warnings, .. } = fetched;
    warnings.iter().for_each(|warning| print_error(format_args!("warning: {warning}")));
    location.warn_of_unencrypted(unencrypted_objects);
    skipped.iter().for_each(|damage| print_error(format_args!("warning: {damage}; other objects were used instead")));
    let (cluster, time) = (format!("{:032x}", head.metadata.cluster), format_time(time));
    location.output.print(
        format_args!("saved the state after entry {index}, applied by {time}, to {name}"),
        format_args!("{name}\t{cluster}\t{index}\t{time}"),
        json!({
            "file": name, "cluster": cluster, "index": index, "time": time, "base_index": base_index,
            "archive_index": head.metadata.last_included.index, "snapshot_bytes": head.metadata.size,
            "unencrypted_objects": unencrypted_objects, "warnings": warnings,
        }),
    );
    if location.output == Format::Table {
        let restore = program::own_command(&format!("d-engine snapshot restore {} …", quoted(&name)));
        print_error(format_args!("restore it with: {restore}\nthen give the restored cluster a new backup.url"));
    }
    Ok(())
}

/// Draws a progress bar, which disappears when the callback is dropped. Without a terminal, prints a line now and then.
fn progress(output: Format) -> impl Fn(u64, u64) + Send + Sync + 'static {
    let bar = progress_bar(0, "{bar:40} {bytes}/{total_bytes}  {bytes_per_sec}  {eta} left");
    let bar: Option<ProgressBar> = bar.map(|bar| bar.with_finish(ProgressFinish::AndClear));
    let printed = Mutex::new(Some(Instant::now()));
    move |done, total| {
        if let Some(bar) = &bar {
            bar.set_length(total);
            bar.set_position(done);
        } else if output == Format::Table && is_line_due(&printed) {
            print_error(format_args!("read {} of {}", HumanBytes(done), HumanBytes(total)));
        }
    }
}

fn is_line_due(printed: &Mutex<Option<Instant>>) -> bool {
    let mut printed = printed.lock().unwrap_or_else(PoisonError::into_inner);
    let is_due = printed.is_none_or(|at| at.elapsed() >= LINE_INTERVAL);
    if is_due {
        *printed = Some(Instant::now());
    }
    is_due
}

impl Location {
    fn open(&self) -> Result<d_engine_backup::Backup, Failure> {
        let mut section = BackupSection::default();
        section.url = Some(self.url.clone());
        section.key_file.clone_from(&self.key_file);
        section.instance_credentials = self.instance_credentials;
        let (printed, is_table) = (Mutex::default(), self.output == Format::Table);
        let warn = move |why: &str| {
            if is_table && is_line_due(&printed) {
                print_error(format_args!("warning: retrying for up to 5 minutes: {why}"));
            }
        };
        d_engine_backup::Backup::from_config(&section)
            .map(|backup| backup.on_retry(warn))
            .map_err(|error| Failure::usage(error).next("d-engine backup list --help"))
    }

    fn warn_of_unencrypted(&self, objects: u64) {
        if self.key_file.is_some() && objects > 0 {
            print_error(format_args!(
                "warning: read {} without encryption, which the key cannot authenticate; this is expected only for objects \
                 from before backup.key_file was set",
                counted(objects, "object")
            ));
        }
    }

    fn failure(&self, backup: &d_engine_backup::Backup, error: &BackupError) -> Failure {
        let url = quoted(backup.url());
        let key = self.key_file.as_ref().map(|file| format!(" --key-file {}", quoted(&file.display().to_string())));
        Failure::new(error).next(match error {
            BackupError::Damaged { .. } => format!("d-engine backup verify {url}{}", key.unwrap_or_default()),
            BackupError::Missing { .. } | BackupError::OutOfRange { .. } => format!("d-engine backup list {url}"),
            BackupError::Forked { index, .. } => {
                format!("d-engine backup fetch {url} FILE --index {index}{}", key.unwrap_or_default())
            }
            BackupError::WhichCluster { .. } => "d-engine backup … --cluster ID".to_owned(),
            BackupError::WrongKey { .. } => "d-engine backup … --key-file FILE".to_owned(),
            BackupError::Unencrypted { .. } => "d-engine backup … --allow-unencrypted".to_owned(),
            BackupError::Replay(RebuildError::OtherMachine { .. }) => "YOUR_PROGRAM backup …".to_owned(),
            _ => "d-engine backup … again after you have fixed the error above".to_owned(),
        })
    }
}

/// The backup that `serve` runs next to its node, if one is configured.
pub(crate) struct Uploader(Option<d_engine_backup::Backup>);

impl Uploader {
    /// Checks the settings and the credentials. It does not contact the store, whose outage must not keep a node from starting.
    pub(crate) fn new(config: &NodeConfig) -> Result<Self, Failure> {
        let backup = config.backup.url.as_ref().map(|_| d_engine_backup::Backup::from_config(&config.backup));
        backup.transpose().map(Self).map_err(|error| Failure::usage(error).next("d-engine config explain backup.url"))
    }

    pub(crate) fn url(&self) -> Option<&str> {
        self.0.as_ref().map(d_engine_backup::Backup::url)
    }

    /// Never returns: the backup ends only because the node has stopped, which `serve` reports.
    pub(crate) async fn run(&self, node: &Node) -> std::convert::Infallible {
        if let Some(backup) = &self.0 {
            let _ = backup.run(node).await;
        }
        std::future::pending().await
    }
}

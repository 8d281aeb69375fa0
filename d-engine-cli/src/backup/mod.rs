//! Continuous backup: the arguments of the `backup` commands, which exist in every build.

#[cfg_attr(not(feature = "backup"), path = "absent.rs")]
mod commands;

use std::path::PathBuf;

use clap::{Args, Subcommand};
use d_engine::config::Engine;

use crate::common::engine::engine;
use crate::common::output::Format;
use crate::common::settings::OptionArguments;
pub(crate) use commands::{Uploader, backup};

#[derive(Debug, Subcommand)]
#[cfg_attr(not(feature = "backup"), allow(dead_code, reason = "every command is refused"))]
pub(crate) enum Backup {
    /// Shows the times and log indexes that can be restored
    List(Location),
    /// Downloads and replays the whole backup to check that it can be restored
    ///
    /// Checks every object, replays the log from each base to the next, and compares the result with that base. Exits with 1 if an
    /// object is damaged or missing, and lists the entries that cannot be restored.
    Verify {
        #[command(flatten)]
        location: Location,
        #[command(flatten)]
        replay: Replay,
        /// Directory for temporary files, with room for about five copies of the data; the default is TMPDIR or /var/tmp
        #[arg(long, value_name = "DIR")]
        work_dir: Option<PathBuf>,
    },
    /// Saves the state at a point in time as an archive for `snapshot restore`
    ///
    /// Without --time or --index, saves the newest state in the backup. Temporary files are created next to FILE.
    Fetch {
        #[command(flatten)]
        location: Location,
        /// Archive file to create
        file: PathBuf,
        /// Time with a zone, such as 2026-12-24T09:14:00Z, "2026-12-24 10:14 +01:00", "today 10:14 local" or "10 minutes ago"
        #[arg(long, value_name = "TIME", conflicts_with = "index")]
        time: Option<String>,
        /// Index of the last log entry to include
        #[arg(long, value_name = "N", value_parser = index)]
        index: Option<u64>,
        #[command(flatten)]
        replay: Replay,
    },
    /// Asks the leader for a new base, and waits until it is stored
    ///
    /// The request goes through the store, so it requires permission to write there.
    Base {
        #[command(flatten)]
        location: Location,
        /// ID of the cluster, if the URL holds several
        #[arg(long, value_name = "ID", value_parser = cluster)]
        cluster: Option<u128>,
        /// Maximum time to wait; the request remains afterwards
        #[arg(long, value_name = "SECONDS", default_value_t = 3600)]
        timeout: u64,
    },
}

#[derive(Debug, Args)]
#[cfg_attr(not(feature = "backup"), allow(dead_code, reason = "every command is refused"))]
pub(crate) struct Location {
    /// The value of backup.url: s3://BUCKET/PATH, gs://BUCKET/PATH, az://CONTAINER/PATH or file:///DIRECTORY
    url: String,
    /// File with the keys of an encrypted backup
    #[arg(long, value_name = "FILE", env = "D_ENGINE__BACKUP__KEY_FILE", hide_env_values = true)]
    key_file: Option<PathBuf>,
    /// Asks the cloud's instance metadata service for credentials if the environment has none
    #[arg(long, env = "D_ENGINE__BACKUP__INSTANCE_CREDENTIALS")]
    instance_credentials: bool,
    /// Output format
    #[arg(short, long, value_enum, default_value_t, default_value_if("json", "true", "json"))]
    output: Format,
    /// Same as --output json
    #[arg(long, conflicts_with = "output")]
    json: bool,
}

#[derive(Debug, Args)]
#[cfg_attr(not(feature = "backup"), allow(dead_code, reason = "every command is refused"))]
pub(crate) struct Replay {
    /// ID of the cluster, if the URL holds several
    #[arg(long, value_name = "ID", value_parser = cluster)]
    cluster: Option<u128>,
    /// Storage engine on which the log is replayed; it does not affect the result
    #[arg(long, value_parser = engine(), default_value = replay_engine().name())]
    engine: Engine,
    #[command(flatten)]
    options: OptionArguments,
    /// Accepts unencrypted objects although a key is given, for a backup that was started without a key
    #[arg(long)]
    allow_unencrypted: bool,
}

/// A built-in engine, because the program's own may lead to the live database. The file engine comes last: it keeps all data in memory,
/// and a backup does not say how large its state will become.
fn replay_engine() -> Engine {
    let mut on_disk = ["redb", "rocksdb"].into_iter().filter_map(|name| name.parse::<Engine>().ok());
    on_disk.find(|engine| engine.is_available()).unwrap_or(Engine::File)
}

/// Also accepts the separators with which numbers are printed.
fn index(text: &str) -> Result<u64, &'static str> {
    text.trim().replace([',', '_'], "").parse().map_err(|_| "expected a log index, as `backup list` shows it")
}

fn cluster(text: &str) -> Result<u128, &'static str> {
    u128::from_str_radix(text.trim(), 16).map_err(|_| "expected 32 hexadecimal digits, as `backup list` shows them")
}

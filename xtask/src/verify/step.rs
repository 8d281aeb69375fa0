//! The description of a step of `cargo verify`: its lane, its work, and the tools that it requires.

use std::time::Duration;

use clap::ValueEnum;

/// One check.
pub(super) struct Step {
    pub(super) name: &'static str,
    pub(super) lane: Lane,
    pub(super) title: &'static str,
    /// Steps that must have passed before this one.
    pub(super) needs: &'static [&'static str],
    /// The step fails at once if this tool is missing.
    pub(super) tool: Option<Tool>,
    pub(super) work: Work,
}

/// A step that runs longer than this is killed and fails. The slowest step compiles RocksDB.
pub(super) const HANG_GUARD: Duration = Duration::from_secs(60 * 60);

/// A named group of steps. `.ci/install LANE` installs its tools.
#[derive(Clone, Copy, Debug, PartialEq, ValueEnum)]
pub(super) enum Lane {
    /// Tests, lints and short simulations; requires only Rust and a C compiler
    Everyday,
    /// Everything that uses RocksDB; requires a C++ compiler and libclang
    Rocksdb,
    /// Continuous backup, also against an S3 server on loopback; requires SeaweedFS
    Backup,
    /// The PostgreSQL example, with the laws and server crashes; requires PostgreSQL
    Postgres,
    /// The object store example, with the laws, kills and outages; requires SeaweedFS
    Bucket,
    /// Every operating accident and a quarter of the pairs, on each disk backend in turn; requires the tools of `rocksdb`
    Accidents,
    /// Long simulations, chaos, bad traffic, fuzzing and upgrades; requires a C++ compiler, libclang and the git history
    Soak,
    /// The storage laws with all their cases, and on mutated adaptors; requires cargo-mutants, strace and root
    Laws,
    /// Clients in other languages, the test suites of etcd's clients, load balancers, the browser and OpenTelemetry
    Clients,
    /// Dependency licences, crate packages, the adaptor template, the SQLite example, the Debian package and containers; requires root
    Packages,
    /// The transcripts in the manual, and its HTML build
    Manual,
    /// Tests that assert a speed; requires an idle machine
    Timed,
    /// Type-checks all targets for macOS
    Macos,
    /// The README's programs, the laws and a cluster under Wine; requires root
    Windows,
    /// Type-checks the product with its minimum Rust version
    Msrv,
}

impl Lane {
    pub(super) fn name(self) -> String {
        format!("{self:?}").to_lowercase()
    }
}

/// Command lines are expanded by [`super::round::expand`], and split at whitespace.
pub(super) enum Work {
    /// A cargo command; counts as one check.
    Cargo(&'static str),
    /// A command of this program; counts as one check.
    Xtask(&'static str),
    /// Programs from a build step, one after the other; each runs in an empty directory, and counts as one check.
    Programs(&'static [&'static str]),
    /// `cargo test` with these arguments; each test counts.
    Tests(&'static str),
}

impl Work {
    pub(super) fn lines(&self) -> &[&'static str] {
        match self {
            Self::Cargo(line) | Self::Xtask(line) | Self::Tests(line) => std::slice::from_ref(line),
            Self::Programs(lines) => lines,
        }
    }
}

/// Something that not every machine has.
#[derive(Clone, Copy)]
pub(super) struct Tool {
    pub(super) name: &'static str,
    pub(super) is_present: fn() -> bool,
}

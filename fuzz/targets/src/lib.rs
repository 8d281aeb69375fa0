//! The fuzz targets. Each is a function that takes arbitrary bytes and panics if an invariant is violated.
//!
//! libFuzzer calls them from the parent workspace, and `tests/corpus.rs` calls them with the committed corpora.
//! Checksums would keep a fuzzer from reaching the code behind them, so most targets also fix the checksums in their
//! input.

mod backup;
mod codecs;
mod disk;
mod node;
mod seeds;
mod source;
mod wal;

pub use backup::backup;
pub use codecs::{command, config, entry, machine, manifest, slot, snapshot, wire};
pub use node::raft;
pub use seeds::seeds;
pub use wal::wal;

/// Takes any bytes, and panics if a promise is broken.
pub type Target = fn(&[u8]);

/// Every target by its name.
pub const TARGETS: &[(&str, Target)] = &[
    ("entry", entry),
    ("wal", wal),
    ("slot", slot),
    ("snapshot", snapshot),
    ("manifest", manifest),
    ("command", command),
    ("machine", machine),
    ("wire", wire),
    ("raft", raft),
    ("config", config),
    ("backup", backup),
];

/// The target of that name.
pub fn target(name: &str) -> Option<Target> {
    TARGETS.iter().find(|(known, _)| *known == name).map(|(_, target)| *target)
}

//! Compares three-node clusters under the same load: existing 8-byte keys and fixed-size values, on loopback and one disk.

use std::path::Path;

use bytes::Bytes;
use cluster_bench::Work;

use crate::Result;
use crate::alternate::{self, Rounds};
use crate::subject::{Called, Measure};

mod echo;
mod etcd;
mod ours;

/// Keys and values of the load.
#[derive(Debug, Clone, Copy, clap::Args)]
pub struct Data {
    /// Keys, written before the measurement
    #[arg(long, default_value_t = 20_000, value_parser = clap::value_parser!(u64).range(1..))]
    pub keys: u64,
    /// Bytes of each value
    #[arg(long, default_value_t = 256)]
    pub value_bytes: usize,
}

impl Data {
    pub fn value(&self) -> Bytes {
        vec![b'v'; self.value_bytes].into()
    }

    /// Checks the value of a key that was written.
    pub fn check(&self, value: Option<&[u8]>) -> Called {
        match value {
            Some(value) if value.len() == self.value_bytes => Ok(()),
            _ => Err("a key that was written is missing or has another value".to_owned()),
        }
    }
}

/// In the order of the report.
const SYSTEMS: &[&str] = &["ours", "echo", "etcd"];

/// Numbers of callers for reads that are not linearizable.
const CLIENTS_OF_OTHER_READS: [usize; 2] = [1, 100];

/// Starts the system with this name below `dir`, in this process; `None` if there is no such system.
pub async fn start(name: &str, dir: &Path, data: Data) -> Option<Result<Vec<Box<dyn Measure>>>> {
    Some(match name {
        "ours" => ours::start(dir, data).await,
        "echo" => echo::start(data).await,
        "etcd" => etcd::start(dir, data).await,
        _ => return None,
    })
}

/// Compares all systems that can be started.
pub fn measure(dir: &Path, data: Data, rounds: &Rounds) -> Result<()> {
    let works = [Work::Put, Work::Get, Work::GetLease, Work::GetLocal].map(|work| {
        let is_linearizable = matches!(work, Work::Put | Work::Get);
        let mut clients = rounds.clients.clone();
        clients.retain(|count| is_linearizable || CLIENTS_OF_OTHER_READS.contains(count));
        (work, clients)
    });
    alternate::measure(SYSTEMS, dir, data, &works, rounds)
}

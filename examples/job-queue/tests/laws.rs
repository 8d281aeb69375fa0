//! The queue is deterministic, and compatible with its recorded version.

use std::time::Duration;

use job_queue::{Command, Queue};

d_engine::app_tests!(Queue, |rng| match rng.u8(..8) {
    0 => Command::Push { payload: format!("job {}", rng.u8(..)) },
    1..4 => Command::Claim { ttl: Duration::from_secs(rng.u64(..100)) },
    4..7 => Command::Finish { id: rng.u64(1..20), attempt: rng.u32(1..3) },
    _ => Command::Release { id: rng.u64(1..20), attempt: rng.u32(1..3) },
});

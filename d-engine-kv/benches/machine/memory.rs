//! The memory overhead per key-value pair.

use crate::allocations;
use crate::figures::{Target, report};
use crate::replica::{CHUNK, LARGE, Replica, SMALL, Store, key};

const KEYS: u64 = 1_000_000;

pub(crate) fn measure() {
    for value in [SMALL, LARGE] {
        allocations::count();
        let mut replica = Replica::with_keys(Store::Mem, KEYS, value);
        replica.machine = replica.machine.with_watch_history(0);
        let tell = |when: &str| {
            let beside = allocations::live() as f64 / KEYS as f64 - (key(0).len() + value.len()) as f64;
            let name = format!("memory beside a key and its value of {} bytes, {when}", value.len());
            report(&name, beside, "bytes", Target::Below(60.0));
        };
        tell("written in order");
        for _ in 0..2 * KEYS / CHUNK as u64 {
            let chunk = replica.puts(KEYS, value);
            replica.apply(chunk);
        }
        tell("after twice as many random puts");
        allocations::stop();
    }
}

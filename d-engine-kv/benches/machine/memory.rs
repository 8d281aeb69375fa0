//! The memory overhead per key-value pair.

use d_engine_core::StateMachine;

use crate::allocations;
use crate::figures::{Target, report};
use crate::replica::{CHUNK, LARGE, Replica, SMALL, Store, key, put};

const KEYS: u64 = 1_000_000;

pub(crate) fn measure() {
    by_insertion_order("ascending", |n| n);
    by_insertion_order("nearly ascending", |n| n / 100 * 100 + n * 37 % 100);
    by_insertion_order("ascending below another key", |n| if n == 0 { KEYS } else { n });
    by_insertion_order("descending", |n| KEYS - n);
    by_insertion_order("random", |n| (n.wrapping_mul(0x9e37_79b9_7f4a_7c15) >> 32).pow(2) % 999_999_937);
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

fn by_insertion_order(name: &str, key_of: fn(u64) -> u64) {
    let mut replica = Replica::new(Store::Mem);
    replica.machine = replica.machine.with_watch_history(0);
    allocations::count();
    for first in (0..KEYS).step_by(CHUNK) {
        let chunk = (first..first + CHUNK as u64).map(|n| replica.entry(&put(key_of(n), &[b'v'; 100]))).collect();
        replica.apply(chunk);
    }
    let bytes = allocations::live() as f64 / replica.machine.len() as f64;
    allocations::stop();
    report(&format!("memory per key, 100-byte values, {name}"), bytes, "bytes", Target::Below(175.0));
}

//! Reads the keys of a chunk together, and on several threads if they come from the disk.
//!
//! RocksDB's MultiGet shares the work on filters and indexes, and still reads and decompresses one block after the other.

use std::panic::resume_unwind;
use std::thread;
use std::time::{Duration, Instant};

use bytes::Bytes;
use rocksdb::{DB, Error, Snapshot};

/// Keys whose time shows whether the others are in memory.
const PROBED: usize = 8;
/// A key that takes longer has come from the disk. One from the page cache takes up to half as long, and is not worth a thread.
const CACHED_MAX: Duration = Duration::from_micros(50);
/// Keys of one thread, at least: starting it takes about as long as one read from the disk.
const SHARE_MIN: usize = 8;
/// Reads that the disk gets at once. Not the number of cores: the threads mostly wait.
const THREADS_MAX: usize = 16;

/// The values at one point in time, in the order of `keys`.
pub(crate) fn multi_get(db: &DB, keys: &[Bytes]) -> Result<Vec<Option<Bytes>>, Error> {
    let snapshot = db.snapshot();
    if keys.len() < PROBED + 2 * SHARE_MIN {
        return read(&snapshot, keys);
    }
    let (probed, rest) = keys.split_at(PROBED);
    let (mut values, mut is_cold) = (Vec::with_capacity(keys.len()), true);
    // In two halves, so that one pause of this thread starts no others.
    for half in probed.chunks(PROBED / 2) {
        let began = Instant::now();
        values.extend(read(&snapshot, half)?);
        is_cold &= began.elapsed() > CACHED_MAX * half.len() as u32;
    }
    values.extend(if is_cold { read_in_parallel(&snapshot, rest)? } else { read(&snapshot, rest)? });
    Ok(values)
}

fn read_in_parallel(snapshot: &Snapshot<'_>, keys: &[Bytes]) -> Result<Vec<Option<Bytes>>, Error> {
    let shares = keys.chunks(keys.len().div_ceil(THREADS_MAX).max(SHARE_MIN));
    thread::scope(|scope| {
        let reader = || thread::Builder::new().name("d-engine-read".to_owned());
        let start = |share| (share, reader().spawn_scoped(scope, move || read(snapshot, share)));
        let readers: Vec<_> = shares.map(start).collect();
        let mut values = Vec::with_capacity(keys.len());
        for (share, reader) in readers {
            values.extend(match reader {
                Ok(reader) => reader.join().unwrap_or_else(|panic| resume_unwind(panic))?,
                // The system starts no more threads.
                Err(_) => read(snapshot, share)?,
            });
        }
        Ok(values)
    })
}

fn read(snapshot: &Snapshot<'_>, keys: &[Bytes]) -> Result<Vec<Option<Bytes>>, Error> {
    snapshot.multi_get(keys).into_iter().map(|found| Ok(found?.map(Bytes::from))).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn threads_answer_in_the_order_asked_and_at_one_point_in_time() {
        let dir = tempfile::tempdir().unwrap();
        let db = DB::open_default(dir.path()).unwrap();
        let key = |number: usize| Bytes::from(number.to_string());
        (0..300).step_by(2).for_each(|number| db.put(key(number), key(number)).unwrap());
        let snapshot = db.snapshot();
        (0..300).for_each(|number| db.put(key(number), key(number + 1)).unwrap());
        for len in [0, 1, SHARE_MIN + 1, PROBED + 2 * SHARE_MIN, 1_001] {
            let numbers = (0..len).map(|at| at * 7 % 300);
            let keys: Vec<_> = numbers.clone().map(key).collect();
            let before: Vec<_> = numbers.clone().map(|number| (number % 2 == 0).then(|| key(number))).collect();
            assert_eq!(read_in_parallel(&snapshot, &keys).unwrap(), before);
            let now: Vec<_> = numbers.map(|number| Some(key(number + 1))).collect();
            assert_eq!(multi_get(&db, &keys).unwrap(), now);
        }
    }
}

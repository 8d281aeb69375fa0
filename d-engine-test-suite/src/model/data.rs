//! Lengths and bytes at which encodings tend to break.

use bytes::Bytes;
use d_engine_core::StoreLimits;
use fastrand::Rng;

/// Terminators, separators, wildcards, letters that differ only in case, and the ends of signed and unsigned bytes.
pub(crate) const SPECIAL: &[u8] = b"\0\0\x01\n %'/019Aa\\_\x7f\x80\xfe\xff\xff";

pub(crate) fn one_of<T: Clone>(random: &mut Rng, items: &[T]) -> T {
    items[random.usize(..items.len())].clone()
}

/// Mostly short: random bytes, a run of one byte, or special bytes.
pub(crate) fn payload(random: &mut Rng) -> Bytes {
    let len = match random.u8(..40) {
        0 => (1 << random.u8(7..15)) + random.usize(..3) - 1,
        1..12 => random.usize(..3),
        _ => random.usize(..40),
    };
    match random.u8(..4) {
        0 => vec![one_of(random, SPECIAL); len].into(),
        1 => (0..len.min(8)).map(|_| one_of(random, SPECIAL)).collect(),
        _ => noise(random, len),
    }
}

/// Bytes that do not compress. Long ones repeat after a prime number of bytes, which is faster to generate.
pub(crate) fn noise(random: &mut Rng, len: usize) -> Bytes {
    let mut block = vec![0; len.min(262_147)];
    random.fill(&mut block);
    Bytes::from(block.repeat(len.div_ceil(block.len().max(1)))).slice(..len)
}

/// Changes one bit, or adds or removes one byte at the end.
pub(crate) fn neighbour(random: &mut Rng, bytes: &[u8]) -> Bytes {
    let mut bytes = bytes.to_vec();
    match (random.u8(..4), bytes.len()) {
        (0, 2..) => drop(bytes.pop()),
        (1, len @ 1..) => bytes[len - 1] ^= 1,
        (2, len @ 1..) => bytes[random.usize(..len)] ^= one_of(random, &[0x20, 0x80]),
        _ => bytes.push(one_of(random, b"\0\xff ")),
    }
    bytes.into()
}

/// Every short length, and those that fill a power of two together with a header of up to 64 bytes.
pub(crate) fn lengths() -> impl Iterator<Item = usize> {
    (0..300).chain((9..=16).flat_map(|bits| (1 << bits) - 64..=(1 << bits) + 1))
}

/// More items than a 16-bit counter holds.
pub(crate) const MANY: usize = 66_000;
/// More than 4,096 items, but few enough to read one by one after each crash.
pub(crate) const SOME_THOUSANDS: usize = 4_200;

/// The payloads of a batch that is large in every way: one of `longest` bytes, thousands of short ones, and nearly 64 MiB in total.
pub(crate) fn largest_batch(longest: usize) -> Vec<Bytes> {
    const MIB: usize = 1 << 20;
    // Four such bytes are never a plausible length, so a store that searches a torn tail for records does not take quadratic time.
    let block: Vec<u8> = noise(&mut Rng::with_seed(7), 262_147).iter().map(|byte| byte | 0x80).collect();
    let data = Bytes::from(block.repeat(longest / block.len() + 2));
    let lengths = [vec![8; SOME_THOUSANDS], vec![longest], vec![MIB; (StoreLimits::BATCH_BYTES - longest) / MIB - 1]];
    lengths.concat().into_iter().enumerate().map(|(at, len)| data.slice(at..at + len)).collect()
}

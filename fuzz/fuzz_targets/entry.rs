//! The libFuzzer entry point of the `entry` target.

#![no_main]

libfuzzer_sys::fuzz_target!(|data: &[u8]| fuzz_targets::entry(data));

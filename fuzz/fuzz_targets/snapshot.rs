//! The libFuzzer entry point of the `snapshot` target.

#![no_main]

libfuzzer_sys::fuzz_target!(|data: &[u8]| fuzz_targets::snapshot(data));

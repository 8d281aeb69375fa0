//! The libFuzzer entry point of the `machine` target.

#![no_main]

libfuzzer_sys::fuzz_target!(|data: &[u8]| fuzz_targets::machine(data));

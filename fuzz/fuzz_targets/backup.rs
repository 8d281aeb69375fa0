//! The libFuzzer entry point of the `backup` target.

#![no_main]

libfuzzer_sys::fuzz_target!(|data: &[u8]| fuzz_targets::backup(data));

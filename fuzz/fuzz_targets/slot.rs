//! The libFuzzer entry point of the `slot` target.

#![no_main]

libfuzzer_sys::fuzz_target!(|data: &[u8]| fuzz_targets::slot(data));

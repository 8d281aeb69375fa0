//! The libFuzzer entry point of the `manifest` target.

#![no_main]

libfuzzer_sys::fuzz_target!(|data: &[u8]| fuzz_targets::manifest(data));

//! Parses the headers that contain tokens and timeouts.

#![no_main]

libfuzzer_sys::fuzz_target!(|data: &[u8]| revgate::testing::fuzz::headers(data));

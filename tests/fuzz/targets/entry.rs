//! Decodes the commands of a log entry, which may be compressed.

#![no_main]

libfuzzer_sys::fuzz_target!(|data: &[u8]| revgate::testing::fuzz::entry(data));

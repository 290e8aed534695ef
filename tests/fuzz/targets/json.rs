//! Parses request bodies. A message must be unchanged after writing and reading it.

#![no_main]

libfuzzer_sys::fuzz_target!(|data: &[u8]| revgate::testing::fuzz::request_body(data));

//! Parses streams of requests. The result must not depend on how the bytes are split.

#![no_main]

libfuzzer_sys::fuzz_target!(|data: &[u8]| revgate::testing::fuzz::request_stream(data));

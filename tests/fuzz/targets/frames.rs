//! Decodes the frames of another member.

#![no_main]

libfuzzer_sys::fuzz_target!(|data: &[u8]| revgate::testing::fuzz::frames(data));

//! Sends WebSocket frames to a running member.

#![no_main]

mod member;

libfuzzer_sys::fuzz_target!(|data: &[u8]| revgate::testing::fuzz::socket(member::MEMBER.addresses[0], data));

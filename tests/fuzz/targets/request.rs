//! Sends raw requests to a running member.

#![no_main]

mod member;

libfuzzer_sys::fuzz_target!(|data: &[u8]| revgate::testing::fuzz::request(member::MEMBER.addresses, data));

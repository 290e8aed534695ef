//! Decodes stored objects of Kubernetes. The result must be bounded, and safe to print.

#![no_main]

libfuzzer_sys::fuzz_target!(|data: &[u8]| revgate::testing::fuzz_kubernetes_object(data));

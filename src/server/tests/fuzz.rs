//! Runs the fuzz targets on seeded mutations of their corpora. Unlike libFuzzer, this needs no build of its own.

#![allow(clippy::unwrap_used, reason = "tests")]

use std::{
    env, fs, panic,
    path::Path,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
};

use proptest::{
    collection::vec,
    prelude::*,
    sample::{Index, select},
};

use super::{Server, config, temp_dir};
use crate::{
    api::{front_end_panics, fuzz},
    base::kubernetes::fuzz::kubernetes_object,
};

/// Texts at which parsers change their state, or reach a limit.
const TOKENS: [&str; 15] =
    ["\"", "\\", "\\ud800", "{", "}", "[", "]", ",", "\n", "null", "-", "1e400", "18446744073709551616", "=", "é"];

/// Calls `target` with inputs of its corpus, in which up to three parts are replaced.
fn mutate(name: &str, cases: u32, target: impl Fn(&[u8])) {
    let dir = Path::new(&env::var_os("REVGATE_FUZZ_CORPORA").expect("the directory of the corpora")).join(name);
    let mut corpus: Vec<_> = fs::read_dir(dir).unwrap().map(|entry| fs::read(entry.unwrap().path()).unwrap()).collect();
    corpus.sort();
    let all = corpus.concat();
    let piece = (0..all.len(), 1..32_usize).prop_map(move |(at, bytes)| all[at..all.len().min(at + bytes)].to_vec());
    let token = select(&TOKENS[..]).prop_map(|token| token.as_bytes().to_vec());
    let edit = (any::<Index>(), proptest::option::of(0..4_usize), prop_oneof![vec(any::<u8>(), 0..3), piece, token]);
    let input = (select(corpus), vec(edit, 1..=3)).prop_map(|(mut input, edits)| {
        for (place, removed, inserted) in edits {
            let at = place.index(input.len() + 1);
            // An edit that keeps the length leaves the lengths in a binary format valid.
            input.splice(at..input.len().min(at + removed.unwrap_or(inserted.len())), inserted);
        }
        input
    });
    proptest!(ProptestConfig { failure_persistence: None, ..ProptestConfig::with_cases(cases) }, |(input in input)| {
        target(&input);
    });
}

#[test]
#[ignore = "needs the corpora: .ci/run fuzz"]
fn parsers_keep_their_properties() {
    // The first byte selects the type of the message, and only the right type reads the fields.
    mutate("json", 2_000, |input| {
        (0..=u8::MAX / 2).for_each(|kind| fuzz::request_body(&[&[kind], input.get(1..).unwrap_or_default()].concat()));
    });
    mutate("stream", 10_000, fuzz::request_stream);
    mutate("headers", 10_000, fuzz::headers);
    mutate("frames", 10_000, fuzz::frames);
    mutate("entry", 5_000, fuzz::entry);
    mutate("kubernetes", 10_000, kubernetes_object);
}

#[test]
#[ignore = "needs the corpora: .ci/run fuzz"]
fn sockets_respond_with_valid_frames_and_close() {
    let (dir, runtime) = (temp_dir(), tokio::runtime::Runtime::new().unwrap());
    let server = runtime.block_on(Server::start_with(config(dir.path()))).unwrap();
    mutate("socket", 1_000, |input| fuzz::socket(server.addresses()[0], input));
}

#[test]
#[ignore = "needs the corpora: .ci/run fuzz"]
fn no_request_causes_a_panic() {
    let (dir, runtime) = (temp_dir(), tokio::runtime::Runtime::new().unwrap());
    let server = runtime.block_on(Server::start_with(config(dir.path()))).unwrap();
    // The runtime hides the panic of a connection's task.
    let (has_panicked, print) = (Arc::new(AtomicBool::new(false)), panic::take_hook());
    let flag = Arc::clone(&has_panicked);
    panic::set_hook(Box::new(move |panic| {
        flag.fetch_or(front_end_panics().is_some(), Ordering::SeqCst);
        print(panic);
    }));
    mutate("request", 5_000, |input| {
        fuzz::request([server.addresses()[0]; 2], input);
        assert!(!has_panicked.swap(false, Ordering::SeqCst));
    });
}

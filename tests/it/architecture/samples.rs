//! Tests of the architecture check with samples. It must find the violation in each bad sample, and none in a good one.

use std::{fs, path::Path};

use super::check;

const LIB_COMMENT: &str = "//! Modules: `wal`, `bolt`, `mvcc`, `apply`, `consensus`, `api`, `service`, `disk`, `error`, `clock`, `server`, `cli`.\n";

/// Writes the files to a new directory `src`, checks them, and returns each violation as one line.
fn violations_of(files: &[(&str, &str)]) -> Vec<String> {
    let root = tempfile::tempdir().expect("a temporary directory");
    for (file, text) in [("lib.rs", LIB_COMMENT)].iter().chain(files) {
        let path = root.path().join(file);
        fs::create_dir_all(path.parent().unwrap_or(Path::new(""))).expect("a directory in the temporary one");
        fs::write(path, text).expect("a file in the temporary directory");
    }
    check(root.path()).expect("samples are readable").iter().map(ToString::to_string).collect()
}

/// Checks a sample with one file, and returns its only violation.
fn violation_of(file: &str, text: &str) -> String {
    let found = violations_of(&[(file, text)]);
    assert_eq!(found.len(), 1, "one violation in {file}, found {found:?}");
    found.into_iter().next().unwrap_or_default()
}

#[test]
fn good_sample_passes() {
    let mvcc = "//! Keys.\nuse std::io;\nuse crate::{bolt::{self, Db as File}, error::ApiError};\nuse prost::Message as _;\n\
        // crate::api is above\nconst TEXT: &str = \"crate::api\";\nconst RAW: &str = r#\"unsafe { \"tokio_tungstenite::x\" }\"#;\n\
        fn f<'a>(x: &'a str) -> char { '\"' }\n#[cfg(test)]\nuse crate::service::Services;\n\
        #[cfg(test)]\nmod tests {\n    use crate::api::Server;\n    async fn f() { g().await }\n}\n";
    let found = violations_of(&[
        ("mvcc/mod.rs", mvcc),
        (
            "mvcc/index.rs",
            "//! Index.\nuse super::Store;\nuse super::super::bolt::Db;\nfn f() { crate::clock::now() }\n",
        ),
        ("wal/mod.rs", "//! Log.\n#[cfg(test)]\nmod checks;\n"),
        ("wal/checks.rs", "use crate::mvcc::Store;\n"),
        ("wal/checks/more.rs", "//! Tests.\nuse crate::mvcc::Store;\n"),
        ("bolt/mod.rs", "//! Tree.\nmod map;\n"),
        ("bolt/map.rs", "//! Map.\nuse memmap2::Mmap;\nfn f() { unsafe { g() } }\n"),
        ("api/websocket/mod.rs", "//! Wire.\nuse tokio_tungstenite::WebSocketStream;\nasync fn f() { g().await }\n"),
    ]);
    assert_eq!(found, Vec::<String>::new());
}

#[test]
fn import_from_above_is_found() {
    assert_eq!(
        violation_of("wal/mod.rs", "//! Log.\n\nuse crate::{\n    disk::Disk,\n    mvcc::Store,\n};\n"),
        "src/wal/mod.rs:5: imports `mvcc` (layer 3), which is above layer 2"
    );
}

#[test]
fn import_against_the_order_of_api_is_found() {
    for (file, import, expected) in [
        ("api/codec/reply.rs", "crate::api::{json::serve, net::tls}", "`api::json`, which is not below `api::codec`"),
        ("api/kv/mod.rs", "super::{console, pipeline::call}", "`api::console`, which is not below `api::kv`"),
        ("api/net/tls/path.rs", "super::super::super::routing::table", "`api::routing`, which is not below `api::net`"),
        ("api/net/tls.rs", "crate::api::HttpServer", "`api::HttpServer`, which is not below `api::net`"),
    ] {
        let found = violation_of(file, &format!("//! Sample.\nuse {import};\n"));
        assert_eq!(found, format!("src/{file}:2: imports {expected}"));
    }
}

#[test]
fn import_within_a_layer_is_found() {
    let expected = "src/wal/reader.rs:2: imports `bolt`, which is in the same layer (2)";
    assert_eq!(violation_of("wal/reader.rs", "//! Reads.\nfn f(db: &crate::bolt::Db) {}\n"), expected);
    assert_eq!(violation_of("wal/reader.rs", "//! Reads.\nuse super::super::bolt::Db;\n"), expected);
    assert_eq!(
        violation_of("error.rs", "//! Errors.\nuse crate::clock::Clock;\n"),
        "src/error.rs:2: imports `clock`, which is in the same layer (0)"
    );
}

#[test]
fn import_through_super_of_the_root_is_found() {
    assert_eq!(
        violation_of("wal/mod.rs", "//! Log.\nuse super::{api::HttpServer};\n"),
        "src/wal/mod.rs:2: imports `api` (layer 10), which is above layer 2"
    );
}

#[test]
fn top_layer_imports_in_one_direction() {
    assert_eq!(
        violation_of("server.rs", "//! Server.\nuse crate::cli::Flags;\n"),
        "src/server.rs:2: imports `cli`, which is in the same layer (11)"
    );
}

#[test]
fn unknown_module_is_found() {
    assert_eq!(
        violation_of("helpers/mod.rs", "//! Things.\n"),
        "src/helpers/mod.rs:1: `helpers` has no layer: add it to tests/it/architecture/layers.rs"
    );
    assert_eq!(
        violation_of("wal/mod.rs", "//! Log.\nuse crate::helpers::x;\n"),
        "src/wal/mod.rs:2: imports `helpers`, which has no layer"
    );
}

#[test]
fn a_write_past_the_gate_is_found() {
    let code = "//! Code.\nfn f() { core.consensus.propose(command) }\n";
    assert_eq!(
        violation_of("service/mod.rs", code),
        "src/service/mod.rs:2: `propose` bypasses the gate: use a method of `Core`"
    );
}

#[test]
fn async_below_consensus_is_found() {
    assert_eq!(
        violation_of("apply/mod.rs", "//! Apply.\nasync fn f() {}\n"),
        "src/apply/mod.rs:2: `async` below layer 6"
    );
    assert_eq!(
        violation_of("apply/mod.rs", "//! Apply.\nfn f() { spawn(g().await) }\n"),
        "src/apply/mod.rs:2: `await` below layer 6"
    );
    assert_eq!(violations_of(&[("consensus/mod.rs", "//! Raft.\nasync fn f() {}\n")]), Vec::<String>::new());
}

#[test]
fn library_outside_its_module_is_found() {
    let cases = [
        ("service/mod.rs", "openraft::Raft", "consensus/"),
        ("service/mod.rs", "tokio_tungstenite::WebSocketStream", "api/websocket/, cli/client/socket.rs"),
        ("bolt/mod.rs", "memmap2::Mmap", "bolt/map.rs"),
        ("service/mod.rs", "prost::Name", "proto/, api/"),
    ];
    for (file, path, place) in cases {
        let text = format!("//! Module.\nuse {path};\n");
        assert_eq!(violation_of(file, &text), format!("src/{file}:2: `{path}` outside {place}"));
    }
}

#[test]
fn unsafe_outside_the_map_is_found_even_in_tests() {
    let text = "//! Log.\n#[cfg(test)]\nmod tests {\n    fn f() { unsafe { g() } }\n}\n";
    assert_eq!(violation_of("wal/mod.rs", text), "src/wal/mod.rs:4: `unsafe` outside bolt/map.rs, memory/allocator.rs");
}

#[test]
fn long_file_is_found() {
    let text = format!("//! Log.\n{}", "// line\n".repeat(600));
    assert_eq!(violation_of("wal/mod.rs", &text), "src/wal/mod.rs:601: 601 lines, more than 600");
}

#[test]
fn file_without_a_module_comment_is_found() {
    assert_eq!(violation_of("wal/mod.rs", "use std::io;\n"), "src/wal/mod.rs:1: does not begin with a //! comment");
}

#[test]
fn module_missing_from_the_list_is_found() {
    assert_eq!(
        violation_of("lease/mod.rs", "//! Leases.\n"),
        "src/lib.rs:1: the //! comment does not list the module `lease`"
    );
}

#[test]
fn circular_imports_are_found() {
    let parent = "//! Log.\nmod reader;\nmod writer;\npub use self::reader::Reader;\nuse self::writer::Writer;\n";
    let reader = "//! Reads.\nuse super::{Segment, writer::Writer};\n";
    let found = |writer| violations_of(&[("wal/mod.rs", parent), ("wal/reader.rs", reader), ("wal/writer.rs", writer)]);
    // Both modules may use what their parent defines.
    assert_eq!(found("//! Writes.\nuse super::Segment;\n"), Vec::<String>::new());
    // `Reader` is imported through a re-export.
    assert_eq!(
        found("//! Writes.\nuse super::Reader;\n"),
        [
            "src/wal/reader.rs:2: imports wal/writer.rs, which imports this file",
            "src/wal/writer.rs:2: imports wal/reader.rs, which imports this file",
        ]
    );
}

//! Tests of the architecture check with samples. It must find the violation in each bad sample, and none in a good one.

use std::{fs, path::Path};

use super::check;

/// Writes the files to a new directory `src`, checks them, and returns each violation as one line.
fn violations_of(files: &[(&str, &str)]) -> Vec<String> {
    let root = tempfile::tempdir().expect("a temporary directory");
    for (file, text) in files {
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
    let mvcc = "//! Keys.\nuse std::io;\nuse crate::{base::error::ApiError, store::bolt::{self, Db as File}};\nuse prost::Message as _;\n\
        // crate::api is above\nconst TEXT: &str = \"crate::api\";\nconst RAW: &str = r#\"unsafe { \"tokio_tungstenite::x\" }\"#;\n\
        fn f<'a>(x: &'a str) -> char { '\"' }\n#[cfg(test)]\nuse crate::service::Services;\n\
        #[cfg(test)]\nmod tests {\n    use crate::api::Server;\n    async fn f() { g().await }\n}\n";
    let found = violations_of(&[
        ("store/mvcc/mod.rs", mvcc),
        (
            "store/mvcc/index.rs",
            "//! Index.\nuse super::Store;\nuse super::super::bolt::Db;\nfn f() { crate::base::clock::now() }\n",
        ),
        ("store/wal/mod.rs", "//! Log.\n#[cfg(test)]\nmod checks;\n"),
        ("store/wal/checks.rs", "use crate::store::mvcc::Store;\n"),
        ("store/wal/checks/more.rs", "//! Tests.\nuse crate::store::mvcc::Store;\n"),
        ("store/bolt/mod.rs", "//! Tree.\nmod map;\n"),
        ("store/bolt/map.rs", "//! Map.\nuse memmap2::Mmap;\nfn f() { unsafe { g() } }\n"),
        ("api/websocket/mod.rs", "//! Wire.\nuse tokio_tungstenite::WebSocketStream;\nasync fn f() { g().await }\n"),
    ]);
    assert_eq!(found, Vec::<String>::new());
}

#[test]
fn import_from_above_is_found() {
    assert_eq!(
        violation_of("store/wal/mod.rs", "//! Log.\n\nuse crate::store::{\n    disk::Disk,\n    mvcc::Store,\n};\n"),
        "src/store/wal/mod.rs:5: imports `store::mvcc`, which is not below `store::wal`"
    );
}

#[test]
fn import_against_the_order_of_api_is_found() {
    for (file, import, expected) in [
        (
            "api/codec/reply.rs",
            "crate::api::{json::serve, listen::workers}",
            "`api::json`, which is not below `api::codec`",
        ),
        ("api/kv/mod.rs", "super::{console, pipeline::call}", "`api::console`, which is not below `api::kv`"),
        (
            "api/listen/budget/holds.rs",
            "super::super::super::routing::table",
            "`api::routing`, which is not below `api::listen`",
        ),
        ("api/listen/budget.rs", "crate::api::HttpServer", "`api`, which is not below `api::listen`"),
    ] {
        let found = violation_of(file, &format!("//! Sample.\nuse {import};\n"));
        assert_eq!(found, format!("src/{file}:2: imports {expected}"));
    }
}

#[test]
fn import_within_a_layer_is_found() {
    let expected = "src/store/wal/reader.rs:2: imports `store::bolt`, which is not below `store::wal`";
    assert_eq!(violation_of("store/wal/reader.rs", "//! Reads.\nfn f(db: &crate::store::bolt::Db) {}\n"), expected);
    assert_eq!(violation_of("store/wal/reader.rs", "//! Reads.\nuse super::super::bolt::Db;\n"), expected);
    assert_eq!(
        violation_of("base/error.rs", "//! Errors.\nuse crate::base::clock::Clock;\n"),
        "src/base/error.rs:2: imports `base::clock`, which is not below `base::error`"
    );
}

#[test]
fn import_through_super_of_the_root_is_found() {
    assert_eq!(
        violation_of("store/wal/mod.rs", "//! Log.\nuse super::super::{api::HttpServer};\n"),
        "src/store/wal/mod.rs:2: imports `api`, which is not below `store::wal`"
    );
}

#[test]
fn the_server_does_not_import_the_command_line() {
    assert_eq!(
        violation_of("server.rs", "//! Server.\nuse crate::cli::Flags;\n"),
        "src/server.rs:2: imports `cli`, which is not below `server`"
    );
}

#[test]
fn unknown_module_is_found() {
    for (file, name) in [("api/extra.rs", "api::extra"), ("store/extra/mod.rs", "store::extra")] {
        assert!(violation_of(file, "//! Things.\n").contains(&format!("`{name}` has no layer")), "{file}");
    }
    assert_eq!(
        violation_of("helpers/mod.rs", "//! Things.\n"),
        "src/helpers/mod.rs:1: `helpers` has no layer: add it to docs/internals/architecture.md"
    );
    assert_eq!(
        violation_of("store/wal/mod.rs", "//! Log.\nuse crate::helpers::x;\n"),
        "src/store/wal/mod.rs:2: imports `helpers::x`, which has no layer"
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
fn a_front_end_that_reaches_past_the_services_is_found() {
    let code = "//! Code.\nfn f() { api.services.core.mode() }\n";
    assert_eq!(
        violation_of("api/kv/mod.rs", code),
        "src/api/kv/mod.rs:2: `services.core` in a front end: call a service"
    );
    assert_eq!(violations_of(&[("api/pipeline/mod.rs", code)]), Vec::<String>::new());
}

#[test]
fn async_in_the_store_is_found() {
    assert_eq!(
        violation_of("store/apply/mod.rs", "//! Apply.\nasync fn f() {}\n"),
        "src/store/apply/mod.rs:2: `async` in `store::apply`"
    );
    assert_eq!(
        violation_of("store/apply/mod.rs", "//! Apply.\nfn f() { spawn(g().await) }\n"),
        "src/store/apply/mod.rs:2: `await` in `store::apply`"
    );
    assert_eq!(violations_of(&[("cluster/consensus/mod.rs", "//! Raft.\nasync fn f() {}\n")]), Vec::<String>::new());
}

#[test]
fn library_outside_its_module_is_found() {
    let cases = [
        ("service/mod.rs", "openraft::Raft", "cluster/consensus/"),
        ("service/mod.rs", "tokio_tungstenite::WebSocketStream", "api/websocket/, cli/client/socket.rs"),
        ("store/bolt/mod.rs", "memmap2::Mmap", "store/bolt/map.rs"),
        ("service/mod.rs", "prost::Name", "base/proto/, api/"),
    ];
    for (file, path, place) in cases {
        let text = format!("//! Module.\nuse {path};\n");
        assert_eq!(violation_of(file, &text), format!("src/{file}:2: `{path}` outside {place}"));
    }
}

#[test]
fn unsafe_outside_the_map_is_found_even_in_tests() {
    let text = "//! Log.\n#[cfg(test)]\nmod tests {\n    fn f() { unsafe { g() } }\n}\n";
    assert_eq!(
        violation_of("store/wal/mod.rs", text),
        "src/store/wal/mod.rs:4: `unsafe` outside store/bolt/map.rs, base/memory/allocator.rs"
    );
}

#[test]
fn long_file_is_found() {
    let text = format!("//! Log.\n{}", "// line\n".repeat(600));
    assert_eq!(violation_of("store/wal/mod.rs", &text), "src/store/wal/mod.rs:601: 601 lines, more than 600");
}

#[test]
fn file_without_a_module_comment_is_found() {
    assert_eq!(
        violation_of("store/wal/mod.rs", "use std::io;\n"),
        "src/store/wal/mod.rs:1: does not begin with a //! comment"
    );
}

#[test]
fn circular_imports_are_found() {
    let parent = "//! Log.\nmod reader;\nmod writer;\npub use self::reader::Reader;\nuse self::writer::Writer;\n";
    let reader = "//! Reads.\nuse super::{Segment, writer::Writer};\n";
    let found = |writer| {
        violations_of(&[("store/wal/mod.rs", parent), ("store/wal/reader.rs", reader), ("store/wal/writer.rs", writer)])
    };
    // Both modules may use what their parent defines.
    assert_eq!(found("//! Writes.\nuse super::Segment;\n"), Vec::<String>::new());
    // `Reader` is imported through a re-export.
    assert_eq!(
        found("//! Writes.\nuse super::Reader;\n"),
        [
            "src/store/wal/reader.rs:2: imports store/wal/writer.rs, which imports this file",
            "src/store/wal/writer.rs:2: imports store/wal/reader.rs, which imports this file",
        ]
    );
}

//! Sends WebSocket frames to a running member.

#![no_main]

use std::{net::SocketAddr, sync::LazyLock};

use revgate::server::Server;

struct Member {
    address: SocketAddr,
    _server: Server,
    _runtime: tokio::runtime::Runtime,
    _dir: tempfile::TempDir,
}

static MEMBER: LazyLock<Member> = LazyLock::new(|| {
    let dir = tempfile::tempdir().expect("a directory");
    let data_dir = dir.path().join("data").to_string_lossy().into_owned();
    let config = revgate::cli::config_of(&["--data-dir", &data_dir, "--listen-client-urls", "http://127.0.0.1:0"]);
    let runtime = tokio::runtime::Builder::new_multi_thread().worker_threads(1).enable_all().build().expect("threads");
    let server = runtime.block_on(Server::start(config)).expect("a member");
    Member { address: server.addresses()[0], _server: server, _runtime: runtime, _dir: dir }
});

libfuzzer_sys::fuzz_target!(|data: &[u8]| revgate::api::fuzz::socket(MEMBER.address, data));

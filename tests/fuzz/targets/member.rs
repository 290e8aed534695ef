//! The running member of a fuzz target.

use std::{net::SocketAddr, sync::LazyLock};

use revgate::{config::Settings, server::Server};

pub struct Member {
    /// The listeners for clients and for metrics.
    pub addresses: [SocketAddr; 2],
    _server: Server,
    _runtime: tokio::runtime::Runtime,
    _dir: tempfile::TempDir,
}

pub static MEMBER: LazyLock<Member> = LazyLock::new(|| {
    let dir = tempfile::tempdir().expect("a directory");
    let settings = Settings::from_flags([
        &format!("--data-dir={}/data", dir.path().display()),
        "--listen-client-urls=http://127.0.0.1:0",
        "--listen-metrics-urls=http://127.0.0.1:0",
        "--unsafe-no-fsync",
    ])
    .expect("valid flags");
    let runtime = tokio::runtime::Builder::new_multi_thread().worker_threads(1).enable_all().build().expect("threads");
    let server = runtime.block_on(Server::start_with(settings)).expect("a member");
    let metrics = server.metrics_urls()[0].trim_start_matches("http://").parse().expect("an address");
    let addresses = [server.addresses()[0], metrics];
    Member { addresses, _server: server, _runtime: runtime, _dir: dir }
});

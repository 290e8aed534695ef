//! A server for gRPC's interop client (`.ci/suites/api/grpc_interop.sh`).

use std::io::Read as _;

use super::harness::Member;

/// Prints the port, and serves until its standard input is closed.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "serves a client that the suite `interop` starts"]
async fn serve_until_stdin_closes() {
    let member = Member::start().await;
    println!("port {}", member.address.port());
    tokio::task::spawn_blocking(|| std::io::stdin().read_to_end(&mut Vec::new())).await.unwrap().unwrap();
    member.stop().await;
}

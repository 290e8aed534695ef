//! The command line of the program under the name `etcd`, as packages, units and manifests of etcd call it.

use std::{ffi::OsString, process::ExitCode};

use crate::{
    cli::output::{self, EXIT_USAGE},
    server::flags::sources::is_named_etcd,
    service::SERVER_VERSION,
};

/// Handles the calls of etcd that start no member. Returns `None` for all others.
pub(in crate::cli) fn run_without_member(args: &mut [OsString]) -> Option<ExitCode> {
    if !is_named_etcd(args) {
        return None;
    }
    let first = args.get(1)?.to_string_lossy();
    if matches!(&*first, "gateway" | "grpc-proxy") {
        let advice = "give clients the addresses of the members, or use a TCP load balancer";
        return Some(output::failed(format!("revgate has no command {first}: {advice}"), EXIT_USAGE));
    }
    if !first.starts_with('-') {
        return None;
    }
    if args.iter().any(|arg| arg == "--version" || arg == "-version") {
        // Installers search for the first line.
        output::print(&format!("etcd Version: {SERVER_VERSION}\nrevgate {}\n", crate::base::version::TEXT));
        return Some(ExitCode::SUCCESS);
    }
    args.iter_mut().filter(|arg| *arg == "-help").for_each(|arg| *arg = "--help".into());
    None
}

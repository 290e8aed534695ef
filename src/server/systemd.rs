//! Reports the state of the process to systemd, for units with `Type=notify`.
//!
//! The crate `sd-notify` reaches no socket in the abstract namespace, and waits without a limit.

use std::{
    env,
    ffi::OsStr,
    io,
    os::unix::net::{SocketAddr, UnixDatagram},
    time::Duration,
};

/// Longest wait for space in the queue of the service manager.
const SEND_MAX: Duration = Duration::from_secs(5);

/// Sends a state such as `READY=1`, if a service manager has asked for that.
pub(super) fn notify(state: &str) {
    let Some(socket) = env::var_os("NOTIFY_SOCKET").filter(|socket| !socket.is_empty()) else { return };
    if let Err(error) = send(&socket, state) {
        tracing::warn!(socket = %socket.display(), state, %error, "failed to notify the service manager");
    }
}

fn send(socket: &OsStr, state: &str) -> io::Result<()> {
    let sender = UnixDatagram::unbound()?;
    sender.set_write_timeout(Some(SEND_MAX))?;
    sender.send_to_addr(state.as_bytes(), &address(socket)?).map(drop)
}

/// Returns the address for a path, or for `@NAME` in the abstract namespace.
fn address(socket: &OsStr) -> io::Result<SocketAddr> {
    #[cfg(target_os = "linux")]
    if let Some(name) = socket.as_encoded_bytes().strip_prefix(b"@") {
        use std::os::linux::net::SocketAddrExt as _;
        return SocketAddr::from_abstract_name(name);
    }
    SocketAddr::from_pathname(socket)
}

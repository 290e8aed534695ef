//! Runs the peer server on the caller's runtime, over connections in memory.

use std::sync::Arc;

use tokio::{
    io::{DuplexStream, duplex},
    runtime::Handle,
};
use tokio_util::sync::CancellationToken;

use super::{
    PeerServer,
    accept::PeerListener,
    client::PeerTransport,
    routes::{Handlers, Identified},
    tls::PeerTls,
};
use crate::{
    base::{config::Settings, metrics::Metrics},
    net::Dial,
    store::members::Members,
};

impl PeerServer {
    /// Creates a server that ends with `stop`, and that sets `stop` when it is closed.
    pub(crate) fn simulated(
        config: &Settings,
        members: Arc<Members>,
        metrics: &Metrics,
        dial: Dial,
        stop: CancellationToken,
    ) -> PeerServer {
        PeerServer {
            thread: None,
            handlers: Arc::new(Handlers::new(Arc::clone(&members), metrics)),
            transport: Arc::new(PeerTransport::new(members, config.election_timeout, dial, Handle::current())),
            tls: Arc::new(PeerTls::new(config, metrics).expect("no certificates")),
            runtime: Handle::current(),
            stopped: stop.clone(),
            stop,
        }
    }

    /// Returns a function that connects to this server until it is closed.
    pub(crate) fn simulated_port(&self, config: &Settings) -> impl Fn() -> Option<DuplexStream> + use<> {
        let (handlers, stop, config) = (Arc::downgrade(&self.handlers), self.stopped.clone(), config.clone());
        move || {
            let handlers = handlers.upgrade().filter(|_| !stop.is_cancelled())?;
            let (listener, (near, far)) = (PeerListener::new(&handlers, &config), duplex(1 << 20));
            let serve = async move { listener.serve(near, &Identified::default()).await };
            tokio::spawn(stop.clone().run_until_cancelled_owned(serve));
            Some(far)
        }
    }
}

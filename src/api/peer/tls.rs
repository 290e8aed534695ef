//! TLS settings of the connections between members.
//!
//! As in etcd, the scheme of each URL decides if a connection uses TLS, so that members can move to https one at a time.

use std::{io, sync::Arc};

use crate::{
    api::listen::listener::{Accepts, ListenSocket, Protocols},
    base::{
        config::{PeerConfig, Settings, TlsFiles, TlsPolicy, TlsVersion},
        metrics::Metrics,
        task,
    },
    net::{
        tls::{ClientTls, Port, RevocationList, TlsError},
        tls_acceptor::Tls,
    },
};

/// Certificates and rules for both directions.
#[derive(Debug)]
pub(super) struct PeerTls {
    files: Option<TlsFiles>,
    min_version: TlsVersion,
    policy: TlsPolicy,
    revocations: Option<Arc<RevocationList>>,
    metrics: Metrics,
}

impl PeerTls {
    /// Checks the files that the policy names.
    pub(super) fn new(config: &Settings, metrics: &Metrics) -> Result<PeerTls, TlsError> {
        let policy = config.peers.tls_policy.clone();
        if let Some((cert, key)) = &policy.dial_identity {
            ClientTls::check_identity(cert, key)?;
        }
        let revocations = policy.crl.as_deref().map(RevocationList::open).transpose()?;
        let files = config.peers.tls.clone();
        // A member without certificates for peers can still dial an https URL.
        let min_version =
            files.as_ref().or(config.transport.tls.as_ref()).map(|files| files.min_version).unwrap_or_default();
        Ok(PeerTls { files, min_version, policy, revocations, metrics: metrics.clone() })
    }

    /// Reads the files for one outgoing connection. Blocks.
    pub(super) fn for_dialing(&self) -> Result<ClientTls, TlsError> {
        ClientTls::for_peer(self.files.as_ref(), self.min_version, &self.policy, self.revocations.clone())
    }

    /// Returns the protocols of each socket, with the certificates. Starts a task that follows the files for as
    /// long as the current runtime exists.
    pub(super) fn for_listeners(
        &self,
        sockets: &[(ListenSocket, Protocols)],
        config: &PeerConfig,
    ) -> io::Result<Vec<Accepts>> {
        let policy = self.policy.clone();
        let has_authority = config.tls.as_ref().is_some_and(|files| files.trusted_ca.is_some());
        let refuse = |problem| Err(io::Error::other(format!("--listen-peer-urls: {problem}")));
        if config.tls.is_some()
            && !has_authority
            && !(policy.allowed_names.is_empty() && policy.allowed_hosts.is_empty())
        {
            return refuse("allowed names of peers need --peer-trusted-ca-file");
        }
        let load = |files| Tls::load(files, policy, self.revocations.clone(), Port::Peer, &self.metrics);
        let tls = config.tls.clone().map(load).transpose().map_err(io::Error::other)?.map(Arc::new);
        let mut accepts = Vec::new();
        for (socket, protocols) in sockets {
            accepts.push(match (socket, protocols, tls.clone()) {
                (ListenSocket::Unix(_), ..) => return refuse("Unix sockets are not supported"),
                (_, Protocols::Plain, _) => Accepts::Plain,
                (_, Protocols::Tls, Some(tls)) => Accepts::Tls(tls),
                (_, Protocols::Both, Some(tls)) => Accepts::Both(tls),
                (_, _, None) => return refuse("https needs --peer-cert-file and --peer-key-file, or --peer-auto-tls"),
            });
        }
        if tls.is_some() && sockets.iter().any(|(_, protocols)| *protocols != Protocols::Tls) {
            tracing::warn!("--listen-peer-urls has an http URL, which accepts every peer in spite of the certificates");
        } else if tls.is_some() && !has_authority {
            tracing::warn!("the peer port is encrypted, but accepts every peer: set --peer-trusted-ca-file");
        }
        if let Some(tls) = tls {
            task::spawn(tls.follow_files());
        }
        Ok(accepts)
    }
}

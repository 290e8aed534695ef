//! Certificates of a starting member.

use std::collections::BTreeSet;

use hyper::Uri;

use super::error::MemberError;
use crate::{
    base::{
        config::{Settings, TlsFiles, TlsPolicy},
        metrics::Metrics,
    },
    net::{
        tls::{Port, RevocationList},
        tls_acceptor::{Tls, self_signed},
    },
};

/// Loads the certificates of the listeners for clients and for metrics, unless the member creates them itself. Runs
/// before the data dir is opened, so that a wrong file fails the start early.
pub(super) fn for_clients(settings: &Settings, metrics: &Metrics) -> Result<Option<Tls>, MemberError> {
    if settings.transport.tls_policy.self_signed_years.is_some() { Ok(None) } else { load(settings, metrics) }
}

/// Returns `loaded`, or else the certificate of `--auto-tls`. Writes into the data dir, which must be open.
pub(super) fn or_self_signed(
    loaded: Option<Tls>,
    settings: &Settings,
    metrics: &Metrics,
) -> Result<Option<Tls>, MemberError> {
    if loaded.is_some() {
        return Ok(loaded);
    }
    let listeners = settings.listen_client_urls.iter().chain(&settings.listen_client_http_urls);
    let urls = listeners.chain(&settings.listen_metrics_urls).map(|listener| &listener.url);
    create(
        settings.transport.tls.as_ref(),
        &settings.transport.tls_policy,
        urls.chain(&settings.advertise_client_urls),
    )?;
    load(settings, metrics)
}

/// Creates the certificate of `--peer-auto-tls`. Writes into the data dir, which must be open.
pub(super) fn create_for_peers(settings: &Settings) -> Result<(), MemberError> {
    let advertised = settings.initial_cluster.get(&settings.name).into_iter().flatten();
    let urls = settings.peers.listen_urls.iter().map(|listener| &listener.url).chain(advertised);
    create(settings.peers.tls.as_ref(), &settings.peers.tls_policy, urls)
}

fn load(settings: &Settings, metrics: &Metrics) -> Result<Option<Tls>, MemberError> {
    let policy = settings.transport.tls_policy.clone();
    let revocations = policy.crl.as_deref().map(RevocationList::open).transpose()?;
    let load = |files| Tls::load(files, policy, revocations, Port::Client, metrics);
    Ok(settings.transport.tls.clone().map(load).transpose()?)
}

/// Creates a self-signed certificate for the hosts in `urls`, if the policy asks for one.
fn create<'a>(
    files: Option<&TlsFiles>,
    policy: &TlsPolicy,
    urls: impl Iterator<Item = &'a String>,
) -> Result<(), MemberError> {
    let Some((files, years)) = files.zip(policy.self_signed_years) else { return Ok(()) };
    let host = |url: &String| Some(url.parse::<Uri>().ok()?.host()?.trim_matches(['[', ']']).to_owned());
    let mut hosts: BTreeSet<_> = urls.filter(|url| url.starts_with("http")).filter_map(host).collect();
    hosts.extend(["localhost", "127.0.0.1", "::1"].map(String::from));
    Ok(self_signed::ensure(files, hosts.into_iter().collect(), years)?)
}

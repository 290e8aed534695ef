//! Settings of the OIDC issuer.

use std::env;

use url::Url;

use super::{FlagError, invalid};
use crate::{base::config::OidcConfig, server::flags::oidc::OidcFlags};

/// Returns the settings, or `None` without an issuer.
pub(super) fn oidc(flags: &OidcFlags) -> Result<Option<OidcConfig>, FlagError> {
    let [issuer, audience] =
        [&flags.oidc_issuer, &flags.oidc_audience].map(|text| text.as_deref().unwrap_or_default().trim().to_owned());
    let files = [&flags.oidc_ca_file, &flags.oidc_token_file, &flags.oidc_jwks_file];
    if issuer.is_empty() {
        let has_others = !audience.is_empty() || files.iter().any(|file| file.is_some());
        return if has_others {
            invalid("oidc-issuer", "is missing, but another --oidc flag is set")
        } else {
            Ok(None)
        };
    }
    if audience.is_empty() {
        return invalid("oidc-audience", "is needed with --oidc-issuer: choose a name, such as revgate");
    }
    let names = Vec::from_iter(issuer.split(',').map(str::trim));
    if names.contains(&&*audience) || audience.trim_start_matches("https://").starts_with("kubernetes.default.svc") {
        return invalid(
            "oidc-audience",
            "would accept tokens that are meant for the issuer: choose a name, such as revgate",
        );
    }
    let [ca_file, token_file, jwks_file] = files.map(Clone::clone);
    let is_safe = |url: Url| {
        let is_bare = url.username().is_empty() && url.password().or(url.query()).or(url.fragment()).is_none();
        is_bare && (url.scheme() == "https" || (url.scheme() == "http" && OidcConfig::is_loopback(&url)))
    };
    let has_api_server = names.contains(&OidcConfig::KUBERNETES);
    let is_fetchable = |name: &&str| *name == OidcConfig::KUBERNETES || name.parse().is_ok_and(is_safe);
    if has_api_server && jwks_file.is_some() {
        return invalid("oidc-jwks-file", "needs the exact name in --oidc-issuer");
    }
    if names.contains(&"") || (jwks_file.is_none() && !names.iter().all(is_fetchable)) {
        return invalid("oidc-issuer", "must be an https URL without a login or a query; http works only on loopback");
    }
    let api_server = has_api_server.then(api_server).transpose()?;
    Ok(Some(OidcConfig { issuer, api_server, audience, ca_file, token_file, jwks_file }))
}

fn api_server() -> Result<String, FlagError> {
    match (env::var("KUBERNETES_SERVICE_HOST"), env::var("KUBERNETES_SERVICE_PORT")) {
        (Ok(host), Ok(port)) if host.contains(':') => Ok(format!("https://[{host}]:{port}")),
        (Ok(host), Ok(port)) => Ok(format!("https://{host}:{port}")),
        _ => invalid("oidc-issuer", "kubernetes needs the variables of a pod: elsewhere, give the URL of the issuer"),
    }
}

//! Loads the keys of the OIDC issuer, by discovery or from a file. Each load reads all files again.

use std::{error::Error, path::Path};

use reqwest::{Client, header::ACCEPT, redirect::Policy};
use serde_json::Value;
use url::Url;

use crate::{
    base::{config::OidcConfig, input::text, task::spawn_blocking},
    net::{
        tls::{Authorities, ClientTls},
        with_causes,
    },
    store::auth::KeySet,
};

const DOCUMENT_BYTES_MAX: usize = 1 << 20;

/// Checks the files that an operator provides, without a call to the issuer.
pub(crate) fn check_files(config: &OidcConfig) -> Result<(), String> {
    if let Some(path) = &config.jwks_file {
        if config.ca_file.is_some() || config.token_file.is_some() {
            tracing::warn!(
                "--oidc-ca-file and --oidc-token-file are unused, because the keys come from --oidc-jwks-file"
            );
        }
        return read_keys(config, path).map(drop);
    }
    config.ca_file.as_ref().map_or(Ok(()), |_| client(config).map(drop))
}

pub(crate) async fn load_keys(config: OidcConfig) -> Result<KeySet, String> {
    if let Some(path) = config.jwks_file.clone() {
        return spawn_blocking(move || read_keys(&config, &path)).await.map_err(describe)?;
    }
    let prepare = move || {
        let token = config
            .token_file
            .as_deref()
            .map(|path| text::read_token(path).map_err(|error| format!("--oidc-token-file {error}")));
        Ok::<_, String>((client(&config)?, token.transpose()?, config))
    };
    let (client, token, config) = spawn_blocking(prepare).await.map_err(describe)??;
    let base = config.api_server.as_ref().unwrap_or(&config.issuer).trim_end_matches('/');
    let discovery = get(&client, &format!("{base}/.well-known/openid-configuration"), token.as_deref()).await?;
    let discovery: Value =
        serde_json::from_str(&discovery).map_err(|error| format!("the discovery is no JSON: {error}"))?;
    let named = discovery["issuer"].as_str().zip(discovery["jwks_uri"].as_str());
    let (issuer, keys_url) = named.ok_or("the discovery lacks `issuer` or `jwks_uri`")?;
    let is_allowed = |url: Url| url.scheme() == "https" || (config.is_plain() && OidcConfig::is_loopback(&url));
    let keys_url = match config.api_server {
        Some(_) if issuer == config.audience => return Err("--oidc-audience is the audience of the API server".into()),
        // A managed cluster names a public address, which has another CA and must not get the token.
        Some(_) => format!("{base}/openid/v1/jwks"),
        None if issuer != config.issuer => {
            return Err(format!("the discovery names the issuer {issuer:.200}, not --oidc-issuer"));
        }
        None if !keys_url.parse().is_ok_and(is_allowed) => {
            return Err(format!("the keys are at {keys_url:.200}, without https"));
        }
        None => keys_url.to_owned(),
    };
    KeySet::parse(issuer, &get(&client, &keys_url, token.as_deref()).await?)
        .map(|keys| keys.with_other_names(config.api_server.is_some()))
}

fn read_keys(config: &OidcConfig, path: &Path) -> Result<KeySet, String> {
    let json = text::read_file(path, DOCUMENT_BYTES_MAX as u64).map_err(|error| error.to_string());
    let keys = json.and_then(|json| KeySet::parse(&config.issuer, &json));
    keys.map_err(|error| format!("cannot use --oidc-jwks-file {}: {error}", path.display()))
}

fn client(config: &OidcConfig) -> Result<Client, String> {
    let tls = match ClientTls::for_issuer(config.ca_file.as_deref()) {
        Err(_) if config.is_plain() && config.ca_file.is_none() => ClientTls::trusting(Some(Authorities::default())),
        tls => tls,
    };
    let tls = tls.map_err(|error| format!("cannot use --oidc-ca-file: {error}"))?;
    let mut builder = tls.http_client().redirect(Policy::none());
    if config.api_server.is_some() || config.issuer.parse().is_ok_and(|url| OidcConfig::is_loopback(&url)) {
        builder = builder.no_proxy();
    }
    builder.build().map_err(describe)
}

async fn get(client: &Client, url: &str, token: Option<&str>) -> Result<String, String> {
    // Kubernetes refuses a request for its keys that accepts only JSON.
    let request = client.get(url).header(ACCEPT, "application/jwk-set+json, application/json, */*");
    let mut response =
        token.into_iter().fold(request, reqwest::RequestBuilder::bearer_auth).send().await.map_err(describe)?;
    let (status, mut body) = (response.status(), Vec::new());
    if !status.is_success() {
        let advice = if matches!(status.as_u16(), 401 | 403) { ": check --oidc-token-file" } else { "" };
        return Err(format!("{url:.200} responds with status {status}{advice}"));
    }
    while let Some(chunk) = response.chunk().await.map_err(describe)? {
        if body.len() + chunk.len() > DOCUMENT_BYTES_MAX {
            return Err(format!("{url:.200} responds with more than {DOCUMENT_BYTES_MAX} bytes"));
        }
        body.extend_from_slice(&chunk);
    }
    String::from_utf8(body).map_err(describe)
}

fn describe(error: impl Error) -> String {
    with_causes(&error)
}

//! Tests that each load of the issuer's keys reads the operator's files again.

use std::{fs, sync::Arc};

use axum::{Json, Router, http::HeaderMap};
use hyper::{StatusCode, server::conn::http1};
use hyper_util::{rt::TokioIo, service::TowerToHyperService};
use serde_json::json;
use tokio::net::TcpListener;

use super::{
    harness::load_tls,
    tls::{Authority, files},
};
use crate::{base::config::OidcConfig, features::oidc::issuer::load_keys, net::tls_acceptor::Tls};

fn config(issuer: String) -> OidcConfig {
    OidcConfig { issuer, api_server: None, audience: "kv".into(), ca_file: None, token_file: None, jwks_file: None }
}

/// Starts an issuer that accepts only the token `new`. Returns its URL.
async fn start_issuer(tls: Arc<Tls>) -> String {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let url = format!("https://localhost:{}", listener.local_addr().unwrap().port());
    let document = Json(json!({"issuer": url, "jwks_uri": url, "keys": []}));
    let router = Router::new().fallback(|headers: HeaderMap| async move {
        (headers["authorization"] == "Bearer new").then_some(document).ok_or(StatusCode::UNAUTHORIZED)
    });
    tokio::spawn(async move {
        loop {
            let (stream, address) = listener.accept().await.unwrap();
            let Ok((stream, _)) = tls.handshake(stream, address).await else { continue };
            let service = TowerToHyperService::new(router.clone());
            tokio::spawn(http1::Builder::new().serve_connection(TokioIo::new(stream), service));
        }
    });
    url
}

#[tokio::test]
async fn a_new_ca_and_a_new_token_take_effect() {
    crate::base::clock::watchdog::arm();
    let (dir, authority) = (tempfile::tempdir().unwrap(), Authority::new("new"));
    let (files, ca, token) = (files(dir.path()), dir.path().join("ca"), dir.path().join("token"));
    authority.sign("issuer").write(&files);
    let url = start_issuer(Arc::new(load_tls(files).unwrap())).await;
    let config = OidcConfig { ca_file: Some(ca.clone()), token_file: Some(token.clone()), ..config(url) };
    let error = async || load_keys(config.clone()).await.err();

    Authority::new("old").write(&ca);
    fs::write(&token, "old").unwrap();
    assert!(error().await.unwrap().contains("UnknownIssuer"));
    authority.write(&ca);
    assert!(error().await.unwrap().contains("status 401"));
    fs::write(&token, "new\n").unwrap();
    assert_eq!(error().await, None);
}

#[tokio::test]
async fn a_new_file_of_keys_takes_effect() {
    let file = tempfile::NamedTempFile::new().unwrap();
    let config = OidcConfig { jwks_file: Some(file.path().into()), ..config("https://issuer.invalid".into()) };
    for id in ["first", "second"] {
        fs::write(&file, json!({"keys": [{"kid": id}]}).to_string()).unwrap();
        assert!(load_keys(config.clone()).await.unwrap().unusable[0].contains(id));
    }
}

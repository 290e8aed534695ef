//! Opens connections to the etcd that a member follows.

use std::{io, sync::Arc};

use futures_util::FutureExt as _;
use hyper::Uri;
use tokio::net::TcpStream;

use super::{client_tls::ClientTls, tls_error::TlsError};
use crate::{
    config::FollowConfig,
    service::spawn_blocking,
    source::{Dial, Socket},
};

/// Returns the function that connects to an endpoint. It reads the certificates again for each connection.
///
/// # Errors
/// Fails if the endpoints use TLS, and the files for it are invalid now.
pub(crate) fn dialer(config: &FollowConfig) -> Result<Dial, TlsError> {
    if config.endpoints.iter().any(|url| url.starts_with("https://")) {
        ClientTls::for_source(config)?;
    }
    let config = Arc::new(config.clone());
    Ok(Arc::new(move |url| connect(Arc::clone(&config), url).boxed()))
}

async fn connect(config: Arc<FollowConfig>, url: String) -> io::Result<Box<dyn Socket>> {
    let uri: Uri = url.parse().map_err(io::Error::other)?;
    let authority = uri.authority().ok_or_else(|| io::Error::other("the URL has no host"))?;
    let stream = TcpStream::connect(authority.as_str()).await?;
    stream.set_nodelay(true)?;
    if uri.scheme_str() != Some("https") {
        return Ok(Box::new(stream));
    }
    let tls = spawn_blocking(move || ClientTls::for_source(&config)).await?.map_err(io::Error::other)?;
    let explained = |error: io::Error| tls.explain(&error).map_or(error, io::Error::other);
    Ok(Box::new(tls.connect(authority.host(), stream).await.map_err(explained)?))
}

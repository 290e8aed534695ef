//! Builds the HTTP client from the options of the library for S3, which users set as variables such as `AWS_PROXY_URL`.
//!
//! The library's own client refuses the self-signed certificates of `openssl req -x509`, and takes no other verifier.

use object_store::{ClientConfigKey as Key, ClientOptions};
use reqwest::{
    Client, ClientBuilder, NoProxy, Proxy,
    dns::{Addrs, Name, Resolve, Resolving},
};

use crate::{
    client::tls::{Authorities, ClientTls},
    features::Failure,
};

pub(super) fn client(options: &ClientOptions, mut authorities: Authorities) -> Result<Client, Failure> {
    let text = |key| options.get_config_value(&key);
    let invalid = |key: Key, wanted| format!("AWS_{} must be {wanted}", key.as_ref().to_ascii_uppercase());
    let is_on = |key| match &*text(key).unwrap_or_default().to_ascii_lowercase() {
        "1" | "true" | "on" | "yes" | "y" => Ok(true),
        "0" | "false" | "off" | "no" | "n" => Ok(false),
        _ => Err(invalid(key, "true or false")),
    };
    let time = |key| {
        text(key).map(|it| humantime::parse_duration(&it).map_err(|_| invalid(key, "a time such as 5s"))).transpose()
    };
    let number = |key| text(key).map(|it| it.parse::<u32>().map_err(|_| invalid(key, "a number"))).transpose();

    if !is_on(Key::NoSystemCertificates)? {
        authorities.add_system_roots();
    }
    if text(Key::ProxyUrl).and(text(Key::ProxyCaCertificate)).is_some_and(|pem| !authorities.add_pem(&pem)) {
        return Err(invalid(Key::ProxyCaCertificate, "a certificate in PEM").into());
    }
    let tls = ClientTls::trusting((!is_on(Key::AllowInvalidCertificates)?).then_some(authorities))?;
    let mut builder = match (is_on(Key::Http2Only)?, is_on(Key::Http1Only)?) {
        (true, _) => tls.offering(&["h2"]).http_client().http2_prior_knowledge(),
        (false, true) => tls.http_client().http1_only(),
        (false, false) => tls.offering(&["h2", "http/1.1"]).http_client(),
    };
    if let Some(url) = text(Key::ProxyUrl) {
        let excluded = text(Key::ProxyExcludes).and_then(|hosts| NoProxy::from_string(&hosts));
        builder = builder.proxy(Proxy::all(url).map_err(|_| invalid(Key::ProxyUrl, "a URL"))?.no_proxy(excluded));
    }
    if is_on(Key::RandomizeAddresses)? {
        builder = builder.dns_resolver(ShuffledAddresses);
    }
    builder = text(Key::UserAgent).into_iter().fold(builder, ClientBuilder::user_agent);
    builder = time(Key::Timeout)?.into_iter().fold(builder, ClientBuilder::timeout);
    builder = time(Key::ConnectTimeout)?.into_iter().fold(builder, ClientBuilder::connect_timeout);
    builder = time(Key::ReadTimeout)?.into_iter().fold(builder, ClientBuilder::read_timeout);
    builder = time(Key::PoolIdleTimeout)?.into_iter().fold(builder, ClientBuilder::pool_idle_timeout);
    builder = time(Key::Http2KeepAliveTimeout)?.into_iter().fold(builder, ClientBuilder::http2_keep_alive_timeout);
    builder = builder
        .pool_max_idle_per_host(number(Key::PoolMaxIdlePerHost)?.map_or(usize::MAX, |max| max as usize))
        .http2_keep_alive_interval(time(Key::Http2KeepAliveInterval)?)
        .http2_keep_alive_while_idle(is_on(Key::Http2KeepAliveWhileIdle)?)
        .http2_max_frame_size(number(Key::Http2MaxFrameSize)?);
    // A program that embeds a member may enable decompression, which would hide the sizes of objects.
    Ok(builder.no_gzip().no_brotli().no_zstd().no_deflate().https_only(!is_on(Key::AllowHttp)?).build()?)
}

/// A resolver that spreads connections over all servers of a bucket.
struct ShuffledAddresses;

impl Resolve for ShuffledAddresses {
    fn resolve(&self, name: Name) -> Resolving {
        Box::pin(async move {
            let mut addresses = Vec::from_iter(tokio::net::lookup_host((name.as_str(), 0)).await?);
            fastrand::shuffle(&mut addresses);
            Ok(Box::new(addresses.into_iter()) as Addrs)
        })
    }
}

#[cfg(test)]
#[allow(clippy::unwrap_used, reason = "a test fails by panicking")]
mod tests {
    use tokio::{io::AsyncReadExt as _, net::TcpListener};

    use super::*;

    fn client_with(options: &[(Key, &str)]) -> Result<Client, Failure> {
        let options = options.iter().fold(ClientOptions::new(), |all, (key, value)| all.with_config(*key, *value));
        client(&options, Authorities::default())
    }

    #[tokio::test]
    async fn uses_the_proxy_and_its_exceptions() {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let url = format!("http://localhost:{}", listener.local_addr().unwrap().port());
        for (excluded, start) in [("other", b"GET h"), ("localhost", b"GET /")] {
            let options = [(Key::AllowHttp, "YES"), (Key::ProxyUrl, &url), (Key::ProxyExcludes, excluded)];
            let _request = tokio::spawn(client_with(&options).unwrap().get(&url).send());
            let mut received = [0; 5];
            listener.accept().await.unwrap().0.read_exact(&mut received).await.unwrap();
            assert_eq!(&received, start);
        }
        assert!(client_with(&[]).unwrap().get(&url).send().await.unwrap_err().is_builder(), "plain HTTP is refused");
        let impatient = client_with(&[(Key::AllowHttp, "1"), (Key::ProxyUrl, &url), (Key::ReadTimeout, "1 ms")]);
        assert!(impatient.unwrap().get(&url).send().await.unwrap_err().is_timeout());
    }

    #[test]
    fn names_the_variable_with_a_wrong_value() {
        let error = client_with(&[(Key::ConnectTimeout, "soon")]).unwrap_err();
        assert_eq!(error.to_string(), "AWS_CONNECT_TIMEOUT must be a time such as 5s");
    }
}

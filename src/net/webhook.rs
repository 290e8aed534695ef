//! Sends an empty POST request to a URL, to report an event.

use std::time::Duration;

use reqwest::{Client, redirect::Policy};
use url::Url;

use super::{tls::ClientTls, with_causes};

#[derive(Debug)]
pub(crate) struct Webhook {
    client: Client,
    url: Url,
}

impl Webhook {
    pub(crate) fn new(url: Url, timeout: Duration) -> Result<Webhook, String> {
        // A system without CAs can still use http.
        let tls = if url.scheme() == "https" { ClientTls::with_system_roots(None) } else { ClientTls::trusting(None) };
        let builder = tls.map_err(|error| error.to_string())?.http_client();
        let builder = builder.redirect(Policy::none()).no_proxy().pool_max_idle_per_host(0).timeout(timeout);
        Ok(Webhook { client: builder.build().map_err(|error| with_causes(&error))?, url })
    }

    /// Returns the status of the response. An error does not contain the URL, which may be a secret.
    pub(crate) async fn call(&self) -> Result<u16, String> {
        let response = self.client.post(self.url.clone()).header("content-length", "0").send().await;
        response.map(|response| response.status().as_u16()).map_err(|error| with_causes(&error.without_url()))
    }
}

//! Settings for the export of traces.

use crate::base::{config::TracingConfig, input::lowercase_scheme};

use super::{FlagError, invalid, within};
use crate::server::flags::serve::ServeFlags;

const ADDRESS: &str = "distributed-tracing-address";
const ADDRESS_DEFAULT: &str = "http://localhost:4318";
/// Usual port for OTLP over gRPC. etcd sends traces over gRPC, but revgate sends them over HTTP.
const GRPC_PORT: &str = ":4317";
/// Path at which collectors accept traces.
const TRACES_PATH: &str = "/v1/traces";
pub(in crate::server::flags) const SAMPLING_RATE_MAX: u32 = 1_000_000;

/// Returns the settings for traces, or `None` if tracing is off.
pub(super) fn tracing(flags: &ServeFlags) -> Result<Option<TracingConfig>, FlagError> {
    let samples =
        within("distributed-tracing-sampling-rate", flags.distributed_tracing_sampling_rate, 0..=SAMPLING_RATE_MAX)?;
    let given = flags.distributed_tracing_address.as_deref().map(str::trim).filter(|address| !address.is_empty());
    let is_on = flags.enable_distributed_tracing.unwrap_or(given.is_some());
    if !is_on {
        return Ok(None);
    }
    let address = given.unwrap_or(ADDRESS_DEFAULT);
    let endpoint = endpoint(address).or_else(|problem| invalid(ADDRESS, problem))?;
    if address.trim_end_matches('/').ends_with(GRPC_PORT) {
        tracing::warn!(address, "traces are sent over HTTP, but this is the usual port for gRPC, not for HTTP (4318)");
    }
    Ok(Some(TracingConfig {
        endpoint,
        trusted_ca: flags.distributed_tracing_trusted_ca_file.clone(),
        service_name: flags.distributed_tracing_service_name.clone(),
        samples_per_million: samples,
        ..TracingConfig::default()
    }))
}

/// Returns the URL at which the collector accepts traces. `address` is a URL, or a host and port.
pub(in crate::server::flags) fn endpoint(address: &str) -> Result<String, String> {
    let invalid = || format!("expected a URL such as {ADDRESS_DEFAULT}, or HOST:PORT");
    let address = &*lowercase_scheme(address);
    let (scheme, rest) = match address.split_once("://") {
        Some((scheme @ ("http" | "https"), rest)) => (scheme, rest),
        Some(_) => return Err(invalid()),
        None => ("http", address),
    };
    let authority = rest.split('/').next().unwrap_or_default();
    let has_port = authority.rsplit_once(':').is_some_and(|(_, port)| port.parse::<u16>().is_ok());
    let needs_port = !address.contains("://");
    if authority.is_empty() || rest.contains(['@', '?', '#', ' ']) || (needs_port && !has_port) {
        return Err(invalid());
    }
    let rest = rest.trim_end_matches('/');
    let path = if rest.ends_with(TRACES_PATH) { "" } else { TRACES_PATH };
    Ok(format!("{scheme}://{rest}{path}"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn endpoints() {
        for (address, expected) in [
            ("localhost:4318", "http://localhost:4318/v1/traces"),
            ("HTTPS://Collector", "https://Collector/v1/traces"),
            ("http://collector", "http://collector/v1/traces"),
            ("https://c.example:1/", "https://c.example:1/v1/traces"),
            ("http://c:1/otlp", "http://c:1/otlp/v1/traces"),
            ("http://c:1/v1/traces", "http://c:1/v1/traces"),
            ("http://[::1]:4318", "http://[::1]:4318/v1/traces"),
        ] {
            assert_eq!(endpoint(address).as_deref(), Ok(expected), "{address}");
        }
        // URLs with passwords are rejected, because the passwords would appear in logs and listings.
        for address in ["", "collector", "grpc://c:1", "unix:///x", "http://", "http://u:p@c:1", "http://c:1/?a=b"] {
            assert!(endpoint(address).is_err(), "{address}");
        }
    }
}

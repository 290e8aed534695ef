//! Certificates of a starting member.

use super::error::ServerError;
use crate::{api::Tls, config::Settings, metrics::Metrics};

/// Loads the certificates of the listeners for clients and for metrics.
pub(super) fn for_clients(settings: &Settings, _metrics: &Metrics) -> Result<Option<Tls>, ServerError> {
    Ok(settings.transport.tls.clone().map(Tls::load).transpose()?)
}

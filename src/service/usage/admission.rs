//! Refuses writes beyond the quota of a prefix before they reach the log, where they would delay other writers.

use crate::{
    apply, auth::Identity, error::ApiError, proto::revgatepb::internal_raft_request::Request, service::core::Core,
    usage::RateReservation,
};

impl Core {
    /// Admits a command within the quotas of its prefixes. Keep the reservations until the command is applied. Only a
    /// command that `is_light` has its compares evaluated here.
    pub(in crate::service) async fn admit_to_prefixes(
        &self,
        identity: &Identity,
        request: &Request,
        is_light: bool,
    ) -> Result<Vec<RateReservation>, ApiError> {
        let Some(quotas) = self.state.active_quotas() else { return Ok(Vec::new()) };
        let is_permitted = || apply::authorize_command(&self.state, identity, request).is_ok();
        let violation = || is_permitted().then(|| apply::predict_violation(&self.state, request)).flatten();
        if is_light && quotas.is_refusing() && violation().is_some() {
            // Another member may have acknowledged a delete, or a higher limit.
            Box::pin(self.ensure_linearizable()).await?;
            if let Some(violation) = violation() {
                return Err(violation.record());
            }
        }
        let now = self.state.lessor.clock().monotonic();
        quotas.reserve(&apply::possible_puts(&self.state, request), is_permitted, now)
    }
}

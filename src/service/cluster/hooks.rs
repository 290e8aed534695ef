//! The requests with which the jobs of the Helm chart restore a revision of its values.
//!
//! A rollback runs the jobs of an earlier revision, which know neither the current password nor the current TLS settings
//! of the client port. These jobs therefore present the certificate of the members.

use std::time::Duration;

use serde::Deserialize;
use serde_json::Value;
use tokio::time::Instant;

use super::peer::PeerService;
use crate::{
    base::{
        error::ApiError,
        input::{parse_bytes, parse_duration, text::without_line_break},
        proto::{etcdserverpb::AuthDisableRequest, peerpb::membership_request::Change},
    },
    cluster::node::Caller,
    store::usage::Quota,
};

/// Longest time for which a member stays unready for a removal that does not come.
const LEAVE_TIME_MAX: Duration = Duration::from_secs(600);

impl PeerService {
    pub(crate) fn serves_hooks(&self) -> bool {
        self.core.settings.serves_hooks
    }

    /// Executes a hook. Returns `None` for an unknown name.
    pub(crate) async fn hook(&self, name: &str, body: &str) -> Option<Result<(), ApiError>> {
        let settings = &self.core.settings;
        Some(match name {
            "leave" => parse_duration(body).map_err(ApiError::Malformed).map(|time| {
                tracing::info!(?time, "failing the readiness probe, because this member is about to be removed");
                *self.core.unready_until.lock() = Some(Instant::now() + time.min(LEAVE_TIME_MAX));
            }),
            "retain" => self.retain(&Vec::from_iter(body.split_whitespace())).await,
            // Authentication that an operator has enabled by other means is not for the chart to disable.
            "disable-auth" if settings.root_password.is_none() || !self.core.has_authentication() => Ok(()),
            "disable-auth" => self.auth.disable(&Caller::root(), AuthDisableRequest {}).await.map(drop),
            "root-password" => match without_line_break(body) {
                "" => Err(ApiError::Malformed("the password is empty".into())),
                password => self.auth.reset_root_password(password).await,
            },
            "roles" => self.auth.declare_roles(body).await,
            "quotas" => self.set_quotas(body).await,
            _ => return None,
        })
    }

    /// Removes the members with other peer URLs. Needs no quorum if there are none.
    async fn retain(&self, urls: &[&str]) -> Result<(), ApiError> {
        let mut surplus = self.core.members.list();
        surplus.retain(|member| !member.peer_urls.iter().any(|url| urls.contains(&url.as_str())));
        if surplus.iter().any(|member| member.id == self.core.members.local_id()) {
            return Err(ApiError::Malformed("the list lacks the peer URL of this member".into()));
        }
        // The cluster may refuse to remove a running member until a stopped one is removed.
        let mut outcome = Ok(());
        for member in surplus {
            outcome = outcome.and(self.membership.change(Change::Remove(member.id)).await.map(drop));
        }
        outcome
    }

    async fn set_quotas(&self, json: &str) -> Result<(), ApiError> {
        let listed: Vec<ListedQuota> =
            serde_json::from_str(json).map_err(|error| ApiError::Malformed(error.to_string()))?;
        for listed in listed {
            let quota = listed.to_quota().map_err(ApiError::Malformed)?;
            self.usage.change(&Caller::root(), listed.prefix.into(), Some(quota)).await?;
        }
        Ok(())
    }
}

/// An item of the chart's value `quotas`.
#[derive(Default, Deserialize)]
#[serde(default, rename_all = "camelCase", deny_unknown_fields)]
struct ListedQuota {
    prefix: String,
    keys: Option<u64>,
    bytes: Option<Value>,
    write_rate: Option<Value>,
    each_child: bool,
    report_only: bool,
}

impl ListedQuota {
    fn to_quota(&self) -> Result<Quota, String> {
        let text = |value: &Value| value.as_str().map_or_else(|| value.to_string(), |text| text.replace("/s", ""));
        let bytes = self.bytes.as_ref().map(|bytes| parse_bytes(&text(bytes))).transpose()?;
        let ListedQuota { keys, each_child, report_only, .. } = *self;
        let mut quota = Quota { keys, bytes, each_child, report_only, ..Quota::default() };
        let rates =
            self.write_rate.as_ref().and_then(Value::as_array).map_or(self.write_rate.as_slice(), Vec::as_slice);
        for rate in rates.iter().map(text) {
            match rate.parse() {
                Ok(count) => quota.writes_per_second = Some(count),
                Err(_) => quota.bytes_per_second = Some(parse_bytes(&rate)?),
            }
        }
        Ok(quota)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn reads_each_form_of_the_limits() {
        for (json, expected) in [
            (r#"{"bytes":"2KiB","writeRate":[5,"1MiB/s"]}"#, [Some(2_048), Some(5), Some(1 << 20)]),
            (r#"{"bytes":7,"writeRate":"5/s"}"#, [Some(7), Some(5), None]),
            (r#"{"writeRate":"5 B"}"#, [None, None, Some(5)]),
        ] {
            let quota = serde_json::from_str::<ListedQuota>(json).expect("JSON").to_quota().expect("a quota");
            assert_eq!([quota.bytes, quota.writes_per_second, quota.bytes_per_second], expected, "{json}");
        }
    }
}

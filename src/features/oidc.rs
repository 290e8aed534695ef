//! Keeps the keys of the OIDC issuer current. Only a request whose key is unknown waits for the issuer.

use std::{sync::Arc, time::Duration};

use tokio::{
    sync::watch,
    time::{Instant, timeout},
};

use super::Health;
use crate::{
    auth::{KeySet, oidc::OidcTokens},
    proto::{peerpb::member_report::Finding, profile::MemberCheck},
};

/// Time between two fetches. With [`FETCH_TIME_MAX`], it limits the life of a withdrawn key to 20 s.
const FETCH_INTERVAL: Duration = Duration::from_secs(15);
const FETCH_TIME_MAX: Duration = Duration::from_secs(5);
/// Shortest time between two fetches that unknown keys cause.
const DEMAND_INTERVAL: Duration = Duration::from_secs(10);
/// Longest time for which requests wait for such a fetch.
const WAIT_MAX: Duration = Duration::from_secs(2);

#[derive(Debug, Default)]
struct Fetches {
    demanded_at: Option<Instant>,
    /// The last demand that a fetch has answered.
    answered: Option<Instant>,
    /// Number of keys or error of the last fetch.
    outcome: Option<Result<usize, String>>,
}

/// The keys of the issuer on one member. Cheap to clone.
#[derive(Clone, Debug)]
pub(crate) struct IssuerKeys {
    tokens: Arc<OidcTokens>,
    fetches: watch::Sender<Fetches>,
}

impl IssuerKeys {
    pub(super) fn new(tokens: Arc<OidcTokens>) -> IssuerKeys {
        IssuerKeys { tokens, fetches: watch::Sender::default() }
    }

    /// Fetches the keys again and again. A failure keeps the previous ones.
    pub(crate) async fn run<F: Future<Output = Result<KeySet, String>>>(self, fetch: impl Fn() -> F) {
        let mut fetches = self.fetches.subscribe();
        loop {
            let demand = fetches.borrow().demanded_at;
            let keys = timeout(FETCH_TIME_MAX, fetch())
                .await
                .unwrap_or_else(|_| Err(format!("no response within {FETCH_TIME_MAX:?}")));
            let previous_error = fetches.borrow().outcome.clone().and_then(Result::err);
            let outcome = keys.and_then(|set| {
                let (issuer, keys) = (set.issuer.clone(), set.len());
                if (self.tokens.set_keys(set) || previous_error.is_some()) && keys > 0 {
                    tracing::info!(issuer, keys, "loaded the keys of the OIDC issuer");
                }
                if keys > 0 { Ok(keys) } else { Err("the set has no usable key, so every token is refused".into()) }
            });
            if let Err(error) = &outcome
                && previous_error.as_ref() != Some(error)
            {
                tracing::warn!(error, "failed to load the keys of the OIDC issuer, will retry");
            }
            self.fetches.send_modify(|fetches| (fetches.answered, fetches.outcome) = (demand, Some(outcome)));
            drop(timeout(FETCH_INTERVAL, fetches.wait_for(|fetches| fetches.demanded_at != demand)).await);
        }
    }

    /// Waits for newer keys if the token needs them, and if the rate allows a fetch.
    pub(crate) async fn wait_for_key(&self, token: &str) {
        if self.tokens.lacks_key(token) {
            // Boxed to keep the future of each call small.
            Box::pin(self.demand()).await;
        }
    }

    async fn demand(&self) {
        self.fetches.send_if_modified(|fetches| {
            let is_allowed = fetches.demanded_at.is_none_or(|at| at.elapsed() >= DEMAND_INTERVAL);
            fetches.demanded_at = is_allowed.then(Instant::now).or(fetches.demanded_at);
            is_allowed
        });
        drop(
            timeout(WAIT_MAX, self.fetches.subscribe().wait_for(|fetches| fetches.answered == fetches.demanded_at))
                .await,
        );
    }

    pub(super) fn check(&self, health: &mut Health) {
        const CODE: &str = "issuer_failing";
        let outcome = self.fetches.borrow().outcome.clone();
        health.findings.extend(outcome.clone().and_then(Result::err).map(|error| Finding {
            is_critical: false,
            code: CODE.into(),
            sentence: "The member cannot load the keys of the OIDC issuer.".into(),
            evidence: vec![error],
            advice: "Check the issuer and the --oidc flags. See docs/service-accounts.md.".into(),
        }));
        let result = outcome.map(|_| "the keys of the OIDC issuer are current".into());
        health.checks.push(MemberCheck::new(
            "issuer",
            &[CODE],
            result.ok_or_else(|| "the first fetch is running".into()),
        ));
    }
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::{AtomicU32, Ordering::Relaxed};

    use tokio::time::sleep;

    use super::*;
    use crate::clock::SystemClock;

    #[tokio::test(start_paused = true)]
    async fn fetches_are_limited_in_rate_and_time() {
        for (latency_secs, has_demands, expected) in [(0, false, 4), (0, true, 7), (1_000, false, 3), (1_000, true, 7)]
        {
            let keys = IssuerKeys::new(Arc::new(OidcTokens::new(Arc::new(SystemClock::new()), String::new())));
            let count = AtomicU32::new(0);
            let fetch = || async {
                count.fetch_add(1, Relaxed);
                sleep(Duration::from_secs(latency_secs)).await;
                Err(String::new())
            };
            let clients = async {
                loop {
                    sleep(Duration::from_millis(10)).await;
                    assert!(!has_demands || timeout(2 * WAIT_MAX, keys.demand()).await.is_ok());
                }
            };
            let _ =
                timeout(Duration::from_secs(59), futures_util::future::join(keys.clone().run(fetch), clients)).await;
            assert_eq!(count.into_inner(), expected, "{latency_secs} s, {has_demands}");
        }
    }
}

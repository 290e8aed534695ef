//! Keeps the keys of the OIDC issuer current. Only a request whose key is unknown waits for the issuer.

pub(crate) mod issuer;

use std::{sync::Arc, time::Duration};

use futures_util::future::join_all;
use tokio::{
    sync::watch,
    time::{Instant, timeout},
};

use super::Health;
use crate::{
    base::proto::{peerpb::member_report::Finding, profile::MemberCheck},
    store::auth::{KeySet, oidc::OidcTokens},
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
    /// Errors of the last fetch; `None` before the first one has ended.
    errors: Option<Vec<String>>,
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

    /// Fetches the keys again and again. `fetch` gets a place in `issuers`. A failure keeps the previous keys.
    pub(crate) async fn run<F: Future<Output = Result<KeySet, String>>>(
        self,
        issuers: Vec<String>,
        fetch: impl Fn(usize) -> F,
    ) {
        let mut fetches = self.fetches.subscribe();
        loop {
            let (demand, known) = {
                let fetches = fetches.borrow();
                (fetches.demanded_at, fetches.errors.clone().unwrap_or_default())
            };
            let loads = Vec::from_iter((0..issuers.len()).map(|place| self.load(place, fetch(place))));
            let results = join_all(loads).await.into_iter().zip(&issuers);
            let errors =
                Vec::from_iter(results.filter_map(|(result, name)| Some(format!("{name}: {}", result.err()?))));
            for error in errors.iter().filter(|error| !known.contains(error)) {
                tracing::warn!(error, "failed to load the keys of the OIDC issuer, will retry");
            }
            if errors.is_empty() && !known.is_empty() {
                tracing::info!("the keys of the OIDC issuer can be loaded again");
            }
            self.fetches.send_modify(|fetches| (fetches.answered, fetches.errors) = (demand, Some(errors)));
            drop(timeout(FETCH_INTERVAL, fetches.wait_for(|fetches| fetches.demanded_at != demand)).await);
        }
    }

    async fn load(&self, place: usize, fetch: impl Future<Output = Result<KeySet, String>>) -> Result<(), String> {
        let set =
            timeout(FETCH_TIME_MAX, fetch).await.map_err(|_| format!("no response within {FETCH_TIME_MAX:?}"))??;
        let (issuer, keys, unusable) = (set.issuer.clone(), set.len(), set.unusable.join("; "));
        let is_new = self.tokens.set_keys(place, set);
        if keys == 0 {
            let named = if unusable.is_empty() { unusable } else { format!(": {unusable}") };
            return Err(format!("the set has no usable key, so every token is refused{named}"));
        }
        if is_new {
            tracing::info!(issuer, keys, "loaded the keys of the OIDC issuer");
        }
        if is_new && !unusable.is_empty() {
            tracing::warn!(issuer, unusable, "skipped keys of the OIDC issuer");
        }
        Ok(())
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
        const ADVICE: &str = "Check the issuer and the --oidc flags. See docs/authentication.md#refusals.";
        let finding = |code: &str, sentence: &str, evidence| Finding {
            is_critical: false,
            code: code.into(),
            sentence: sentence.into(),
            evidence,
            advice: ADVICE.into(),
        };
        let errors = self.fetches.borrow().errors.clone();
        if let Some(errors) = errors.clone().filter(|errors| !errors.is_empty()) {
            health.findings.push(finding(
                "issuer_failing",
                "The member cannot load the keys of the OIDC issuer.",
                errors,
            ));
        } else if let Some(refusal) = self.tokens.lasting_refusal() {
            let evidence = [format!("a recent token: {refusal}")].into_iter().chain(self.tokens.unusable_keys());
            let sentence = "The member has refused all recent tokens of the OIDC issuer.";
            health.findings.push(finding("tokens_refused", sentence, evidence.collect()));
        }
        let result = errors.map(|_| "the keys of the OIDC issuer are current".into());
        let result = result.ok_or_else(|| "the first fetch is running".into());
        health.checks.push(MemberCheck::new("issuer", &["issuer_failing", "tokens_refused"], result));
    }
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::{AtomicU32, Ordering::Relaxed};

    use tokio::time::sleep;

    use super::*;
    use crate::base::clock::SystemClock;

    #[tokio::test(start_paused = true)]
    async fn fetches_are_limited_in_rate_and_time() {
        for (latency_secs, has_demands, expected) in [(0, false, 4), (0, true, 7), (1_000, false, 3), (1_000, true, 7)]
        {
            let keys = IssuerKeys::new(Arc::new(OidcTokens::new(Arc::new(SystemClock::new()), String::new(), 1)));
            let count = AtomicU32::new(0);
            let fetch = |_| async {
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
            let _ = timeout(
                Duration::from_secs(59),
                futures_util::future::join(keys.clone().run(vec![String::new()], fetch), clients),
            )
            .await;
            assert_eq!(count.into_inner(), expected, "{latency_secs} s, {has_demands}");
        }
    }
}

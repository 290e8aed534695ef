//! Repeats reads and logins, for commands that outlast the failure of a member.

use std::time::Duration;

use tokio::time;

use super::{connection::Client, error::ClientError, failure::Failure, warnings::Warnings};

/// Mean time before each attempt to connect again.
const RECONNECT_INTERVAL: Duration = Duration::from_millis(500);

/// Waits before the next attempt. The time varies, so that the clients of a lost member do not return all at once.
pub(super) async fn pause() {
    time::sleep(RECONNECT_INTERVAL.mul_f64(0.5 + fastrand::f64())).await;
}

/// Repeats a request for as long as the members are overloaded.
pub(in crate::cli) async fn despite_overload<T>(
    client: &Client,
    request: impl AsyncFnMut() -> Result<T, ClientError>,
) -> Result<T, ClientError> {
    repeat(client, |error| error.failure() == Failure::Overload, request).await
}

/// Repeats a request until the store answers it, or refuses it for good.
pub(in crate::cli) async fn despite_outage<T>(
    client: &Client,
    mut request: impl AsyncFnMut() -> Result<T, ClientError>,
) -> Result<T, ClientError> {
    // Behind a proxy, only a new request reaches another member. The limit grows, so that slow work can finish.
    let mut limit = client.failover_time();
    let limited = async || {
        time::timeout(limit, request()).await.unwrap_or_else(|_| {
            let error = client.timed_out(limit);
            limit = limit.saturating_mul(2);
            Err(error)
        })
    };
    repeat(client, |error| !error.is_final(), limited).await
}

async fn repeat<T>(
    client: &Client,
    is_repeated: fn(&ClientError) -> bool,
    mut request: impl AsyncFnMut() -> Result<T, ClientError>,
) -> Result<T, ClientError> {
    let mut warnings = Warnings::default();
    loop {
        let member = client.member();
        match request().await {
            Err(error) if is_repeated(&error) => {
                if warnings.is_due(&error) {
                    let state = if error.failure() == Failure::Overload { "overloaded" } else { "unavailable" };
                    tracing::warn!(%error, "member is {state}, trying again");
                }
                client.leave_member(member);
                pause().await;
            }
            result => return result,
        }
    }
}

//! Checks that `status` and `doctor` answer within 2 s, by a clock that only the test advances.

#![allow(clippy::unwrap_used, reason = "tests")]

use std::{future::pending, process::ExitCode, sync::mpsc, time::Duration};

use axum::{Router, routing::get};
use clap::{Args, Command};
use serde_json::json;
use tokio::{
    net::TcpListener,
    time::{Instant, advance, sleep_until},
};

use super::{doctor, status};

const ANSWER_TIME_MAX: Duration = Duration::from_secs(2);
/// Time that a member may take for its report. `service::tests::status` checks it.
const REPORT_TIME_MAX: Duration = Duration::from_millis(1_300);
/// Real time after which a command counts as waiting for the stopped clock.
const HANG_TIME: Duration = Duration::from_secs(30);

/// Serves these routes, and never responds to other requests. Returns the URL.
async fn serve(routes: Router) -> String {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let url = format!("http://{}", listener.local_addr().unwrap());
    tokio::spawn(axum::serve(listener, routes.fallback(pending::<()>)).into_future());
    url
}

/// Returns the URLs of a member that hangs, and of one that reports the loss of the quorum after `delay`.
async fn members(delay: Duration) -> (String, String) {
    let hanging = serve(Router::new()).await;
    let mut report = json!({
        "verdict": "", "cluster_id": "1", "has_quorum": false, "voters": 2, "healthy_voters": 0, "failures_tolerated": 0,
        "findings": [{"severity": "critical", "code": "no_quorum", "sentence": "", "evidence": [], "advice": ""}],
        "members": [{"name": "m1", "role": "leader", "state": "unreachable", "client_urls": [hanging], "alarms": []}],
    });
    report["cluster"] = report.clone();
    let due = Instant::now() + delay;
    let respond = get(move || async move {
        sleep_until(due).await;
        report.to_string()
    });
    let routes = Router::new().route("/debug/cluster", respond.clone()).route("/debug/pipeline", respond);
    (hanging, serve(routes.route("/metrics", get("etcd_server_has_leader 0\n"))).await)
}

fn flags<T: Args>(args: &[&str]) -> T {
    T::from_arg_matches(&T::augment_args(Command::new("revgate").no_binary_name(true)).get_matches_from(args)).unwrap()
}

/// Advances the clock by `limit`, and then stops it. A command that needs more time therefore never ends.
async fn within(limit: Duration, command: impl Future<Output = ExitCode>) -> ExitCode {
    // While a blocking task runs, Tokio does not advance a paused clock.
    let (_running, ended) = mpsc::channel::<()>();
    let hang = tokio::task::spawn_blocking(move || ended.recv_timeout(HANG_TIME));
    let clock = async {
        for _ in 0..limit.as_millis() {
            advance(Duration::from_millis(1)).await;
        }
        hang.await
    };
    tokio::select! {
        biased;
        code = command => code,
        _ = clock => panic!("the command needs more than {limit:?}"),
    }
}

#[tokio::test(start_paused = true)]
async fn doctor_does_not_wait_for_a_probe_that_needs_a_quorum() {
    let (_, asked) = members(REPORT_TIME_MAX).await;
    let flags = flags(&["--endpoint", &asked]);
    assert_eq!(within(ANSWER_TIME_MAX, Box::pin(doctor::run(&flags))).await, ExitCode::from(1));
}

#[tokio::test(start_paused = true)]
async fn doctor_does_not_wait_for_a_member_that_the_others_cannot_reach() {
    let (hanging, asked) = members(REPORT_TIME_MAX).await;
    let flags = flags(&["--endpoints", &format!("{hanging},{asked}")]);
    assert_eq!(within(ANSWER_TIME_MAX, Box::pin(doctor::run(&flags))).await, ExitCode::from(2));
}

#[tokio::test(start_paused = true)]
async fn status_asks_the_last_of_five_members_in_time() {
    let (hanging, asked) = members(Duration::ZERO).await;
    let flags = flags(&["--endpoint", &(format!("{hanging},").repeat(4) + &asked)]);
    assert_eq!(within(ANSWER_TIME_MAX - REPORT_TIME_MAX, Box::pin(status::run(&flags))).await, ExitCode::from(1));
}

#[tokio::test(start_paused = true)]
async fn status_does_not_wait_for_a_login_without_a_leader() {
    let (_, asked) = members(Duration::ZERO).await;
    let flags = flags(&["--endpoint", &asked, "--user", "root:secret"]);
    assert_eq!(within(ANSWER_TIME_MAX, Box::pin(status::run(&flags))).await, ExitCode::from(2));
}

//! Tests of `revgate status` and `revgate doctor` with clusters. `cli::diagnostics::tests` checks their time limit.

use rustix::process::Signal;
use serde_json::{Value, json};

use super::harness::{Cluster, WAIT_MAX};
use crate::{files::revgate, support::wait_until};

fn endpoints(cluster: &Cluster, members: &[usize]) -> String {
    members.iter().map(|member| format!("http://{}", cluster.addresses[*member])).collect::<Vec<_>>().join(",")
}

/// Returns the exit code and all output of a command.
fn run(args: &[&str]) -> (i32, String) {
    let (code, out, error) = revgate(args);
    (code, out + &error)
}

fn wait_for_status(cluster: &Cluster, member: usize, is_expected: impl Fn(&Value) -> bool) -> Value {
    wait_until("the expected status", WAIT_MAX, || {
        let (code, out, _) = revgate(&["status", "--json", "--endpoint", &endpoints(cluster, &[member])]);
        let status: Value = serde_json::from_str(&out).ok()?;
        assert_eq!(code, i32::from(status["findings"] != json!([])), "{status}");
        is_expected(&status).then_some(status)
    })
}

#[test]
fn a_follower_names_a_dead_member_and_answers_without_a_quorum() {
    let mut cluster = Cluster::start(3, &[]);
    let leader = cluster.leader();
    let (asked, dead) = ((leader + 1) % 3, (leader + 2) % 3);
    let status = wait_for_status(&cluster, asked, |status| status["failures_tolerated"] == 1);
    for (number, member) in status["members"].as_array().unwrap().iter().enumerate() {
        assert_eq!(
            (&member["name"], &member["version"]),
            (&json!(format!("m{number}")), &json!(concat!(env!("CARGO_PKG_VERSION"), "+", env!("BUILD_ID"))))
        );
        assert_eq!(member["round_trip_seconds"].is_number(), number != asked, "{member}");
        assert!(member["size_bytes"].as_u64() > Some(0) && member["certificate_days"].is_null(), "{member}");
    }

    let metrics = cluster.client(asked).get("/metrics").unwrap().text();
    assert!(metrics.contains("\nrevgate_scrub_interval_seconds 86400\n"));

    cluster.kill(dead);
    let endpoint = endpoints(&cluster, &[asked]);
    let (code, said) = run(&["doctor", "--endpoint", &endpoint]);
    assert!(code == 1 && said.contains(&format!("Member m{dead} does not respond")), "{code} {said}");

    cluster.members[&leader].send(Signal::STOP);
    wait_for_status(&cluster, asked, |status| status["has_quorum"] == false);
    let all = endpoints(&cluster, &[leader, dead, asked]);
    for (args, expected) in [
        (["doctor", "--endpoint", &endpoint], 1),
        (["doctor", "--endpoints", &all], 2),
        (["status", "--endpoint", &all], 1),
    ] {
        let (code, said) = run(&args);
        assert!(code == expected && said.contains("There is no quorum without"), "{args:?}: {code} {said}");
    }
    wait_until("the loss of the leader", WAIT_MAX, || {
        cluster.client(asked).get("/metrics").unwrap().text().find("\netcd_server_has_leader 0\n")
    });
    let (code, said) = run(&["status", "--endpoint", &endpoint, "--user", "root:secret"]);
    assert!(code == 2 && said.contains("a login needs a quorum"), "{code} {said}");
}

#[test]
fn a_new_leader_reports_no_lag_for_a_member_that_it_has_never_reached() {
    let mut cluster = Cluster::start(3, &[]);
    let dead = cluster.leader();
    cluster.kill(dead);
    let leader = cluster.leader();
    let read = |path| cluster.client(leader).get(path).unwrap().text();
    let lags = wait_until("the lag of the other follower", WAIT_MAX, || {
        let metrics = read("/metrics");
        let lags = metrics.lines().filter(|line| line.starts_with("revgate_follower_lag_entries{"));
        Some(Vec::from_iter(lags.map(str::to_owned))).filter(|lags| lags.iter().any(|line| line.ends_with(" 0")))
    });
    assert_eq!(lags.len(), 1, "{lags:?}");

    let report: Value = serde_json::from_str(&read("/debug/pipeline")).unwrap();
    for follower in report["followers"].as_array().unwrap() {
        assert_eq!(follower["matched_index"].is_null(), !lags[0].contains(&hex(&follower["id"])), "{follower}");
    }
    assert_eq!(report["cluster"]["members"][dead]["lag_entries"], Value::Null);
    let text = read("/debug/pipeline?format=text");
    assert!(text.contains("has an unknown lag, unreachable"), "{text}");
}

fn hex(id: &Value) -> String {
    format!("{:x}", id.as_str().unwrap().parse::<u64>().unwrap())
}

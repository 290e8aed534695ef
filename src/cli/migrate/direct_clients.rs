//! Finds clients that still use etcd directly, by comparing etcd's metrics with revgate's for a moment.
//!
//! Metrics name no clients, and do not reveal one that only reads or that writes rarely. Requests for metrics carry no
//! token.

use std::time::Duration;

use futures_util::future::join_all;
use tokio::time::{sleep, timeout};

use crate::{
    api::ClusterJson,
    cli::client::{Client, ClientError, ClientFlags, refusal},
};

/// Time between the two samples.
const OBSERVATION: Duration = Duration::from_secs(2);
/// Time for a response of etcd to reach revgate, which then counts it.
const RESPONSE_DELAY_MAX: Duration = Duration::from_millis(100);
/// Longest time to wait for the metrics of one member.
const METRICS_WAIT_MAX: Duration = Duration::from_secs(3);
/// Methods of etcd that a freeze refuses.
const WRITE_METHODS: [&str; 5] = ["Put", "DeleteRange", "Txn", "LeaseGrant", "LeaseRevoke"];
/// Number of watch streams that revgate keeps open.
const OWN_WATCH_STREAMS: u64 = 1;

/// Figures of one member of etcd.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Sample {
    writes: u64,
    watch_streams: u64,
    peers: u64,
}

impl Sample {
    fn of(metrics: &str) -> Result<Sample, String> {
        // revgate also counts a write only after its success.
        let writes_of =
            |method| sum(metrics, "grpc_server_handled_total", &format!("grpc_code=\"OK\",grpc_method=\"{method}\""));
        let watch_streams = sum(metrics, "etcd_debugging_mvcc_watch_stream_total", "");
        Ok(Sample {
            writes: WRITE_METHODS.into_iter().filter_map(writes_of).sum(),
            watch_streams: watch_streams.ok_or("they lack the number of watch streams")?,
            peers: sum(metrics, "etcd_network_active_peers", "").unwrap_or(0),
        })
    }
}

/// Returns warnings about direct clients of the etcd at `endpoints`, and about what could not be checked.
pub(super) async fn warnings(member: &Client, flags: &ClientFlags, endpoints: &[String]) -> Vec<String> {
    let sample = async |url: &String| Sample::of(&metrics_at(flags, url).await?);
    let others = other_members(member).await;
    // revgate's samples enclose those of etcd, so that a forwarded write does not count as a direct one.
    let forwarded_before = forwarded(member, flags, &others).await;
    let before = join_all(endpoints.iter().map(sample)).await;
    if before.iter().any(Result::is_ok) {
        sleep(OBSERVATION).await;
    }
    let pairs = join_all(endpoints.iter().zip(before).map(async |(url, before)| Ok((before?, sample(url).await?))));
    let pairs: Vec<Result<_, String>> = pairs.await;
    sleep(RESPONSE_DELAY_MAX).await;
    let forwarded = match forwarded_before {
        Ok(before) => forwarded(member, flags, &others).await.map(|after| after.saturating_sub(before)),
        failed => failed,
    };
    let unread = endpoints.iter().zip(&pairs).filter_map(|(url, pair)| {
        let error = pair.as_ref().err()?;
        Some(format!("cannot tell if clients still use {url} directly, because its metrics cannot be read: {error}"))
    });
    unread.chain(compare(&Vec::from_iter(pairs.iter().flatten().copied()), endpoints.len(), forwarded)).collect()
}

/// Returns the warnings for two samples of each readable member of etcd.
fn compare(pairs: &[(Sample, Sample)], endpoints: usize, forwarded: Result<u64, String>) -> Vec<String> {
    let mut warnings = Vec::new();
    let writes: u64 = pairs.iter().map(|(before, after)| after.writes.saturating_sub(before.writes)).sum();
    match forwarded {
        Ok(forwarded) if writes > forwarded => warnings.push(format!(
            "clients still write to etcd directly, and will fail: in {OBSERVATION:?}, etcd got {writes} writes and \
             transactions, and revgate forwarded {forwarded}"
        )),
        Err(error) if writes > 0 => warnings.push(format!(
            "cannot tell if clients still write to etcd directly, because revgate's metrics cannot be read: {error}"
        )),
        _ => {}
    }
    // The lower number leaves out streams that exist only for a moment.
    let streams: u64 = pairs.iter().map(|(before, after)| before.watch_streams.min(after.watch_streams)).sum();
    if streams > OWN_WATCH_STREAMS {
        warnings.push(format!(
            "clients still watch etcd directly, and will get no more events: etcd has {streams} watch streams, and \
             revgate uses {OWN_WATCH_STREAMS}"
        ));
    }
    let members = pairs.iter().map(|(_, after)| after.peers + 1).max().unwrap_or(0);
    if members > endpoints as u64 {
        warnings.push(format!(
            "etcd has {members} members, but --follow names {endpoints}: clients of the others cannot be seen"
        ));
    }
    warnings
}

/// Returns a client URL of each other member of revgate that responds.
async fn other_members(member: &Client) -> Result<Vec<String>, String> {
    let cluster: ClusterJson = member.get_json("/debug/cluster").await.map_err(|error| error.to_string())?;
    let others = cluster.members.iter().filter(|other| Some(&other.name) != cluster.seen_from.as_ref());
    Ok(others.filter(|other| other.is_reachable).filter_map(|other| other.client_urls.first().cloned()).collect())
}

/// Returns the number of requests that all members of revgate have forwarded.
async fn forwarded(member: &Client, flags: &ClientFlags, others: &Result<Vec<String>, String>) -> Result<u64, String> {
    let others = join_all(others.as_ref()?.iter().map(|url| metrics_at(flags, url)));
    let (own, others) = tokio::join!(metrics(member), others);
    let count = |metrics: Result<String, String>| Ok(sum(&metrics?, "revgate_follow_forwarded_total", "").unwrap_or(0));
    others.into_iter().chain([own]).map(count).sum()
}

async fn metrics_at(flags: &ClientFlags, url: &str) -> Result<String, String> {
    let mut flags = flags.clone();
    flags.endpoint = Some(url.to_owned());
    metrics(&Client::logged_out(&flags).map_err(|error| error.to_string())?).await
}

async fn metrics(client: &Client) -> Result<String, String> {
    let response = timeout(METRICS_WAIT_MAX, client.get("/metrics")).await;
    match response.unwrap_or_else(|_| Err(client.timed_out(METRICS_WAIT_MAX))) {
        Ok((status, body)) if status.is_success() => Ok(String::from_utf8_lossy(&body).into_owned()),
        Ok((status, body)) => Err(refusal(status, &body).to_string()),
        // The usual text advises --endpoint, which does not select this address.
        Err(ClientError::Unreachable { authority, source }) => Err(format!("{authority}: {source}")),
        Err(error) => Err(error.to_string()),
    }
}

/// Adds up the series of a metric whose labels contain `label`. Returns `None` if there is no such series.
fn sum(metrics: &str, name: &str, label: &str) -> Option<u64> {
    let series = metrics.lines().filter_map(|line| line.strip_prefix(name));
    let series = series.filter(|rest| rest.starts_with([' ', '{']) && rest.contains(label));
    // Go writes large counters with an exponent.
    let values = series.filter_map(|rest| rest.rsplit(' ').next()?.parse::<f64>().ok());
    values.reduce(|sum, value| sum + value).map(|sum| sum as u64)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn reads_the_metrics_of_etcd() {
        let metrics = "# TYPE grpc_server_handled_total counter\n\
            grpc_server_handled_total{grpc_code=\"NotFound\",grpc_method=\"Put\"} 7\n\
            grpc_server_handled_total{grpc_code=\"OK\",grpc_method=\"Put\",grpc_service=\"etcdserverpb.KV\"} \
            1.000001e+06\n\
            grpc_server_handled_total{grpc_code=\"OK\",grpc_method=\"Range\",grpc_service=\"etcdserverpb.KV\"} 50\n\
            grpc_server_handled_total{grpc_code=\"OK\",grpc_method=\"Txn\",grpc_service=\"etcdserverpb.KV\"} 2\n\
            etcd_debugging_mvcc_watch_stream_total 3\netcd_debugging_mvcc_watch_stream_total_x 9\n\
            etcd_network_active_peers{Local=\"a\",Remote=\"b\"} 1\n";
        assert_eq!(Sample::of(metrics), Ok(Sample { writes: 1_000_003, watch_streams: 3, peers: 1 }));
        assert!(Sample::of("<html>").is_err());
    }

    #[test]
    fn warns_only_about_load_that_revgate_does_not_explain() {
        let sample = |writes, watch_streams| Sample { writes, watch_streams, peers: 1 };
        let own = [(sample(10, 1), sample(14, 2)), (sample(0, 0), sample(1, 0))];
        assert_eq!(compare(&own, 2, Ok(5)), [""; 0]);
        for (warnings, expected) in [
            (compare(&own, 2, Ok(4)), "etcd got 5 writes and transactions, and revgate forwarded 4"),
            (compare(&own, 2, Err("x".into())), "revgate's metrics cannot be read: x"),
            (compare(&[own[0], (sample(0, 1), sample(0, 1))], 2, Ok(4)), "etcd has 2 watch streams"),
            (compare(&own[..1], 1, Ok(4)), "etcd has 2 members, but --follow names 1"),
        ] {
            assert!(matches!(&warnings[..], [only] if only.contains(expected)), "{warnings:?}");
        }
    }
}

//! `revgate status`: shows all members of the cluster, as one of them sees them.

use std::{process::ExitCode, time::Duration};

use clap::Args;
use futures_util::future::select_ok;
use serde_json::Value;

use super::doctor::{EXIT_UNREACHABLE, checks_text, connect, findings_text, is_healthy, read_report};
use crate::{
    api::{ClusterDiagnosis, ClusterJson, MemberJson},
    base::input::{format_age, format_bytes, format_duration},
    cli::{
        client::{ClientError, ClientFlags},
        output::{self, EXIT_FAILED, terminal::field},
    },
};

/// Head start of each endpoint over the next one in the list.
const NEXT_ENDPOINT_DELAY: Duration = Duration::from_millis(150);

const COLUMN_HEADINGS: [&str; 11] =
    ["NAME", "ROLE", "STATE", "LAG", "ROUND TRIP", "VERSION", "SIZE", "ALARMS", "SCRUBBED", "AGREED", "CERTIFICATES"];

/// Flags of `revgate status`.
#[derive(Args, Clone, Debug)]
pub(in crate::cli) struct StatusFlags<const LAZY: bool = true> {
    /// Print one JSON object with the findings and all members.
    #[arg(long)]
    json: bool,

    #[command(flatten)]
    client: ClientFlags,
}

pub(in crate::cli) async fn run(flags: &StatusFlags) -> ExitCode {
    let (json, cluster) = match read_from_any(&flags.client).await {
        Ok(status) => status,
        Err(error) => return output::failed(format!("{error}{}", advice(&error)), EXIT_UNREACHABLE),
    };
    if flags.json {
        output::print_json(&json);
    } else {
        output::print(&flags.client.adviser().complete(&to_text(&cluster)));
    }
    if is_healthy(&cluster.findings) { ExitCode::SUCCESS } else { ExitCode::from(EXIT_FAILED) }
}

/// Returns the first status that an endpoint sends, so that a hanging member delays nothing.
async fn read_from_any(flags: &ClientFlags) -> Result<(Value, ClusterDiagnosis), ClientError> {
    let flags = flags.with_password()?;
    let attempts = flags.endpoints().into_iter().zip(0..).map(|(endpoint, position)| {
        let mut flags = flags.clone();
        flags.endpoint = Some(endpoint);
        Box::pin(async move {
            tokio::time::sleep(NEXT_ENDPOINT_DELAY * position).await;
            read_report(&connect(&flags).await?, "/debug/cluster").await
        })
    });
    Ok(select_ok(attempts).await?.0)
}

fn advice(error: &ClientError) -> &'static str {
    match error {
        ClientError::Refused { status: 404, .. } => {
            ". The member is not revgate, or is older than this command: ask another member, or use `revgate doctor`"
        }
        ClientError::Refused { status: 400 | 401 | 403, .. } => ". Use --user with a user that has the role root",
        ClientError::Refused { .. } => ". A URL of --listen-metrics-urls needs no login: use it without --user",
        _ => "",
    }
}

fn to_text(ClusterDiagnosis { verdict, findings, cluster }: &ClusterDiagnosis) -> String {
    let ClusterJson { cluster_id, voters, healthy_voters, .. } = cluster;
    let leader = cluster.leader.as_ref().map_or_else(|| "no leader".into(), |name| format!("leader {name}"));
    let survives = match cluster.failures_tolerated {
        _ if !cluster.has_quorum => "There is no quorum.".into(),
        0 => "The cluster survives no further failure.".into(),
        1 => "The cluster survives 1 more failure.".into(),
        failures => format!("The cluster survives {failures} more failures."),
    };
    let seen_from = cluster.seen_from.as_deref().unwrap_or("an unknown member");
    let summary = format!(
        "Cluster {cluster_id}, seen from {seen_from}: {leader}, {healthy_voters} of {voters} voters healthy. {survives}"
    );
    let is_alone = cluster.members.len() == 1;
    let table = output::table(COLUMN_HEADINGS, cluster.members.iter().map(|member| row(member, is_alone)));
    let following = cluster.following.as_ref().map(|summary| field(summary) + "\n").unwrap_or_default();
    format!(
        "{}\n{following}\n{table}\n{}\n{}",
        field(&summary),
        field(verdict),
        findings_text(findings) + &checks_text(cluster)
    )
}

fn row(member: &MemberJson, is_alone: bool) -> [String; 11] {
    let or_dash = |text: Option<String>| text.unwrap_or_else(|| "-".into());
    // Without the figures of the member, a missing value is unknown.
    let or_if_reported =
        |text: Option<String>, absent: &str| or_dash(text.or(member.size_bytes.map(|_| absent.into())));
    let ago = |secs: Option<u64>| secs.map(|secs| format!("{} ago", format_age(secs)));
    let days = member.certificate_days.map(|days| match days {
        _ if days < 0 => "expired".into(),
        1 => "1 day".into(),
        _ => format!("{days} days"),
    });
    let round_trip = member.round_trip_seconds.and_then(|secs| Duration::try_from_secs_f64(secs).ok());
    [
        member.name.clone(),
        member.role.clone(),
        member.state.replace('_', " "),
        or_dash(member.lag_entries.map(|entries| entries.to_string())),
        or_dash(round_trip.map(format_duration)),
        or_dash(member.version.clone()),
        or_dash(member.size_bytes.map(format_bytes)),
        if member.alarms.is_empty() { "none".into() } else { member.alarms.join(",") },
        or_if_reported(ago(member.scrub_age_seconds), "not yet"),
        or_if_reported(ago(member.agreement_age_seconds), if is_alone { "-" } else { "not yet" }),
        or_if_reported(days, "no TLS"),
    ]
}

//! `revgate doctor`: reports problems of running members.
//!
//! Each member diagnoses the whole cluster. This command only adds findings if a member cannot be reached or is not ready.

use std::{future::pending, process::ExitCode, time::Duration};

use clap::Args;
use futures_util::future::join_all;
use hyper::StatusCode;
use serde::{Deserialize, de::DeserializeOwned};
use serde_json::{Value, json};
use tokio::{
    sync::{SetOnce, watch},
    time::{Instant, sleep, sleep_until},
};

use crate::{
    api::{ClusterJson, MemoryJson},
    cli::{
        client::{Client, ClientError, ClientFlags, refusal},
        output::{self, EXIT_FAILED, terminal::field},
    },
    service::{ClusterCheck, ClusterFinding},
};

/// Exit code if a member could not be reached.
pub(in crate::cli) const EXIT_UNREACHABLE: u8 = 2;
/// Longest time to wait for a response that a report has already shown to be unlikely.
const EXPLAINED_WAIT_MAX: Duration = Duration::from_millis(1_400);
/// Start of the line that stands for readiness checks that have not ended.
const LATE_CHECKS: &str = "[-]/readyz did not respond within";
/// Interval at which a member is asked for its leader while a login is pending.
const LEADER_CHECK_INTERVAL: Duration = Duration::from_millis(400);

/// Flags of `revgate doctor`.
#[derive(Args, Clone, Debug)]
// In this command, --endpoints is a separate option that can be repeated.
#[command(mut_arg("endpoint", |endpoint| endpoint.visible_alias(None)))]
pub(in crate::cli) struct DoctorFlags<const LAZY: bool = true> {
    #[command(flatten)]
    client: ClientFlags,

    /// URLs of several members, separated by commas, instead of --endpoint.
    #[arg(long, env = "REVGATE_ENDPOINTS", value_name = "URLS", value_delimiter = ',')]
    endpoints: Vec<String>,

    /// Print JSON with the findings and the complete report of each member.
    #[arg(long)]
    json: bool,
}

/// A problem, as reported by the member.
type Finding = ClusterFinding<String>;

/// The part of a member's report that this command prints as text.
#[derive(Deserialize)]
struct Summary {
    verdict: String,
    findings: Vec<Finding>,
}

/// Result for one member.
#[derive(Debug)]
struct Diagnosis {
    endpoint: String,
    verdict: String,
    findings: Vec<Finding>,
    /// Complete report of the member; `None` if the member could not be reached.
    report: Option<Value>,
}

pub(in crate::cli) async fn run(flags: &DoctorFlags) -> ExitCode {
    let endpoints = if flags.endpoints.is_empty() { flags.client.endpoints() } else { flags.endpoints.clone() };
    let diagnoses = match flags.client.with_password() {
        Ok(client) => diagnose_all(&client, &endpoints).await,
        Err(error) => endpoints.iter().map(|endpoint| unreachable(endpoint, &error)).collect(),
    };
    if flags.json {
        output::print_json(&json!({ "members": diagnoses.iter().map(to_json).collect::<Vec<_>>() }));
    } else {
        for diagnosis in &diagnoses {
            let mut client = flags.client.clone();
            if client.endpoints() != [diagnosis.endpoint.as_str()] {
                client.endpoint = Some(diagnosis.endpoint.clone());
            }
            output::print(&client.adviser().complete(&to_text(diagnosis)));
        }
    }
    ExitCode::from(exit_code(&diagnoses))
}

/// Returns true if no finding concerns the cluster. A quota that refuses a tenant does its job.
pub(super) fn is_healthy(findings: &[Finding]) -> bool {
    findings.iter().all(|finding| finding.code == "quota_exceeded")
}

/// Returns the exit code, which is that of the worst member.
fn exit_code(diagnoses: &[Diagnosis]) -> u8 {
    let of_one = |diagnosis: &Diagnosis| match (&diagnosis.report, &diagnosis.findings[..]) {
        (None, _) => EXIT_UNREACHABLE,
        (Some(_), findings) if is_healthy(findings) => 0,
        (Some(_), _) => EXIT_FAILED,
    };
    diagnoses.iter().map(of_one).max().unwrap_or(0)
}

/// Asks all members at once. Does not wait long for a member that another one cannot reach either.
async fn diagnose_all(flags: &ClientFlags, endpoints: &[String]) -> Vec<Diagnosis> {
    let (silent_urls, deadline) = (watch::Sender::new(Vec::new()), Instant::now() + EXPLAINED_WAIT_MAX);
    let diagnose = async |endpoint: &String| {
        let mut flags = flags.clone();
        flags.endpoint = Some(endpoint.clone());
        let is_silent = async {
            sleep_until(deadline).await;
            let urls = flags.endpoints();
            drop(silent_urls.subscribe().wait_for(|silent| urls.iter().all(|url| silent.contains(url))).await);
        };
        let diagnosis = tokio::select! {
            biased;
            diagnosis = diagnose(&flags, endpoint) => diagnosis,
            () = is_silent => {
                Err(ClientError::Unreachable { authority: endpoint.clone(), source: std::io::ErrorKind::TimedOut.into() })
            }
        };
        let diagnosis = diagnosis.unwrap_or_else(|error| unreachable(endpoint, &error));
        silent_urls.send_modify(|urls| urls.extend(diagnosis.report.iter().flat_map(unreachable_urls)));
        diagnosis
    };
    join_all(endpoints.iter().map(diagnose)).await
}

/// Returns the client URLs of the members that a report shows as unreachable.
fn unreachable_urls(report: &Value) -> impl Iterator<Item = String> {
    let members = ClusterJson::deserialize(&report["cluster"]).into_iter().flat_map(|cluster| cluster.members);
    members.filter(|member| !member.is_reachable).flat_map(|member| member.client_urls)
}

/// Creates a client and logs in. Fails early if the member has no leader, because a login needs a quorum.
pub(in crate::cli) async fn connect(flags: &ClientFlags) -> Result<Client, ClientError> {
    let client = Client::logged_out(flags)?;
    let has_no_leader = async {
        // The first pause outlasts an ordinary login, and most elections.
        sleep(2 * LEADER_CHECK_INTERVAL).await;
        loop {
            sleep(LEADER_CHECK_INTERVAL).await;
            let Ok((_, metrics)) = client.get("/metrics").await else { return pending().await };
            if metrics.split(|byte| *byte == b'\n').any(|line| line == b"etcd_server_has_leader 0") {
                return;
            }
        }
    };
    tokio::select! {
        biased;
        result = client.authenticate() => result?,
        () = has_no_leader => {
            let message = "the member has no leader, and a login needs a quorum".into();
            return Err(ClientError::Refused { status: StatusCode::SERVICE_UNAVAILABLE.as_u16(), message });
        }
    }
    Ok(client)
}

/// Returns a whole report, with fields of later releases, and the part that this release uses.
pub(super) async fn read_report<T: DeserializeOwned>(client: &Client, path: &str) -> Result<(Value, T), ClientError> {
    let (status, body) = client.get(path).await?;
    if status != StatusCode::OK {
        return Err(refusal(status, &body));
    }
    let report: Value = serde_json::from_slice(&body)?;
    let known = T::deserialize(&report)?;
    Ok((report, known))
}

/// Returns the failed readiness checks. After a critical finding, stops waiting for them: without a quorum, they last
/// until the request timeout.
async fn read_failed_checks(client: &Client, is_critical: &SetOnce<()>) -> Result<Option<String>, ClientError> {
    let explained = async { tokio::join!(sleep(EXPLAINED_WAIT_MAX), is_critical.wait()) };
    tokio::select! {
        biased;
        response = client.get("/readyz?verbose") => {
            let (status, checks) = response?;
            Ok((status != StatusCode::OK).then(|| String::from_utf8_lossy(&checks).into_owned()))
        }
        _ = explained => Ok(Some(format!("{LATE_CHECKS} {EXPLAINED_WAIT_MAX:?}"))),
    }
}

async fn diagnose(flags: &ClientFlags, endpoint: &str) -> Result<Diagnosis, ClientError> {
    let (client, is_critical) = (connect(flags).await?, SetOnce::new());
    let report = async {
        let (report, summary) = read_report::<Summary>(&client, "/debug/pipeline").await?;
        if summary.findings.iter().any(|finding| finding.severity == "critical") {
            // Nothing else sets the signal.
            let _ = is_critical.set(());
        }
        Ok::<_, ClientError>((report, summary))
    };
    let (failed_checks, (report, summary)) =
        tokio::try_join!(biased; read_failed_checks(&client, &is_critical), report)?;
    let Summary { mut verdict, mut findings } = summary;
    if let Some(checks) = failed_checks {
        let not_ready = not_ready(&checks);
        // If only the disk space check fails, the member has already reported it. Load balancers may be configured to
        // ignore this check, so it does not count as "not ready".
        let only_disk_full = not_ready.evidence.iter().all(|check| check.starts_with("[-]disk_space"))
            && findings.iter().any(|finding| finding.code == "disk_full");
        if !only_disk_full {
            if findings.is_empty() {
                verdict.clone_from(&not_ready.sentence);
            }
            findings.push(not_ready);
        }
    }
    Ok(Diagnosis { endpoint: endpoint.to_owned(), verdict, findings, report: Some(report) })
}

fn critical(code: &str, sentence: &str, evidence: Vec<String>, advice: &str) -> Finding {
    let [severity, code, sentence, advice] = ["critical", code, sentence, advice].map(str::to_owned);
    Finding { severity, code, member: None, sentence, evidence, advice }
}

fn not_ready(checks: &str) -> Finding {
    let sentence = if checks.starts_with(LATE_CHECKS) {
        "The readiness check has not ended in time, so load balancers may send the member no requests."
    } else {
        "The member is not ready, so load balancers send it no requests."
    };
    critical(
        "not_ready",
        sentence,
        checks.lines().filter(|line| line.starts_with("[-]")).map(str::to_owned).collect(),
        "Look at the failed check of /readyz, which contains the reason.",
    )
}

fn unreachable(endpoint: &str, error: &ClientError) -> Diagnosis {
    let (code, sentence, advice) = match error {
        ClientError::Refused { status: 404, .. } => (
            "no_report",
            "The member has no diagnosis endpoint.",
            "Check that the member is revgate, at least as new as this command, and that --endpoint is a client URL.",
        ),
        ClientError::Refused { status: 400 | 401 | 403, .. } => (
            "refused",
            "The member refuses to send its diagnosis to this user.",
            "If authentication is enabled, use --user with a user that has the role root.",
        ),
        ClientError::Refused { .. } => (
            "no_answer",
            "The member responds with an error. Writes may be stuck, including logins.",
            "Use a URL of --listen-metrics-urls without --user: it needs no login. With --follow, run \
             `revgate migrate status`. Otherwise, read the latest logs.",
        ),
        ClientError::Flags(_) => (
            "wrong_address",
            "The command-line options for the connection are invalid.",
            "Check the address, the certificates and the user.",
        ),
        _ => (
            "unreachable",
            "The member cannot be reached.",
            "Check that the process is running, and check the address and the certificates. Read its latest logs.",
        ),
    };
    let finding = critical(code, sentence, vec![error.to_string()], advice);
    Diagnosis { endpoint: endpoint.to_owned(), verdict: sentence.into(), findings: vec![finding], report: None }
}

fn to_text(diagnosis: &Diagnosis) -> String {
    let following = diagnosis.report.as_ref().and_then(|report| report["cluster"]["following"].as_str());
    let following = following.map(|summary| format!("  {}\n", field(summary))).unwrap_or_default();
    let cluster = diagnosis.report.as_ref().and_then(|report| ClusterJson::deserialize(&report["cluster"]).ok());
    let details = findings_text(&diagnosis.findings) + &cluster.as_ref().map(checks_text).unwrap_or_default();
    let memory = diagnosis.report.as_ref().and_then(|report| MemoryJson::deserialize(&report["memory"]).ok());
    let memory = memory.map(|memory| format!("  Memory: {}.\n", field(&memory.to_string()))).unwrap_or_default();
    format!("{}: {}\n{following}{details}{memory}", diagnosis.endpoint, field(&diagnosis.verdict))
}

/// Lists the checks, the modes and the way back.
pub(super) fn checks_text(cluster: &ClusterJson) -> String {
    let Some(upgrade) = &cluster.upgrade else { return String::new() };
    let mut text = "\n".to_owned();
    for ClusterCheck { name, outcome, detail } in &cluster.checks {
        text += &format!("  {:<11}  {:<12}  {}\n", field(outcome).replace('_', " "), field(name), field(detail));
    }
    let modes = cluster.members.iter().filter_map(|member| Some(format!("{} {}", member.name, member.mode.as_ref()?)));
    text + &format!("\n  Modes: {}.\n  {}\n", field(&Vec::from_iter(modes).join(", ")), field(&upgrade.sentence))
}

pub(in crate::cli) fn findings_text(findings: &[Finding]) -> String {
    let mut text = String::new();
    for finding in findings {
        text += &format!("\n  {}: {}\n", field(&finding.severity), field(&finding.sentence));
        finding.evidence.iter().for_each(|line| text += &format!("      {}\n", field(line)));
        text += &format!("      What to do: {}\n", field(&finding.advice));
    }
    text
}

fn to_json(diagnosis: &Diagnosis) -> Value {
    json!({
        "endpoint": diagnosis.endpoint,
        "is_reachable": diagnosis.report.is_some(),
        "verdict": diagnosis.verdict,
        "findings": diagnosis.findings,
        "report": diagnosis.report,
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn member(findings: Vec<Finding>) -> Diagnosis {
        Diagnosis { endpoint: "http://a:1".into(), verdict: "v.".into(), findings, report: Some(json!({})) }
    }

    #[test]
    fn the_exit_code_is_that_of_the_worst_member() {
        let down = || unreachable("http://b:1", &ClientError::InvalidResponse("x".into()));
        assert_eq!(exit_code(&[]), 0);
        assert_eq!(exit_code(&[member(vec![critical("quota_exceeded", "", vec![], "")])]), 0);
        assert_eq!(exit_code(&[member(vec![])]), 0);
        assert_eq!(exit_code(&[member(vec![not_ready("")]), member(vec![])]), 1);
        assert_eq!(exit_code(&[member(vec![not_ready("")]), down(), member(vec![])]), 2);
    }

    #[test]
    fn findings_distinguish_why_a_member_is_unreachable() {
        let code = |error| unreachable("http://a:1", &error).findings[0].code.clone();
        let refused = |status| ClientError::Refused { status, message: "m".into() };
        assert_eq!(code(refused(404)), "no_report");
        assert_eq!(code(refused(403)), "refused");
        assert_eq!((code(refused(503)), code(refused(504))), ("no_answer".into(), "no_answer".into()));
        assert_eq!(code(ClientError::Flags("x".into())), "wrong_address");
        assert_eq!(
            code(ClientError::Unreachable {
                authority: "a:1".into(),
                source: std::io::ErrorKind::ConnectionRefused.into()
            }),
            "unreachable"
        );
    }

    #[test]
    fn a_readiness_check_that_has_not_ended_has_not_failed() {
        assert!(not_ready(&format!("{LATE_CHECKS} 1s")).sentence.starts_with("The readiness check has not ended"));
    }

    #[test]
    fn the_text_contains_evidence_and_advice() {
        let checks = "[+]serializable_read ok\n[-]disk_space failed: db: no space left\n\n";
        let text = to_text(&member(vec![not_ready(checks)]));
        let expected = "http://a:1: v.\n\n  critical: The member is not ready, so load balancers send it no \
                        requests.\n      [-]disk_space failed: db: no space left\n      What to do: Look at the failed check \
                        of /readyz, which contains the reason.\n";
        assert_eq!(text, expected);
        assert_eq!(to_text(&member(vec![])), "http://a:1: v.\n");
    }
}

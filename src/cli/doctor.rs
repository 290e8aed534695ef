//! `revgate doctor`: reports problems of running members.
//!
//! Each member diagnoses itself. This command only adds findings if a member cannot be reached or is not ready.

use std::process::ExitCode;

use clap::Args;
use hyper::StatusCode;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

use super::{
    client::{Client, ClientError, ClientFlags, refusal},
    output::{self, EXIT_FAILED},
    terminal::field,
};

/// Exit code if a member could not be reached.
const EXIT_UNREACHABLE: u8 = 2;

/// Flags of `revgate doctor`.
#[derive(Args, Clone, Debug)]
// In this command, --endpoints is a separate option that can be repeated.
#[command(mut_arg("endpoint", |endpoint| endpoint.visible_alias(None)))]
pub(super) struct DoctorFlags {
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
#[derive(Clone, Debug, Deserialize, Serialize, PartialEq, Eq)]
struct Finding {
    severity: String,
    code: String,
    sentence: String,
    evidence: Vec<String>,
    advice: String,
}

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

pub(super) fn run(flags: &DoctorFlags) -> ExitCode {
    let runtime = match tokio::runtime::Builder::new_current_thread().enable_all().build() {
        Ok(runtime) => runtime,
        Err(error) => return output::failed(error, EXIT_UNREACHABLE),
    };
    let endpoints = if flags.endpoints.is_empty() { flags.client.endpoints() } else { flags.endpoints.clone() };
    let diagnose = |endpoint: String| {
        let mut client = flags.client.clone();
        client.endpoint = Some(endpoint.clone());
        runtime.block_on(diagnose(&client, &endpoint)).unwrap_or_else(|error| unreachable(&endpoint, &error))
    };
    let diagnoses: Vec<Diagnosis> = endpoints.into_iter().map(diagnose).collect();
    if flags.json {
        output::print_json(&json!({ "members": diagnoses.iter().map(to_json).collect::<Vec<_>>() }));
    } else {
        diagnoses.iter().for_each(|diagnosis| output::print(&to_text(diagnosis)));
    }
    ExitCode::from(exit_code(&diagnoses))
}

/// Returns the exit code, which is that of the worst member.
fn exit_code(diagnoses: &[Diagnosis]) -> u8 {
    let of_one = |diagnosis: &Diagnosis| match (&diagnosis.report, &diagnosis.findings[..]) {
        (None, _) => EXIT_UNREACHABLE,
        (Some(_), []) => 0,
        (Some(_), _) => EXIT_FAILED,
    };
    diagnoses.iter().map(of_one).max().unwrap_or(0)
}

async fn diagnose(flags: &ClientFlags, endpoint: &str) -> Result<Diagnosis, ClientError> {
    let client = Client::new(flags).await?;
    let (ready_status, checks) = client.get("/readyz?verbose").await?;
    let (status, body) = client.get("/debug/pipeline").await?;
    if status != StatusCode::OK {
        return Err(refusal(status, &body));
    }
    let invalid = |error: serde_json::Error| ClientError::InvalidResponse(error.to_string());
    let report: Value = serde_json::from_slice(&body).map_err(invalid)?;
    let Summary { mut verdict, mut findings } = Summary::deserialize(&report).map_err(invalid)?;
    if ready_status != StatusCode::OK {
        let not_ready = not_ready(&String::from_utf8_lossy(&checks));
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
    Finding { severity, code, sentence, evidence, advice }
}

fn not_ready(checks: &str) -> Finding {
    critical(
        "not_ready",
        "The member is not ready, so load balancers send it no requests.",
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
            "Use a URL of --listen-metrics-urls without --user: it needs no login. Otherwise, read the latest logs.",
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
    let mut text = format!("{}: {}\n", diagnosis.endpoint, field(&diagnosis.verdict));
    for finding in &diagnosis.findings {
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

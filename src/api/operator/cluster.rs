//! `GET /debug/cluster`: all members as this one sees them, and the findings for the whole cluster.
//!
//! The response is JSON. It requires the role `root` if authentication is enabled. Ids are hexadecimal, as in the logs.
//! A value that is not known is `null`. `revgate status` and `revgate doctor` read the same types, also from members of
//! other releases.

use axum::{
    Json,
    response::{IntoResponse as _, Response},
};
use serde::{Deserialize, Serialize};

use crate::{
    api::operator::observer::Observer,
    base::error::ApiError,
    features::upgrade::UpgradeStatus,
    service::{ClusterCheck, ClusterFinding, ClusterView, MemberView},
};

const DAY_SECS: u64 = 86_400;

/// Responds to `GET /debug/cluster`.
pub(super) async fn cluster(observer: Observer) -> Result<Response, ApiError> {
    let (_, view) = observer.cluster().await?;
    let findings = view.findings(true);
    let diagnosis = ClusterDiagnosis {
        verdict: view.verdict(&findings),
        findings: findings.iter().map(ClusterFinding::to_json).collect(),
        cluster: ClusterJson::of(&view),
    };
    Ok(Json(diagnosis).into_response())
}

#[derive(Deserialize, Serialize)]
pub(crate) struct ClusterDiagnosis {
    pub(crate) verdict: String,
    pub(crate) findings: Vec<ClusterFinding<String>>,
    #[serde(flatten)]
    pub(crate) cluster: ClusterJson,
}

#[derive(Deserialize, Serialize)]
pub(crate) struct ClusterJson {
    pub(crate) cluster_id: String,
    pub(crate) seen_from: Option<String>,
    pub(crate) leader: Option<String>,
    pub(crate) has_quorum: bool,
    pub(crate) voters: usize,
    pub(crate) healthy_voters: usize,
    pub(crate) failures_tolerated: usize,
    /// A sentence about the state and the lag, if this member follows etcd.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) following: Option<String>,
    pub(crate) upgrade: Option<UpgradeStatus>,
    #[serde(default)]
    pub(crate) checks: Vec<ClusterCheck>,
    pub(crate) members: Vec<MemberJson>,
}

impl ClusterJson {
    pub(super) fn of(view: &ClusterView) -> ClusterJson {
        ClusterJson {
            cluster_id: format!("{:x}", view.cluster_id),
            seen_from: view.local().map(|local| local.name.clone()),
            leader: view.leader().map(|leader| leader.name.clone()),
            has_quorum: view.has_quorum(),
            voters: view.voters().count(),
            healthy_voters: view.healthy_voters(),
            failures_tolerated: view.failures_tolerated(),
            following: view.following.clone(),
            upgrade: view.upgrade.clone(),
            checks: view.checks(&view.findings(true)),
            members: view.members.iter().map(MemberJson::of).collect(),
        }
    }
}

#[derive(Deserialize, Serialize)]
pub(crate) struct MemberJson {
    #[serde(default)]
    id: String,
    pub(crate) name: String,
    pub(crate) role: String,
    pub(crate) state: String,
    pub(crate) mode: Option<String>,
    #[serde(default)]
    detail: String,
    #[serde(default)]
    pub(crate) is_reachable: bool,
    #[serde(default)]
    peer_urls: Vec<String>,
    #[serde(default)]
    pub(crate) client_urls: Vec<String>,
    pub(crate) lag_entries: Option<u64>,
    pub(crate) round_trip_seconds: Option<f64>,
    /// `None` if the member has sent no report.
    pub(crate) version: Option<String>,
    /// `None` if the member has sent no report, or has closed its files.
    pub(crate) size_bytes: Option<u64>,
    pub(crate) alarms: Vec<String>,
    pub(crate) scrub_age_seconds: Option<u64>,
    scrub_progress: Option<f64>,
    pub(crate) agreement_age_seconds: Option<u64>,
    repair_age_seconds: Option<u64>,
    damage: Option<DamageJson>,
    snapshot: Option<SnapshotJson>,
    /// Days until the first of the certificates expires.
    pub(crate) certificate_days: Option<i64>,
    certificates: Option<Vec<CertificateJson>>,
}

#[derive(Deserialize, Serialize)]
struct DamageJson {
    what: String,
    advice: String,
    keys: Vec<String>,
    keys_total: u64,
    is_quarantined: bool,
}

#[derive(Deserialize, Serialize)]
struct SnapshotJson {
    received_bytes: u64,
    total_bytes: u64,
}

#[derive(Deserialize, Serialize)]
struct CertificateJson {
    name: String,
    days: i64,
}

impl MemberJson {
    fn of(view: &MemberView) -> MemberJson {
        let (report, figures) = (view.report(), view.figures());
        let certificates = figures.map(|report| {
            Vec::from_iter(report.certificates.iter().map(|certificate| CertificateJson {
                name: certificate.name.clone(),
                days: certificate.remaining_secs.div_euclid(DAY_SECS as i64),
            }))
        });
        let damage = report.and_then(|report| report.damage.as_ref()).map(|damage| DamageJson {
            what: damage.what.clone(),
            advice: damage.advice.clone(),
            keys: damage.keys.clone(),
            keys_total: damage.keys_total,
            is_quarantined: damage.is_quarantined,
        });
        let snapshot = report.and_then(|report| report.snapshot).map(|snapshot| SnapshotJson {
            received_bytes: snapshot.received_bytes,
            total_bytes: snapshot.total_bytes,
        });
        MemberJson {
            id: format!("{:x}", view.member.id),
            name: view.name.clone(),
            role: view.role().into(),
            state: view.state().name().into(),
            mode: view.profile().map(|profile| profile.mode.clone()),
            detail: view.detail(),
            is_reachable: view.is_reachable(),
            peer_urls: view.member.peer_urls.clone(),
            client_urls: view.member.client_urls.clone(),
            lag_entries: view.lag_entries(),
            round_trip_seconds: view.round_trip().map(|time| time.as_secs_f64()),
            version: report.map(|report| report.version.clone()),
            size_bytes: figures.map(|report| report.size_bytes),
            alarms: view.alarms.iter().map(|alarm| alarm.as_str_name().into()).collect(),
            scrub_age_seconds: report.and_then(|report| report.scrub_age_secs),
            scrub_progress: figures.map(|report| report.scrub_progress),
            agreement_age_seconds: report.and_then(|report| report.agreement_age_secs),
            repair_age_seconds: report.and_then(|report| report.repair_age_secs),
            damage,
            snapshot,
            certificate_days: certificates.iter().flatten().map(|certificate| certificate.days).min(),
            certificates,
        }
    }
}

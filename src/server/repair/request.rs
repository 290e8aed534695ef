//! A member whose files are closed asks its cluster for a new id.
//!
//! It keeps its peer port open. The leader checks there that the request is not that of a copy, and `doctor` reads why
//! the member waits.

use std::{sync::Arc, time::Duration};

use futures_util::{FutureExt as _, StreamExt as _, stream::FuturesUnordered};
use tokio::time::{Instant, sleep, timeout};

use super::{plan, site::Site, stored};
use crate::{
    api::PeerServer,
    base::{
        error::ApiError,
        metrics::Metrics,
        proto::{
            peerpb::{self as pb, control_request::Request, control_response::Response},
            profile::{Profile, WAITING_MODE},
        },
    },
    cluster::consensus::read_membership_refusal,
    features::repair::{Past, describe_choices},
    server::{data_dir, error::MemberError, roster::Roster, tls},
    store::members::{Member, Members},
};

/// Interval between log messages while no repair is possible.
const REPORT_INTERVAL: Duration = Duration::from_secs(5);

/// A member whose files are closed.
#[derive(Debug)]
pub(in crate::server) struct Closed {
    pub(in crate::server) roster: Roster,
    pub(in crate::server) damage: String,
    pub(in crate::server) cause: Cause,
}

/// The reason why a member has closed its files.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(in crate::server) enum Cause {
    Damage,
    /// The files were only missing or unreadable at the last start.
    Absence,
    /// The id in the files was removed. The cluster may have given the member a new one while they were away.
    Removed,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(in crate::server) enum Outcome {
    /// The cluster has replaced the member, and the plan is stored.
    Replaced { is_dispensable: bool },
    /// An operator has removed the member.
    Removed,
    /// The member should try to start with its files.
    LookAgain,
}

impl Closed {
    /// Repeats the request for about the time `patience`, or for as long as the files are incomplete.
    pub(in crate::server) async fn request(mut self, site: &Site, patience: Duration) -> Result<Outcome, MemberError> {
        let _lock = data_dir::lock_existing(site.disk(), &site.config.data_dir)?;
        let server = self.open_port(site)?;
        let mut outcome = self.repeat(site, &server, patience).await;
        // `member update` may have changed the URLs while the member was down.
        if outcome == Outcome::Removed && self.roster.adopt_urls(&site.config) {
            outcome = self.repeat(site, &server, patience).await;
        }
        server.close().await;
        if let Outcome::Replaced { is_dispensable } = outcome {
            // A late volume is no sign of a bad disk.
            let (record, now) = (site.record(), site.host.clock().unix_time());
            let repairs = if self.cause == Cause::Removed { record } else { record.next(now) };
            plan::store(site, self.roster, self.damage, repairs, is_dispensable)?;
        }
        Ok(outcome)
    }

    pub(in crate::server) fn open_port(&self, site: &Site) -> Result<PeerServer, MemberError> {
        let (config, Roster { cluster_id, local_id, members }) = (&site.config, self.roster.clone());
        tls::create_for_peers(config)?;
        let server =
            site.host.start_peers(Arc::new(Members::new(cluster_id, local_id, members)), config, &Metrics::new())?;
        site.host.open_peer_port(&server, config)?;
        Ok(server)
    }

    /// Returns the past of the files that a repair would set aside.
    fn past(&self, site: &Site) -> Option<Past> {
        let closed = site.memory.lock().closed.clone();
        let is_unused = closed.as_ref().is_some_and(Past::may_yield);
        let past = closed.filter(|closed| closed.last.is_some()).or_else(|| {
            let found = stored::past(site)?;
            Some(Past { last: stored::last_position(site, found.applied), is_unused, ..found })
        })?;
        let member_id = if past.member_id == 0 { self.roster.local_id } else { past.member_id };
        // Data that a comparison has found to be wrong says nothing about the past.
        let is_trusted = site.memory.lock().difference.is_none();
        let last_changes = stored::last_changes(site).filter(|_| is_trusted);
        Some(Past { member_id, last_changes, contents: String::new(), ..past })
    }

    async fn repeat(&self, site: &Site, server: &PeerServer, patience: Duration) -> Outcome {
        let (begun, had_files, claim) = (Instant::now(), site.has_files(), fastrand::u64(1..));
        let limit = if had_files { patience } else { site.config.request_timeout() + site.config.election_timeout };
        let (may_be_intact, mut past) = (self.cause == Cause::Absence, self.past(site));
        site.memory.lock().refusal.iter().for_each(|(obstacle, _)| server.set_profile(self.profile(site, obstacle)));
        loop {
            let known = past.clone().or_else(|| site.memory.lock().closed.clone());
            if known.map_or_else(|| stored::past(site), |known| stored::other_than(site, &known)).is_some() {
                return Outcome::LookAgain;
            }
            let obstacle = match self.ask(site, server, &mut past, (claim, limit)).await {
                Ok(outcome) => return outcome,
                Err(obstacle) if had_files && !may_be_intact => obstacle,
                Err(obstacle) => format!("bring the files back if you can; otherwise, {obstacle}"),
            };
            server.set_profile(self.profile(site, &obstacle));
            if site.memory.lock().reported_at.is_none_or(|at| at.elapsed() >= REPORT_INTERVAL) {
                tracing::warn!(damage = self.damage, "the repair waits: {obstacle}");
                site.memory.lock().reported_at = Some(Instant::now());
            }
            sleep(site.config.election_timeout).await;
            let (has_files, is_due) = (site.has_files(), begun.elapsed() >= patience);
            let may_open = if has_files {
                is_due || may_be_intact || !had_files
            } else {
                is_due && site.has_data_file() && timeout(limit, self.is_log_elsewhere(site, server)).await == Ok(true)
            };
            if may_open {
                let mut memory = site.memory.lock();
                memory.log.take_if(|_| has_files);
                memory.refusal = Some((obstacle, Instant::now() + patience));
                return Outcome::LookAgain;
            }
        }
    }

    /// Returns true if a running voter has all entries that this member has acknowledged. After its start, this member
    /// elects no shorter log.
    async fn is_log_elsewhere(&self, site: &Site, server: &PeerServer) -> bool {
        let own = site.memory.lock().log_end;
        let request = || pb::ControlRequest { request: Some(Request::PreVote(pb::VoteRequest::default())) };
        let mut calls: FuturesUnordered<_> = self
            .others()
            .filter(|other| !other.is_learner)
            .map(|other| server.transport().control(other.id, request()))
            .collect();
        while let Some(result) = calls.next().await {
            if let Ok(pb::ControlResponse { response: Some(Response::Vote(vote)) }) = result
                && vote.last.is_some_and(|last| (last.term, last.index) >= (own.term, own.index))
            {
                return true;
            }
        }
        false
    }

    fn others(&self) -> impl Iterator<Item = &Member> {
        self.roster.members.iter().filter(|member| member.id != self.roster.local_id)
    }

    /// Makes one attempt. The error is the reason why the repair must wait.
    async fn ask(
        &self,
        site: &Site,
        server: &PeerServer,
        past: &mut Option<Past>,
        (claim, limit): (u64, Duration),
    ) -> Result<Outcome, String> {
        let (config, roster, transport) = (&site.config, &self.roster, server.past_transport());
        let peer_urls = roster.local().map(|local| local.peer_urls.clone()).unwrap_or_default();
        let own = past.clone().unwrap_or_default();
        let addresses = self.others().map(|other| other.peer_urls.clone()).collect();
        let (source_bytes, mut others) = tokio::join!(
            timeout(config.election_timeout, self.source_bytes(server)),
            own.ask(&*transport, addresses, config.election_timeout)
        );
        // A cluster that no longer lists this member replaces nothing.
        others.retain(|other| other.peer_urls.iter().any(|url| peer_urls.contains(url)));
        if self.cause == Cause::Removed && !others.iter().any(|other| other.is_removed && own.has_lineage_of(other)) {
            return Ok(Outcome::Removed);
        }
        let has_diverged = site.divergence().is_some();
        let contradicting = others.iter().filter(|other| has_diverged || own.contradicts(other)).count();
        if let Some(past) = past.as_mut().filter(|past| !past.may_yield() && 2 * contradicting >= others.len().max(1)) {
            if past.contents.is_empty() {
                past.contents = stored::contents(site);
            }
            return Err(past.describe_conflict(&config.name, &others));
        }
        let is_majority = 2 * others.len() > roster.members.len();
        if is_majority && !own.may_yield() && others.iter().all(|other| own.is_ahead_of(other)) {
            return Err(format!(
                "this member has applied log entry {}, and the others have not. If that lasts, they have lost writes. {}",
                own.applied.index,
                describe_choices(&config.name)
            ));
        }
        let is_dispensable =
            site.memory.lock().difference.is_none() && others.iter().any(|other| own.is_contained_in(other));
        site.check_files(is_dispensable, source_bytes.unwrap_or(0))?;
        if self.cause != Cause::Removed {
            site.set_requested_for(Some(&self.damage))
                .map_err(|error| format!("cannot write to {}: {error}", config.data_dir.display()))?;
        }
        let request = pb::JoinRequest {
            name: config.name.clone(),
            peer_urls,
            cluster_token: config.initial_cluster_token.clone(),
            listed_urls: roster.members.iter().flat_map(|member| member.peer_urls.clone()).collect(),
            repair: Some(pb::join_request::Repair { cluster_id: roster.cluster_id, may_rejoin: false }),
            incarnation: claim,
        };
        let (mut calls, mut refusals) = (FuturesUnordered::new(), Vec::new());
        for Member { id, name, .. } in self.others().cloned() {
            let name = if name.is_empty() { format!("{id:x}") } else { name };
            calls.push(timeout(limit, server.join(id, request.clone())).map(|result| (name, result)));
        }
        while let Some((name, result)) = calls.next().await {
            let refusal = match result.map(|result| result.map(|response| response.response)) {
                Ok(Ok(Some(Response::Membership(_)))) => return Ok(Outcome::Replaced { is_dispensable }),
                Ok(Ok(Some(Response::Refusal(refusal)))) => match read_membership_refusal(refusal) {
                    ApiError::MemberRemoved => return Ok(Outcome::Removed),
                    error => error.to_string(),
                },
                Ok(Ok(_)) => "unexpected response".into(),
                Ok(Err(error)) => error.to_string(),
                Err(_) => "no response".into(),
            };
            refusals.push(format!("{name}: {refusal}"));
        }
        Err(format!("the other members must agree ({}); see docs/damage.md", refusals.join("; ")))
    }

    /// Returns the size of the leader's data file, or 0 if it is unknown.
    async fn source_bytes(&self, server: &PeerServer) -> u64 {
        let request = || pb::ControlRequest { request: Some(Request::Report(pb::Empty {})) };
        let mut calls: FuturesUnordered<_> =
            self.others().map(|other| server.transport().control(other.id, request())).collect();
        while let Some(result) = calls.next().await {
            if let Ok(pb::ControlResponse { response: Some(Response::Report(report)) }) = result
                && !report.followers.is_empty()
            {
                return report.size_bytes;
            }
        }
        0
    }

    pub(in crate::server) fn profile(&self, site: &Site, obstacle: &str) -> Profile {
        let (what, advice) = (self.damage.clone(), format!("the repair waits: {obstacle}"));
        let report = pb::MemberReport {
            name: site.config.name.clone(),
            version: crate::base::version::WITH_BUILD.into(),
            damage: Some(pb::member_report::Damage { what, advice, is_quarantined: true, ..Default::default() }),
            has_backup: site.config.backup.is_some(),
            ..Default::default()
        };
        let unix_millis = site.host.clock().unix_time().as_millis() as u64;
        Profile { report: Some(Box::new(report)), mode: WAITING_MODE.into(), unix_millis, ..Profile::default() }
    }
}

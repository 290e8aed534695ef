//! Finds the timeline that a new leader owns, and its end. In any doubt, the leader begins another one.

use super::{
    Backup, Catalog, Kind, Object, Origin, Timeline, Writer,
    session::Session,
    survey::{Survey, TIMELINES_MAX},
};
use crate::{
    base::sort,
    cluster::node::{Core, WorkKind},
    features::Failure,
    store::mvcc::{Past, Position, Store, buckets},
};

/// Number of recent log entries in the first search for the end of a timeline, and the factor for each further one.
const SEARCHED_ENTRIES: u64 = 256;

/// A timeline with the lineage of this cluster.
struct Branch {
    timeline: Timeline,
    ends: Vec<Object>,
}

pub(super) struct Search<'a> {
    pub(super) core: &'a Core,
    pub(super) backup: &'a Backup,
    pub(super) writer: &'a Writer,
}

impl Search<'_> {
    /// Returns the session of this leader, and the position from which it continues.
    pub(super) async fn run(&self) -> Result<(Session, Position), Failure> {
        let (core, bucket) = (self.core, &self.writer.bucket);
        let (store, term) = (&core.admit(WorkKind::BackUp)?.store, core.consensus.elected_term());
        // A timeline needs the lineage, and the times of the revisions.
        core.reach_min_level().await?;
        let folders = bucket.timelines().await?;
        let (lineage, mut survey, mut branches) = (core.members.lineage().id, Survey::default(), Vec::new());
        survey.refresh(bucket, &Vec::from_iter(folders.iter().copied().filter(|own| own.lineage == lineage))).await?;
        let timelines = sort::set(folders.iter().chain(survey.newest.keys()).copied());
        for timeline in timelines.iter().copied().filter(|timeline| timeline.lineage == lineage) {
            branches.push(Branch { timeline, ends: self.ends_of(timeline).await? });
        }
        // All uploaded entries are committed. From here on, a backup that is ahead belongs to another past.
        core.confirm(WorkKind::BackUp).await?;
        // The lists may lack the uploads of another leader.
        let term = term.filter(|term| core.consensus.term() == *term);
        let term = term.ok_or("the leader changed while the bucket was listed")?;
        if let Some(own) = self.choose(&branches, &survey, store) {
            self.check_encryption(&survey, &[own.timeline], false).await?;
            let (last, has_paused) = (survey.last_sequence(own.timeline), survey.has_paused(own.timeline));
            let mut later = survey.timelines(&folders);
            later.retain(|other| has_paused && survey.last_sequence(*other) > last);
            let marked = survey.marker(own.timeline).map_or(0, |marker| marker.position.millis);
            let millis = own.ends.iter().map(|end| end.to.millis).fold(marked, u64::max);
            let missed = self.find_missed(&survey, later, |end| end.millis > millis).await?;
            let session = Session::resume(survey, own.timeline, term).with_missed(missed);
            return Ok((session, self.end_of(&own.ends, store)));
        }
        if timelines.len() >= TIMELINES_MAX {
            return Err(format!("the backup already has {TIMELINES_MAX} timelines: use another --backup-url").into());
        }
        let last_written = |branch: &&Branch| survey.names_of(branch.timeline).last().map(|name| name.sequence);
        let origin = match branches.iter().max_by_key(last_written) {
            Some(&Branch { timeline, .. }) => {
                tracing::warn!(former = %timeline, "store is a copy, or has gone back, starting a new timeline");
                Some(Origin { is_shared: survey.is_shared(timeline), ..Origin::new(timeline, 0) })
            }
            None => {
                let stored = store.bucket_pairs(buckets::META)?.into_iter().find(|(key, _)| key == buckets::ORIGIN);
                stored.map(|(_, json)| serde_json::from_slice(&json)).transpose()?
            }
        };
        let others = survey.timelines(&folders);
        self.check_encryption(&survey, &others, origin.is_some_and(|origin| origin.is_encrypted)).await?;
        let branch = branches.last().map_or(1, |last| last.timeline.branch.saturating_add(1));
        let own = store.journal_end();
        let missed = match origin {
            None => self.find_missed(&survey, others, |_| true).await?,
            // A restore goes back on purpose.
            Some(_) if branches.is_empty() => None,
            Some(_) => {
                self.find_missed(&survey, others, |end| end.revision > own.revision || end.millis > own.millis).await?
            }
        };
        Ok((Session::begin(survey, Timeline { lineage, branch }, term, origin).with_missed(missed), own))
    }

    /// Returns the last written timeline whose end this store lacks, and names its restore in the log.
    async fn find_missed(
        &self,
        survey: &Survey,
        mut timelines: Vec<Timeline>,
        lacks: impl Fn(Position) -> bool,
    ) -> Result<Option<Timeline>, Failure> {
        timelines.retain(|timeline| !survey.is_replaced(*timeline));
        sort::by_key(&mut timelines, |timeline| survey.last_sequence(*timeline));
        while let Some(timeline) = timelines.pop() {
            // After a crash, the last marker may lack the last changes.
            let end = Catalog::recent(&self.writer.bucket, timeline).await?.end;
            if end.revision > 1 && lacks(end) {
                let restore = survey.restore_command(&self.writer.bucket, timeline);
                tracing::warn!(%timeline, restore, "the backup has changes that this store lacks: run revgate doctor");
                return Ok(Some(timeline));
            }
        }
        Ok(None)
    }

    /// Returns the branch that this store has written.
    fn choose<'b>(&self, branches: &'b [Branch], survey: &Survey, store: &Store) -> Option<&'b Branch> {
        let members = &self.core.members;
        let ranked = branches.iter().filter(|branch| !survey.is_shared(branch.timeline)).filter_map(|branch| {
            let marker = survey.marker(branch.timeline);
            let ends = branch.ends.iter().map(|end| end.to).chain(marker.map(|marker| marker.position));
            let pasts = Vec::from_iter(ends.clone().map(|end| store.past_of(end)));
            let is_writer = marker.is_some_and(|marker| marker.data_dir == self.backup.data_dir);
            let is_copy =
                !is_writer && marker.is_some_and(|marker| marker.member == members.local_id() || members.is_alone());
            let is_known = is_writer || pasts.contains(&Past::Same) || branches.len() == 1;
            (is_known && !is_copy && !pasts.contains(&Past::Other)).then(|| ((ends.max(), is_writer), branch))
        });
        ranked.max_by_key(|(rank, _)| *rank).map(|(_, branch)| branch)
    }

    fn end_of(&self, ends: &[Object], store: &Store) -> Position {
        let (continued, newest) = (ends.iter().find(|end| store.past_of(end.to) == Past::Same), store.journal_end());
        if let Some(end) = ends.first().filter(|end| Some(*end) != continued) {
            // A later snapshot has the revisions from the beginning of its history.
            let next = continued.map_or(newest, |snapshot| snapshot.from);
            if continued.is_none() || next.revision > end.to.revision + 1 {
                self.backup.add_gap(end.to, next, "the history was compacted before it was uploaded");
            }
        }
        continued.map_or(newest, |object| object.to)
    }

    /// Fails if this member would upload plain text, although the store, one of the timelines or a member encrypts.
    async fn check_encryption(
        &self,
        survey: &Survey,
        timelines: &[Timeline],
        mut encrypts: bool,
    ) -> Result<(), Failure> {
        let is_allowed = self.core.settings.backup.as_ref().is_some_and(|config| config.allows_plaintext);
        if is_allowed || self.writer.recipients.hash() != 0 {
            return Ok(());
        }
        for timeline in timelines {
            let (snapshots, marker) =
                (self.writer.bucket.list(*timeline, Kind::Snapshot, 0).await?, survey.marker(*timeline));
            // An earlier release may have written since the last marker.
            let is_later = |snapshot: &&Object| marker.is_none_or(|marker| !marker.position.covers(snapshot.to));
            encrypts |= marker.is_some_and(|marker| marker.is_encrypted)
                || snapshots.iter().filter(is_later).any(|snapshot| snapshot.recipients != 0);
        }
        if timelines.iter().all(|timeline| timeline.lineage != self.core.members.lineage().id) {
            encrypts |=
                self.backup.settings_of_others("backup-recipient").await.iter().flatten().any(|keys| !keys.is_empty());
        }
        if encrypts {
            return Err(
                "the backup is encrypted, but this member has no --backup-recipient, so it uploads nothing: add \
                        that flag, or --backup-allow-plaintext"
                    .into(),
            );
        }
        Ok(())
    }

    /// Returns the last changes, and the last snapshot if it is later.
    async fn ends_of(&self, timeline: Timeline) -> Result<Vec<Object>, Failure> {
        let (bucket, newest) = (&self.writer.bucket, self.core.admit(WorkKind::BackUp)?.store.journal_end().index);
        let last_changes = async {
            let mut entries = SEARCHED_ENTRIES;
            loop {
                let found = bucket.list(timeline, Kind::Changes, newest.saturating_sub(entries)).await?.pop();
                if found.is_some() || entries >= newest {
                    return Ok(found);
                }
                entries = entries.saturating_mul(SEARCHED_ENTRIES);
            }
        };
        let (changes, mut snapshots) = tokio::try_join!(last_changes, bucket.list(timeline, Kind::Snapshot, 0))?;
        let snapshot = snapshots.pop().filter(|snapshot| changes.is_none_or(|changes| snapshot.to > changes.to));
        Ok(changes.into_iter().chain(snapshot).collect())
    }
}

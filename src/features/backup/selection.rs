//! Chooses the timeline of a restore.

use super::{
    catalog::{Catalog, Target},
    error::BackupError,
    names::Timeline,
    reader::Reader,
};

/// A timeline, and the state to restore from it.
#[derive(Debug)]
pub(crate) struct Selection {
    pub(super) catalog: Catalog,
    pub(super) target: Target,
    /// The highest revision of all timelines.
    pub(crate) highest_revision: i64,
    /// Number of other timelines; 0 if the user has named one.
    pub(super) others: usize,
}

impl Reader {
    /// Selects the named timeline, or else the one that the cluster had at the target.
    pub(crate) fn select(&self, named: Option<Timeline>, target: Target) -> Result<Selection, BackupError> {
        let all = self.catalogs(false)?;
        let catalog = match named {
            Some(timeline) => self.find(&all, timeline)?,
            None => choose(&all, target)?,
        };
        Ok(Selection {
            catalog: catalog.clone(),
            target,
            highest_revision: all.iter().map(|catalog| catalog.end.revision).max().unwrap_or(1),
            others: if named.is_some() { 0 } else { all.len() - 1 },
        })
    }

    pub(super) fn find<'a>(&self, all: &'a [Catalog], timeline: Timeline) -> Result<&'a Catalog, BackupError> {
        all.iter().find(|catalog| catalog.timeline == timeline).ok_or_else(|| {
            BackupError::Refused(format!("{} has no timeline {timeline}: see revgate backup list", self.bucket.url()))
        })
    }
}

/// Chooses among timelines that are ordered by their beginning. There is at least one.
fn choose(all: &[Catalog], target: Target) -> Result<&Catalog, BackupError> {
    // Members that have lost their disks may start as an empty cluster, which must not hide the lost one.
    let mut used = Vec::from_iter(all.iter().filter(|catalog| catalog.end.revision > 1));
    if used.is_empty() {
        used.extend(all.last());
    }
    let lifetime = |catalog: &Catalog| catalog.lifetime().unwrap_or_default();
    let fits = |catalog: &&&Catalog| match target {
        Target::Newest => true,
        Target::Time(millis) => lifetime(catalog).0 <= millis,
        Target::Revision(revision) => {
            revision <= catalog.end.revision
                && catalog.snapshots.first().is_some_and(|old| old.from.revision <= revision)
        }
    };
    let fallback = if matches!(target, Target::Time(_)) { used[0] } else { used[used.len() - 1] };
    let chosen = used.iter().rfind(fits).copied().unwrap_or(fallback);
    let (first, last) = lifetime(chosen);
    let is_concurrent = |other: &&&Catalog| lifetime(other).0 < last && first < lifetime(other).1;
    match used.iter().filter(|other| other.timeline != chosen.timeline).find(is_concurrent) {
        None => Ok(chosen),
        Some(other) => Err(BackupError::Refused(format!(
            "the timelines {} and {} were written at the same time, so two clusters share this URL: choose one with \
             --timeline; revgate backup list shows them",
            other.timeline, chosen.timeline
        ))),
    }
}

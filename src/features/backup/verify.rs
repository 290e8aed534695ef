//! Reads every object of a backup, and reports what is damaged or missing.

use super::{
    catalog::Catalog,
    encoding::damaged,
    error::BackupError,
    names::{Object, Timeline},
    reader::{Progress, Reader},
    replay::Overlaps,
};

/// The result for one timeline.
#[derive(Debug)]
pub(crate) struct Verification {
    /// The intact objects.
    pub(crate) catalog: Catalog,
    pub(crate) problems: Vec<String>,
}

impl Reader {
    /// Verifies the named timeline, or all. Fails if the bucket cannot be read, or if no object can be decrypted.
    pub(crate) fn verify(
        &self,
        named: Option<Timeline>,
        progress: Progress<'_>,
    ) -> Result<Vec<Verification>, BackupError> {
        let (survey, mut catalogs) = self.survey(true)?;
        catalogs
            .retain(|catalog| catalog.lifetime().is_some() || catalog.marker.iter().any(|it| !it.snapshots.is_empty()));
        // A restore that was given up before its first snapshot has nothing to lose.
        catalogs.retain(|catalog| {
            let is_unborn = catalog.snapshots.is_empty() && catalog.marker.iter().any(|it| it.snapshots.is_empty());
            !(is_unborn && survey.is_replaced(catalog.timeline))
        });
        if let Some(timeline) = named {
            catalogs = vec![self.find(&catalogs, timeline)?.clone()];
        }
        let total = catalogs.iter().flat_map(Catalog::objects).fold(0, |sum, object| object.bytes.saturating_add(sum));
        let (mut done, mut verifications) = (0_u64, Vec::new());
        for mut catalog in catalogs {
            let (timeline, mut overlaps, mut failures) = (catalog.timeline, Overlaps::default(), Vec::new());
            for snapshot in &catalog.snapshots {
                let result = self.read_snapshot((timeline, snapshot), &mut |_, offset| {
                    progress(done.saturating_add(offset), total);
                    Ok(())
                });
                failures.extend(problem(result.map(drop), snapshot)?);
                done = done.saturating_add(snapshot.bytes);
            }
            for (object, content) in self.read_changes(timeline, &catalog.changes) {
                let url = self.bucket.url_of(timeline, object);
                let result = content.and_then(|content| overlaps.check(&content, "it").map_err(|e| damaged(&url, e)));
                failures.extend(problem(result, object)?);
                done = done.saturating_add(object.bytes);
                progress(done, total);
            }
            let is_wrong_key = |(error, _): &(BackupError, Object)| matches!(error, BackupError::Encrypted { .. });
            if !failures.is_empty() && failures.len() == catalog.objects().count() && failures.iter().all(is_wrong_key)
            {
                return Err(failures.swap_remove(0).0);
            }
            failures.iter().for_each(|(_, object)| catalog.remove(object));
            let is_intact = failures.is_empty() && catalog.gaps(&self.bucket).is_empty();
            if !is_intact && !self.drop_expired(&mut catalog, &mut failures)? {
                continue;
            }
            let mut problems =
                Vec::from_iter(failures.iter().map(|(error, _)| error.to_string()).chain(catalog.gaps(&self.bucket)));
            let markers = survey.damaged.iter().filter(|name| name.timeline == timeline);
            problems.extend(markers.map(|name| format!("{} is damaged", self.bucket.url_of_marker(name))));
            verifications.push(Verification { catalog, problems });
        }
        Ok(verifications)
    }

    /// Leaves out what the retention has deleted since the objects were listed. Returns false if that is the whole timeline.
    fn drop_expired(
        &self,
        catalog: &mut Catalog,
        failures: &mut Vec<(BackupError, Object)>,
    ) -> Result<bool, BackupError> {
        let ((survey, all), timeline) = (self.survey(false)?, catalog.timeline);
        if survey.newest.keys().any(|later| survey.expired_predecessors(*later).contains(&timeline)) {
            return Ok(false);
        }
        let Some(first) = self.find(&all, timeline).ok().and_then(|now| now.snapshots.first()) else { return Ok(true) };
        let is_kept =
            |object: &Object| object.to.index > first.to.index || (object.kind, object.to) == (first.kind, first.to);
        let is_known =
            catalog.snapshots.iter().chain(failures.iter().map(|(_, object)| object)).any(|object| object == first);
        failures.retain(|(_, object)| is_kept(object));
        catalog.snapshots.retain(is_kept);
        catalog.changes.retain(is_kept);
        if !is_known {
            match problem(self.read_snapshot((timeline, first), &mut |_, _| Ok(())).map(drop), first)? {
                Some(failure) => failures.push(failure),
                None => catalog.snapshots.insert(0, *first),
            }
        }
        Ok(true)
    }
}

/// Returns the error if it concerns only the object, and fails with any other.
fn problem(result: Result<(), BackupError>, object: &Object) -> Result<Option<(BackupError, Object)>, BackupError> {
    match result {
        Ok(()) => Ok(None),
        Err(error @ (BackupError::Damaged { .. } | BackupError::Encrypted { has_identity: true, .. })) => {
            Ok(Some((error, *object)))
        }
        Err(error) => Err(error),
    }
}

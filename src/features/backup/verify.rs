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
        let mut catalogs = self.catalogs(true)?;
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
                failures.extend(problem(result, snapshot)?);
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
            if failures.len() == catalog.objects().count() && failures.iter().all(is_wrong_key) {
                return Err(failures.swap_remove(0).0);
            }
            failures.iter().for_each(|(_, object)| catalog.remove(object));
            let problems =
                failures.iter().map(|(error, _)| error.to_string()).chain(catalog.gaps(&self.bucket)).collect();
            verifications.push(Verification { catalog, problems });
        }
        Ok(verifications)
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

//! Lists the revisions of a timeline, from its changes and from the histories in its snapshots.

use std::sync::Arc;

use super::{BackupError, Catalog, Reader, Selection, Target, changes::Change, target::Cut};
use crate::{
    base::proto::backup::RevisionRecord,
    store::{
        disk::{Disk, UnnamedFile},
        mvcc::{self, Position},
    },
};

/// An item of the log of a backup.
#[derive(Debug)]
pub(crate) enum Logged {
    /// Some or all changes of a revision.
    Changes(RevisionRecord),
    /// The first and the last of some revisions that the backup lacks.
    Missing(i64, i64),
}

type Visit<'a> = &'a mut dyn FnMut(Logged) -> Result<(), BackupError>;

impl Reader {
    /// Visits the revisions after a state. For an uncertain time, it begins with the first one that may be later.
    pub(crate) fn log(&self, selection: &Selection, since: Target, visit: Visit<'_>) -> Result<(), BackupError> {
        let (catalog, mut since) = (self.complete(&selection.catalog)?, Cut::new(since));
        if let Target::Time(millis) = since.target {
            match catalog.locate(millis) {
                Ok(window) => since.window = window,
                Err((first, _)) => since.target = Target::Revision(first),
            }
        }
        let earlier = catalog.objects().filter(|object| !since.excludes(object.to)).map(|object| object.to.revision);
        let mut listed =
            if let Target::Revision(revision) = since.target { revision } else { earlier.fold(1, i64::max) };
        let visit: Visit<'_> = &mut |item| match &item {
            Logged::Changes(RevisionRecord { revision, millis, .. })
                if !since.excludes(Position { index: 0, revision: *revision, millis: *millis }) =>
            {
                Ok(())
            }
            _ => visit(item),
        };
        let objects = Vec::from_iter(catalog.changes.iter().copied().filter(|object| object.to.revision > listed));
        for (object, content) in self.read_changes(catalog.timeline, &objects) {
            self.log_histories(&catalog, &mut listed, object.from.revision, visit)?;
            for change in content? {
                if let Change::Revision(record, _) = change
                    && record.revision > listed
                {
                    listed = record.revision;
                    visit(Logged::Changes(record))?;
                }
            }
        }
        self.log_histories(&catalog, &mut listed, catalog.end.revision, visit)
    }

    /// Visits the revisions up to `last` that only snapshots have.
    fn log_histories(
        &self,
        catalog: &Catalog,
        listed: &mut i64,
        last: i64,
        visit: Visit<'_>,
    ) -> Result<(), BackupError> {
        while *listed < last {
            let next = *listed + 1;
            let snapshot =
                catalog.snapshots.iter().find(|object| object.to.revision >= next && object.from.revision <= last);
            let first = snapshot.map_or(last.saturating_add(1), |snapshot| snapshot.from.revision.max(next));
            if first > next && !catalog.has_jumped(*listed, first) {
                visit(Logged::Missing(next, first - 1))?;
            }
            *listed = snapshot.map_or(last, |snapshot| snapshot.to.revision.min(last));
            if let Some(snapshot) = snapshot {
                let (file, path) = UnnamedFile::temporary();
                let disk: Arc<dyn Disk> = Arc::new(file);
                let (db, _) = self.write_snapshot((catalog.timeline, snapshot), (&disk, &path), &|_| {})?;
                mvcc::stored_revisions(&db.read()?, (first, *listed), |record| visit(Logged::Changes(record)))?;
            }
        }
        Ok(())
    }
}

//! Refuses a time for which a timeline cannot prove the state: around a wrong clock, and after its end.

use super::{
    BackupError, Catalog, Reader,
    marker::millis,
    target::{Cut, Target, shown},
};
use crate::{
    base::{clock::DOUBT_MILLIS_MAX, input::format_time},
    store::mvcc::{Doubt, Position, Window},
};

impl Cut {
    /// Fails for a time around which a clock was wrong.
    pub(super) fn locate(target: Target, catalog: &Catalog) -> Result<Cut, BackupError> {
        let Target::Time(millis) = target else { return Ok(Cut::new(target)) };
        let window = catalog.locate(millis).map_err(|(first, last)| uncertain(target, first, last))?;
        // The empty store counts only from the first snapshot on. An earlier time is a mistake, and a revert would delete all.
        Ok(Cut { target, window: if window.last == 1 { Window { after: 0, ..window } } else { window } })
    }

    /// Checks that `reached` is the state at the time of the target. `next_millis` is the time of the revision after it.
    pub(super) fn check_time(
        self,
        catalog: &Catalog,
        reached: Position,
        next_millis: Option<u64>,
        now: u64,
    ) -> Result<(), BackupError> {
        let (Target::Time(millis), revision) = (self.target, reached.revision) else { return Ok(()) };
        let Some(next_millis) = next_millis else {
            let whole = match catalog.whole_until(now) {
                Some(whole) if whole >= millis => return Ok(()),
                Some(whole) => format!("is known to be whole only until {}", format_time(whole)),
                None => "has no trusted time until which it is whole".into(),
            };
            return Err(BackupError::Refused(format!(
                "cannot restore {}: timeline {} {whole}, and later changes may be missing. It ends at revision {}: use \
                 --revision {revision}",
                self.target,
                catalog.timeline,
                shown(reached)
            )));
        };
        // Without spans, only the uploads show that a revision existed before its time.
        let unrecorded = catalog
            .changes
            .iter()
            .filter(|object| self.window.after == 0 && (revision + 1..=self.window.last).contains(&object.to.revision));
        let existed_at = unrecorded.map(|object| object.created_millis).fold(now, u64::min);
        if revision < self.window.last
            && next_millis > existed_at.saturating_add(DOUBT_MILLIS_MAX).min(self.window.millis_max)
        {
            return Err(uncertain(self.target, revision, catalog.end.revision.min(self.window.last)));
        }
        Ok(())
    }
}

impl Reader {
    /// Returns the limits of the state at a time. `next_millis` is the time of the revision after it.
    pub(super) fn doubt(&self, catalog: &Catalog, target: Target, next_millis: Option<u64>) -> Doubt {
        let Target::Time(time) = target else { return Doubt::default() };
        let (own, now) = (millis(self.clock.unix_time()), self.now());
        let recorded = catalog.marker.as_ref().map(|marker| marker.spans.doubt(time)).unwrap_or_default();
        let passed = next_millis.or_else(|| catalog.whole_until(now)).unwrap_or(0);
        recorded.with_lead(passed, now).with_lead(own.max(now), own.min(now))
    }
}

fn uncertain(target: Target, first: i64, last: i64) -> BackupError {
    BackupError::Refused(format!(
        "cannot restore {target}: a clock was wrong around that time, or the store was behind a followed etcd. Use \
         --revision with one from {first} to {last}; revgate log --from lists them"
    ))
}

//! Both ledgers behind one lock, the claims on them, and the state that operators see.

use std::sync::Arc;

use prometheus::IntGauge;

use super::{
    Demand, Effect, Fullness, Role, Work,
    data_ledger::DataLedger,
    log_ledger::LogLedger,
    rule::{Decision, Level, decide},
};
use crate::base::{error::ApiError, metrics::Metrics, sync::Mutex};

/// Upper bound for the space that an entry needs in the log besides its payload, in bytes.
const ENTRY_OVERHEAD_BYTES: u64 = 256;
/// Each write goes to the log and to the data file, which usually share a volume.
const COPIES_PER_WRITE: u64 = 2;

/// Space without which a member cannot recover by deletes.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Lack {
    pub(crate) bytes: u64,
    pub(crate) reason: String,
    pub(crate) is_for_log: bool,
}

#[derive(Debug, Default)]
struct Ledgers {
    data: DataLedger,
    log: LogLedger,
    /// Set while the next entry or snapshot of the leader does not fit.
    lack: Option<Lack>,
    /// Number of times that `lack` was set.
    lack_reports: u64,
    /// Space that the data file needs to reach the size of the leader's, when that was last measured.
    behind_bytes: u64,
    /// True if `--compact-before-full` expects to compact for the disk soon.
    is_compacting_soon: bool,
    /// The reported state of the log and of the data file. True stands for full.
    reported: [bool; 2],
    /// A full log that replaces the real one in decisions.
    #[cfg(test)]
    simulated: Option<LogLedger>,
}

impl Ledgers {
    fn judged_log(&self) -> &LogLedger {
        #[cfg(test)]
        if let Some(simulated) = &self.simulated {
            return simulated;
        }
        &self.log
    }

    /// Returns the reasons why the log and the data file are full.
    fn full_reasons(&self) -> [Option<&String>; 2] {
        let lack_of = |is_log| self.lack.as_ref().filter(|lack| lack.is_for_log == is_log).map(|lack| &lack.reason);
        [lack_of(true).or(self.judged_log().full_reason.as_ref()), lack_of(false).or(self.data.full_reason())]
    }

    /// Returns the fullness, and the error of the disk if it has refused space.
    fn fullness(&self) -> (Fullness, Option<&String>) {
        let Ledgers { data, log, lack, is_compacting_soon, .. } = self;
        let [of_log, of_data] = self.full_reasons();
        if let Some(reason) = of_log.or(of_data) {
            (if lack.is_some() { Fullness::Behind } else { Fullness::Full }, Some(reason))
        } else if data.refusal().is_some() && data.missing_bytes() > 0 {
            (Fullness::Filling, data.refusal())
        } else if log.refusal.is_some() {
            (Fullness::Refused, log.refusal.as_ref())
        } else if *is_compacting_soon || data.growth_bytes() < 2 * log.segment_bytes {
            // The log can take two further segments at any time.
            (Fullness::Short, None)
        } else {
            (Fullness::Ample, None)
        }
    }

    fn spare_bytes(&self) -> u64 {
        2 * (self.data.reserve_bytes() + self.log.least_bytes) + self.data.margin_bytes()
    }

    /// Returns the worse of both levels, and true if it is that of the log.
    fn level(&self, role: Role) -> (Level, bool) {
        (self.judged_log().level(role), true).max((self.data.level(role), false))
    }

    /// Returns the space that the log or the data file needs for its claims, or `None` if its disk has refused nothing.
    fn lack_of(&self, is_for_log: bool) -> Option<Lack> {
        let (log, data) = (self.judged_log(), &self.data);
        let (bytes, reason) = if is_for_log {
            // A new segment cannot be smaller.
            let least_bytes = if log.prepared_bytes == 0 { log.least_bytes } else { 0 };
            (log.missing_bytes().max(least_bytes), log.full_reason.as_ref().or(log.refusal.as_ref()))
        } else {
            let stalled_bytes = if data.is_stalled { data.unwritten.bytes } else { 0 };
            (data.missing_bytes().max(stalled_bytes), data.refusal())
        };
        Some(Lack { bytes, reason: reason?.clone(), is_for_log })
    }

    /// Returns the space that the member needs before a delete can succeed.
    fn lasting_lack(&self) -> Option<Lack> {
        let of_reserve = |is_for_log: bool, is_full: bool, level: Level| {
            let is_refused = is_full && decide(level, Work::Deletes, Role::Proposer) != Decision::Allow;
            if is_refused { self.lack_of(is_for_log) } else { None }
        };
        let (log, data) = (self.judged_log(), &self.data);
        let of_log = || of_reserve(true, log.full_reason.is_some(), log.level(Role::Follower));
        let of_data = || of_reserve(false, data.full_reason().is_some(), data.level(Role::Follower));
        let of_leader = self.lack.clone().map(|lack| Lack { bytes: lack.bytes.max(self.behind_bytes), ..lack });
        of_leader.or_else(of_log).or_else(of_data)
    }
}

/// The account of a member's disk space.
#[derive(Debug)]
pub(crate) struct SpaceAccount {
    ledgers: Mutex<Ledgers>,
    /// The gauges of the log and of the data file.
    disk_full: [IntGauge; 2],
    missing_bytes: IntGauge,
}

impl SpaceAccount {
    pub(crate) fn new(metrics: &Metrics) -> Arc<SpaceAccount> {
        let mut ledgers = Ledgers::default();
        // A log without a store never learns the free space.
        ledgers.data.file.growth_bytes = u64::MAX;
        Arc::new(SpaceAccount {
            ledgers: Mutex::new(ledgers),
            disk_full: ["wal", "db"].map(|file| metrics.disk_full.with_label_values(&[file])),
            missing_bytes: metrics.disk_missing_bytes.clone(),
        })
    }

    /// Reads or changes the ledger of the data file.
    pub(crate) fn data<T>(&self, access: impl FnOnce(&mut DataLedger) -> T) -> T {
        self.update(|ledgers| access(&mut ledgers.data))
    }

    /// Reads or changes the ledger of the log.
    pub(crate) fn log<T>(&self, access: impl FnOnce(&mut LogLedger) -> T) -> T {
        self.update(|ledgers| access(&mut ledgers.log))
    }

    /// Changes the ledgers, and reports the new state.
    fn update<T>(&self, change: impl FnOnce(&mut Ledgers) -> T) -> T {
        let mut ledgers = self.ledgers.lock();
        let result = change(&mut ledgers);
        let reasons = ledgers.full_reasons();
        if reasons == [None, None] && ledgers.reported == [false, false] {
            return result;
        }
        let reasons = reasons.map(Option::<&String>::cloned);
        let reported = std::mem::replace(&mut ledgers.reported, reasons.each_ref().map(Option::is_some));
        self.disk_full.iter().zip(ledgers.reported).for_each(|(gauge, is_full)| gauge.set(is_full.into()));
        self.missing_bytes.set(ledgers.lasting_lack().map_or(0, |lack| lack.bytes.try_into().unwrap_or(i64::MAX)));
        drop(ledgers);
        for (file, (reason, was_full)) in ["WAL", "backend file"].into_iter().zip(reasons.into_iter().zip(reported)) {
            match (reason, was_full) {
                (Some(error), false) => {
                    tracing::error!(error, "disk full: cannot extend the {file}, refusing writes until space is free");
                }
                (None, true) => tracing::info!("disk space for the {file} is available again"),
                (Some(_), true) | (None, false) => {}
            }
        }
        result
    }

    pub(crate) fn fullness(&self) -> Fullness {
        self.ledgers.lock().fullness().0
    }

    /// Returns the error of the disk if it is at least this full. A disk that is only short has none.
    pub(crate) fn reason_from(&self, least: Fullness) -> Option<String> {
        let ledgers = self.ledgers.lock();
        let (fullness, reason) = ledgers.fullness();
        reason.filter(|_| fullness >= least).cloned()
    }

    /// Returns the space that the member needs before a delete can succeed, or `None` if it needs none.
    pub(crate) fn missing_bytes(&self) -> Option<u64> {
        self.ledgers.lock().lasting_lack().map(|lack| lack.bytes)
    }

    /// Records that a snapshot of the leader does not fit. `None` records that the member can follow its leader.
    pub(crate) fn set_lack(&self, lack: Option<Lack>) {
        self.update(|ledgers| {
            ledgers.lack_reports += u64::from(lack.is_some());
            ledgers.lack = lack;
        });
    }

    /// Returns a number that rises whenever an entry or a snapshot of the leader does not fit.
    pub(crate) fn lack_reports(&self) -> u64 {
        self.ledgers.lock().lack_reports
    }

    /// Records the size of the leader's data file, because the next entry is only the first that needs space.
    pub(crate) fn set_leader_bytes(&self, bytes: Option<u64>) {
        self.update(|Ledgers { data, behind_bytes, .. }| {
            *behind_bytes = bytes.unwrap_or(0).saturating_sub(data.file.in_use_bytes.saturating_add(data.free_bytes()));
        });
    }

    pub(crate) fn set_compacting_soon(&self, is_soon: bool) {
        self.ledgers.lock().is_compacting_soon = is_soon;
    }

    /// Returns true if the data file may return its free pages. Another program could take them from a disk that is
    /// short, so the file then returns only what the log or a snapshot needs.
    pub(crate) fn may_shrink_file(&self) -> bool {
        let ledgers = self.ledgers.lock();
        let is_wanted = ledgers.log.full_reason.is_some() || ledgers.log.refusal.is_some() || ledgers.lack.is_some();
        is_wanted || ledgers.fullness().0 == Fullness::Ample
    }

    /// Returns the free space that `--compact-before-full` leaves, so that both files can renew their reserves.
    pub(crate) fn spare_bytes(&self) -> u64 {
        self.ledgers.lock().spare_bytes()
    }

    /// Returns the space that a file may take which the member could do without. It leaves the spare space, and a
    /// segment for the next start.
    pub(crate) fn cache_bytes_max(&self) -> u64 {
        let kept_bytes = self.spare_bytes() + self.log(|log| log.segment_bytes);
        self.data(|data| data.growth_bytes()).saturating_sub(kept_bytes)
    }

    /// Returns the disk space that a write of `bytes` takes until the log is purged.
    pub(crate) fn bytes_for_write(bytes: u64) -> u64 {
        COPIES_PER_WRITE * bytes
    }

    /// Returns true if all claims and further writes of `bytes` leave the spare space, and the disk is not full.
    pub(crate) fn keeps_spare_after(&self, bytes: u64) -> bool {
        let ledgers = self.ledgers.lock();
        let needed_bytes = SpaceAccount::bytes_for_write(ledgers.data.pending_bytes() + bytes) + ledgers.spare_bytes();
        ledgers.data.free_bytes() > needed_bytes && ledgers.fullness().0 < Fullness::Full
    }

    /// Fails if a full disk rules out all commands of a kind. A command that passes still needs a claim.
    pub(crate) fn check(&self, work: Work) -> Result<(), ApiError> {
        let ledgers = self.ledgers.lock();
        let Some(reason) = ledgers.full_reasons().into_iter().flatten().next() else { return Ok(()) };
        let level = match ledgers.lasting_lack() {
            Some(_) => Level::Exhausted.max(ledgers.judged_log().level(Role::Follower)),
            None => Level::Full,
        };
        match decide(level, work, Role::Proposer) {
            Decision::Allow => Ok(()),
            Decision::Wait | Decision::Refuse if work == Work::Adds => Err(ApiError::DiskFull(reason.clone())),
            Decision::Wait | Decision::Refuse => Err(exhausted_reserve(reason)),
        }
    }

    /// Claims the space of an entry with `payload_bytes`. The claim counts at once; [`Claim::settle`] decides on it.
    pub(crate) fn claim(self: &Arc<Self>, demand: Demand, payload_bytes: u64) -> Claim {
        self.add_claim(demand, payload_bytes, false)
    }

    /// Like [`claim`](Self::claim), for a write that a followed etcd executes, and that returns as an import.
    pub(crate) fn expect(self: &Arc<Self>, demand: Demand, payload_bytes: u64) -> Claim {
        self.add_claim(demand, payload_bytes, true)
    }

    fn add_claim(self: &Arc<Self>, Demand { work, effect }: Demand, payload_bytes: u64, is_expected: bool) -> Claim {
        let record_bytes = payload_bytes + ENTRY_OVERHEAD_BYTES;
        // A stamped segment adds 8 bytes to each 504.
        let log_bytes = record_bytes + record_bytes.div_ceil(63);
        let Ledgers { data, log, .. } = &mut *self.ledgers.lock();
        if is_expected {
            data.expected.add(effect);
            log.expected_bytes += log_bytes;
        } else {
            data.claimed.add(effect);
            log.claimed_bytes += log_bytes;
        }
        Claim { account: Arc::clone(self), work, effect, log_bytes, is_expected }
    }

    /// Reports a full disk with this many bytes left in the log. `None` ends the fault.
    #[cfg(test)]
    pub(crate) fn simulate_full_log(&self, free_bytes: Option<u64>) {
        let full_reason = Some("simulated".into());
        let log = |free_bytes| LogLedger { free_bytes, least_bytes: 8 << 20, full_reason, ..LogLedger::default() };
        self.update(|ledgers| ledgers.simulated = free_bytes.map(log));
    }
}

fn exhausted_reserve(reason: &str) -> ApiError {
    ApiError::DiskFull(format!("{reason}; even deletes need free space now, because their reserve is used up"))
}

/// The space of one entry. Dropping the claim releases what it still holds.
#[derive(Debug)]
pub(crate) struct Claim {
    account: Arc<SpaceAccount>,
    work: Work,
    effect: Effect,
    log_bytes: u64,
    is_expected: bool,
}

impl Claim {
    /// Returns true for the log, and for the data file, if it should allocate space before the claim is settled.
    pub(crate) fn allocations(&self, role: Role) -> (bool, bool) {
        let Ledgers { data, log, .. } = &*self.account.ledgers.lock();
        // A file that cannot grow tries again by itself. Only an entry that would otherwise fail waits for an attempt.
        let is_worthwhile = || data.refusal().is_none() || decide(data.level(role), self.work, role) != Decision::Allow;
        (log.missing_bytes() > 0, data.missing_bytes() > 0 && is_worthwhile())
    }

    /// Decides on the claim. Returns `None` if it needs another allocation, because others have taken the last one.
    ///
    /// # Errors
    /// Fails with [`ApiError::DiskFull`] if the member must not take the entry.
    pub(crate) fn settle(&self, role: Role) -> Option<Result<(), ApiError>> {
        self.account.update(|ledgers| {
            let (level, is_log) = ledgers.level(role);
            Some(match decide(level, self.work, role) {
                Decision::Allow => {
                    ledgers.lack.take_if(|_| role == Role::Follower);
                    Ok(())
                }
                Decision::Wait => {
                    let lack = ledgers.lack_of(is_log)?;
                    ledgers.lack_reports += 1;
                    Err(ApiError::DiskFull(ledgers.lack.insert(lack).reason.clone()))
                }
                Decision::Refuse => Err(self.refuse(ledgers.lack_of(is_log)?, &mut ledgers.data)),
            })
        })
    }

    fn refuse(&self, Lack { reason, is_for_log, .. }: Lack, data: &mut DataLedger) -> ApiError {
        match self.work {
            Work::Adds => {
                if !is_for_log {
                    data.want(self.effect);
                }
                ApiError::DiskFull(reason)
            }
            Work::Deletes if !is_for_log && self.effect.bytes > Effect::ROW.bytes => ApiError::DiskFull(format!(
                "{reason}; the delete needs {} bytes, more than is left of the reserve: delete at most a tenth of the \
                 keys at a time, and compact in between",
                self.effect.bytes
            )),
            Work::Deletes | Work::Control => exhausted_reserve(&reason),
        }
    }

    /// Releases the space in the log, which now holds the entry.
    pub(crate) fn written(&mut self) {
        let log_bytes = std::mem::take(&mut self.log_bytes);
        self.release(log_bytes, Effect::default());
    }

    /// Releases the space in the data file. The store now counts the real changes.
    pub(crate) fn applied(&mut self) {
        let effect = std::mem::take(&mut self.effect);
        self.release(0, effect);
    }

    fn release(&self, log_bytes: u64, effect: Effect) {
        if log_bytes == 0 && effect.bytes == 0 {
            return;
        }
        self.account.update(|Ledgers { data, log, .. }| {
            if self.is_expected {
                data.expected.remove(effect);
                log.expected_bytes -= log_bytes;
            } else {
                data.claimed.remove(effect);
                log.claimed_bytes -= log_bytes;
            }
        });
    }
}

impl Drop for Claim {
    fn drop(&mut self) {
        self.release(self.log_bytes, self.effect);
    }
}

//! Integrity check of a file: pages, records and hash.

use std::{fmt, path::Path, sync::Arc};

use super::{error::OfflineError, input_file::InputFile};
use crate::store::{
    apply::Alarms,
    auth,
    bolt::{CheckedPair, Damage, DamagedRange},
    disk::Disk,
    idempotency, lease, members,
    mvcc::{self, KeyAudit, buckets},
};

/// Maximum number of findings that are stored. Further findings are only counted.
const FINDINGS_MAX: usize = 1_000;

/// A problem found in a file.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Finding {
    /// Number of the page with the problem; `None` if the problem concerns the whole file.
    pub(crate) page: Option<u64>,
    /// Description of the problem.
    pub(crate) what: String,
    /// Bucket and keys that are affected, if known.
    pub(crate) place: Option<DamagedRange>,
}

/// Result of a check.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct CheckReport {
    /// The first findings, at most 1,000.
    pub(crate) findings: Vec<Finding>,
    pub(crate) findings_total: u64,
    /// Number of checked keys.
    pub(crate) pairs: u64,
    /// True if the file ends with a SHA-256, which was checked too.
    pub(crate) has_hash: bool,
    /// True if the records have checksums, which were checked too. A file that etcd has written has none.
    pub(crate) has_checksums: bool,
}

impl fmt::Display for Finding {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.page {
            Some(page) => write!(f, "page {page}: {}", self.what),
            None => f.write_str(&self.what),
        }
    }
}

impl CheckReport {
    fn add(&mut self, finding: Finding) {
        self.findings_total += 1;
        if self.findings.len() < FINDINGS_MAX {
            self.findings.push(finding);
        }
    }
}

/// Checks all pages and records of a file, and its hash if it has one.
///
/// # Errors
/// The file could not be checked. Damage is not an error but a finding.
pub(crate) fn check_file(disk: &Arc<dyn Disk>, path: &Path) -> Result<CheckReport, OfflineError> {
    let input = InputFile::open(disk, path)?;
    let mut report = check_contents(&input)?;
    match input.check_hash() {
        Err(error @ OfflineError::WrongHash { .. }) => {
            report.add(Finding { page: None, what: error.to_string(), place: None });
        }
        result => result?,
    }
    Ok(report)
}

/// Checks all pages and records of a file, but not its hash.
pub(super) fn check_contents(input: &InputFile) -> Result<CheckReport, OfflineError> {
    let mut keys = KeyAudit::default();
    let mut report =
        CheckReport { has_hash: input.has_hash, has_checksums: input.tx.is_sealed(), ..CheckReport::default() };
    let (mut records, mut pairs) = (CheckReport::default(), 0);
    let mut on_pair = |pair: CheckedPair<'_>| {
        pairs += 1;
        if let Err(what) = check_record(&mut keys, &pair) {
            let place = DamagedRange {
                bucket: pair.bucket.to_vec(),
                low: pair.key.to_vec(),
                high: Some([pair.key, &[0]].concat()),
            };
            records.add(Finding { page: Some(pair.page), what, place: Some(place) });
        }
    };
    let mut on_damage = |damage: Damage| {
        report.add(Finding { page: Some(damage.page), what: damage.problem, place: damage.range });
    };
    input.tx.check_file(&mut on_pair, &mut on_damage)?;
    // An unreadable list of buckets was already reported as a damaged page.
    if let Ok(Some((page, what))) = mvcc::misnamed_bucket(&input.tx) {
        records.add(Finding { page: Some(page), what, place: None });
    }
    if let Err(what) = keys.finish() {
        records.add(Finding { page: None, what, place: None });
    }
    // Anything found so far would only be repeated, in less detail.
    if report.findings_total + records.findings_total == 0 {
        check_checksums(input).into_iter().for_each(|what| records.add(Finding { page: None, what, place: None }));
    }
    // Damaged pages come first, because they may have caused the errors in records.
    let findings_total = report.findings_total + records.findings_total;
    records.findings.into_iter().for_each(|finding| report.add(finding));
    Ok(CheckReport { findings_total, pairs, ..report })
}

/// Compares the records with their checksums, if the file has any. Returns a description of each problem.
pub(super) fn check_checksums(input: &InputFile) -> Vec<String> {
    match mvcc::damaged_values(&input.tx, FINDINGS_MAX) {
        Ok(errors) => errors.iter().map(ToString::to_string).collect(),
        Err(error) => vec![error.to_string()],
    }
}

fn check_record(keys: &mut KeyAudit, pair: &CheckedPair<'_>) -> Result<(), String> {
    keys.check_pair(pair.bucket, pair.key, pair.value)?;
    match pair.bucket {
        buckets::LEASE => lease::check_record(pair.key, pair.value),
        buckets::IDEMPOTENCY => idempotency::check_record(pair.key, pair.value),
        buckets::ALARM => Alarms::check_record(pair.key),
        bucket => {
            auth::check_record(bucket, pair.key, pair.value)?;
            members::check_record(bucket, pair.key, pair.value)
        }
    }
}

//! Consistency check of the key history in a file. The caller passes all pairs in the order of the file.
//!
//! The audit stores the last state of each key, so like a member it needs memory for every key.

use std::collections::HashMap;

use super::super::{KeyValueRef, Revision, buckets};

/// A consistency check of buckets `key` and `meta`.
#[derive(Debug, Default)]
pub(crate) struct KeyAudit {
    /// State of each key after its last change.
    keys: HashMap<Box<[u8]>, Last>,
    scheduled: Option<i64>,
    finished: Option<i64>,
}

#[derive(Clone, Copy, Debug)]
struct Last {
    created: i64,
    /// Version of the key; 0 after a deletion.
    version: i64,
}

impl KeyAudit {
    /// Checks a pair of bucket `key` or `meta`. Ignores pairs of other buckets.
    ///
    /// # Errors
    ///
    /// Returns a description of the problem if the pair is inconsistent.
    pub(crate) fn check_pair(&mut self, bucket: &[u8], key: &[u8], value: &[u8]) -> Result<(), String> {
        match bucket {
            buckets::KEY => self.check_change(key, value),
            buckets::META => self.check_meta(key, value),
            _ => Ok(()),
        }
    }

    /// Checks the file as a whole. Must be called after all pairs were passed to [`check_pair`](Self::check_pair).
    ///
    /// # Errors
    ///
    /// Returns a description of the problem if the compaction marks are inconsistent.
    pub(crate) fn finish(&self) -> Result<(), String> {
        match (self.finished, self.scheduled) {
            (Some(finished), Some(scheduled)) if finished > scheduled => Err(format!(
                "bucket meta: finished compaction {finished} is newer than the last scheduled one, {scheduled}"
            )),
            _ => Ok(()),
        }
    }

    fn check_change(&mut self, name: &[u8], encoded: &[u8]) -> Result<(), String> {
        let Some((revision, tombstone)) = Revision::decode(name) else {
            return Err(format!("{} is not a revision", name.escape_ascii()));
        };
        let wrong = |what: &str| Err(format!("revision {}.{}: {what}", revision.main, revision.sub));
        let kv = match KeyValueRef::decode_at(revision, encoded) {
            Ok(kv) => kv,
            Err(error) => return Err(error.to_string()),
        };
        if kv.key.is_empty() {
            // A restore with a revision bump writes a revision without a change, which has an empty record.
            return if encoded.is_empty() && !tombstone { Ok(()) } else { wrong("the key is empty") };
        }
        let (created, version) = if tombstone { (0, 0) } else { (kv.create_revision, kv.version) };
        let before = self.keys.insert(kv.key.into(), Last { created, version });
        if tombstone {
            let is_plain = KeyValueRef { key: kv.key, ..KeyValueRef::default() } == kv;
            return if is_plain { Ok(()) } else { wrong("a deletion contains more than its key") };
        }
        check_put(revision, &kv, before).or_else(|what| wrong(&what))
    }

    fn check_meta(&mut self, key: &[u8], value: &[u8]) -> Result<(), String> {
        let mark = match key {
            buckets::SCHEDULED_COMPACTION => &mut self.scheduled,
            buckets::FINISHED_COMPACTION => &mut self.finished,
            buckets::CONSISTENT_INDEX | buckets::TERM if value.len() != 8 => {
                return Err(format!("{} is not 8 bytes long", key.escape_ascii()));
            }
            buckets::STORAGE_VERSION_KEY if !is_version(value) => {
                return Err(format!("storageVersion {} is not a version", value.escape_ascii()));
            }
            _ => return Ok(()),
        };
        match Revision::decode(value) {
            Some((revision, false)) => {
                *mark = Some(revision.main);
                Ok(())
            }
            _ => Err(format!("{} is not a revision", key.escape_ascii())),
        }
    }
}

fn check_put(revision: Revision, kv: &KeyValueRef<'_>, before: Option<Last>) -> Result<(), String> {
    let key = kv.key.escape_ascii();
    if kv.mod_revision != revision.main {
        return Err(format!("the record contains revision {}", kv.mod_revision));
    }
    if !(1..=kv.mod_revision).contains(&kv.create_revision) {
        return Err(format!("key {key} was created at revision {}", kv.create_revision));
    }
    if kv.version < 1 || kv.version > kv.mod_revision - kv.create_revision + 1 {
        return Err(format!("key {key} has version {} since revision {}", kv.version, kv.create_revision));
    }
    match before {
        Some(last) if last.version > 0 && (kv.version, kv.create_revision) != (last.version + 1, last.created) => {
            Err(format!(
                "key {key} has version {} since revision {}, after version {} since revision {}",
                kv.version, kv.create_revision, last.version, last.created
            ))
        }
        Some(last) if last.version == 0 && (kv.version, kv.create_revision) != (1, revision.main) => Err(format!(
            "key {key} has version {} since revision {}, although it was deleted before",
            kv.version, kv.create_revision
        )),
        _ => Ok(()),
    }
}

fn is_version(text: &[u8]) -> bool {
    let Ok(text) = std::str::from_utf8(text) else { return false };
    let number = text.split_once('-').map_or(text, |(number, _)| number);
    number.split('.').count() == 3 && number.split('.').all(|part| part.parse::<u32>().is_ok())
}

//! Objects of changes: their name as a first record, and then the records of a batch.

use std::io::{self, Read as _};

use bytes::{Buf as _, Bytes};
use prost::Message as _;
use xxhash_rust::xxh3::xxh3_64;

use super::{
    encoding::{Encoder, damaged, decoder},
    error::BackupError,
    keys::{Identities, Recipients},
    names::{Object, Timeline},
};
use crate::{
    base::proto::backup::{BackupRecord, Content, RevisionRecord, TablesRecord},
    store::mvcc::table_of,
};

/// Maximum size of the records in one object, in bytes. A restore holds an object in memory.
pub(crate) const OBJECT_BYTES_MAX: u64 = 512 << 20;

/// A checked record.
#[derive(Debug)]
pub(super) enum Change {
    /// A revision, and a hash of it.
    Revision(RevisionRecord, u64),
    Tables(TablesRecord),
}

pub(super) fn encode(
    (timeline, object): (Timeline, &Object),
    records: &[Bytes],
    recipients: &Recipients,
) -> io::Result<Vec<u8>> {
    let mut encoder = Encoder::new(recipients)?;
    encoder.write(&name_record(timeline, object))?;
    records.iter().try_for_each(|record| encoder.write(record))?;
    encoder.finish(None)
}

/// Decodes a whole object, and checks that it has what its name says.
pub(super) fn decode(
    stored: &[u8],
    (timeline, object, url): (Timeline, &Object, &str),
    identities: &Identities,
) -> Result<Vec<Change>, BackupError> {
    let name = name_record(timeline, object);
    let bytes = object.bytes.min(OBJECT_BYTES_MAX) + name.len() as u64;
    let mut content = Vec::new();
    decoder(stored, (object, url), identities)?
        .take(bytes + 1)
        .read_to_end(&mut content)
        .map_err(|e| damaged(url, e))?;
    if !content.starts_with(&name) || content.len() as u64 != bytes {
        return Err(damaged(url, "its content does not match its name"));
    }
    let (mut rest, mut revision, mut changes) =
        (Bytes::from(content).slice(name.len()..), object.from.revision, Vec::new());
    while rest.has_remaining() {
        let record = rest.clone();
        match BackupRecord::decode_length_delimited(&mut rest).map_err(|error| damaged(url, error))?.content {
            Some(Content::Revision(next)) if Some(next.revision) == revision.checked_add(1) && is_valid(&next) => {
                revision = next.revision;
                changes.push(Change::Revision(next, xxh3_64(&record[..record.len() - rest.len()])));
            }
            Some(Content::Revision(_) | Content::Name(_)) => {
                return Err(damaged(url, format!("the record after revision {revision} is invalid")));
            }
            Some(Content::Tables(tables))
                if tables.rows.iter().all(|row| table_of(&row.bucket, &row.key).is_some()) =>
            {
                changes.push(Change::Tables(tables));
            }
            Some(Content::Tables(_)) | None => {
                return Err(BackupError::Refused(format!(
                    "{url} is from a newer version of revgate: use that version"
                )));
            }
        }
    }
    if revision != object.to.revision {
        return Err(damaged(url, format!("it ends at revision {revision}")));
    }
    Ok(changes)
}

fn name_record(timeline: Timeline, object: &Object) -> Vec<u8> {
    let mut record = Vec::new();
    Content::Name(format!("{timeline}/{}", object.name())).append_to(&mut record);
    record
}

fn is_valid(RevisionRecord { revision, pairs, .. }: &RevisionRecord) -> bool {
    !pairs.is_empty() && pairs.iter().all(|kv| kv.version == 0 || kv.mod_revision == *revision)
}

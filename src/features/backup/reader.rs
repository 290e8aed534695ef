//! Downloads and decodes objects, for commands. The functions block, while another thread reads ahead.

use std::{
    collections::VecDeque,
    io::{self, Read},
    sync::Arc,
};

use bytes::{Buf as _, Bytes};
use futures_util::TryStreamExt as _;
use object_store::GetResultPayload;
use tokio::{runtime::Runtime, sync::mpsc};
use tokio_util::task::AbortOnDropHandle;

use super::{
    bucket::Bucket,
    catalog::Catalog,
    changes::{self, Change, OBJECT_BYTES_MAX},
    encoding::{damaged, decoder, read_digest},
    error::BackupError,
    keys::Identities,
    marker::millis,
    names::{Object, Timeline},
    survey::Survey,
};
use crate::base::{
    clock::{Clock, DOUBT_MILLIS_MAX, SystemClock},
    input::format_time,
    proto::backup::StateDigest,
    sha256::Sha256,
    sort,
    task::block_on,
};

/// Limits for the objects that are downloaded before their turn. They hide the round trips to the bucket.
const PREFETCHED_OBJECTS_MAX: usize = 32;
const PREFETCHED_BYTES_MAX: u64 = 32 << 20;
const PREFETCHED_CHUNKS_MAX: usize = 16;
const DECODED_CHUNK_BYTES: usize = 1 << 20;

/// A function that gets the bytes done and the bytes in total.
pub(crate) type Progress<'a> = &'a dyn Fn(u64, u64);

/// The reading side of a backup.
pub(crate) struct Reader {
    pub(super) bucket: Bucket,
    identities: Identities,
    runtime: Runtime,
    pub(super) clock: Arc<dyn Clock>,
    /// True if a selection waits for markers that are due.
    pub(super) waits: bool,
    pub(crate) checks_digest: bool,
    /// The command of the user, for advice: its parts before and after an added option.
    pub(crate) command: Option<[String; 2]>,
}

impl Reader {
    pub(crate) fn new(bucket: Bucket, identities: Identities) -> io::Result<Reader> {
        let runtime = tokio::runtime::Builder::new_multi_thread().worker_threads(1).enable_all().build()?;
        Ok(Reader {
            bucket,
            identities,
            runtime,
            clock: Arc::new(SystemClock::new()),
            waits: true,
            checks_digest: true,
            command: None,
        })
    }

    /// Returns the current time, in milliseconds since the Unix epoch. The bucket overrules the clock of this machine.
    pub(crate) fn now(&self) -> u64 {
        let own = millis(self.clock.unix_time());
        self.bucket.clock.read().filter(|reading| reading.contradicts(own)).map_or(own, |reading| reading.millis)
    }

    /// Fails if the clocks of this machine and of the bucket differ by more than seconds.
    pub(crate) fn check_clock(&self) -> Result<(), BackupError> {
        block_on(&self.runtime, self.bucket.timelines())?;
        let own = millis(self.clock.unix_time());
        let Some(other) = Some(self.now()).filter(|now| now.abs_diff(own) > DOUBT_MILLIS_MAX) else { return Ok(()) };
        let [own, other] = [own, other].map(format_time);
        Err(BackupError::Refused(format!(
            "the clock of this machine shows {own}, and that of the bucket {other}: correct the clock, or give a date \
             instead of a relative time"
        )))
    }

    /// Returns all timelines that have objects, in the order in which they began.
    pub(crate) fn catalogs(&self) -> Result<Vec<Catalog>, BackupError> {
        Ok(self.survey(true)?.1.into_iter().filter(|catalog| catalog.lifetime().is_some()).collect())
    }

    /// Returns the markers and all timelines. Unless `is_complete`, the timelines lack the older changes.
    pub(super) fn survey(&self, is_complete: bool) -> Result<(Survey, Vec<Catalog>), BackupError> {
        let (folders, mut survey) = (block_on(&self.runtime, self.bucket.timelines())?, Survey::default());
        // The markers come first, so that the lists have all objects that they announce.
        block_on(&self.runtime, survey.refresh(&self.bucket, &folders))?;
        if let Some(url) = survey.denied {
            return Err(BackupError::Denied { url });
        }
        let mut catalogs = Vec::new();
        for timeline in survey.timelines(&folders) {
            catalogs.push(self.catalog(timeline, is_complete)?.with_marker(survey.marker(timeline).cloned()));
        }
        catalogs.retain(|catalog| catalog.lifetime().is_some() || survey.is_expected(catalog.timeline));
        sort::by_key(&mut catalogs, |catalog| (catalog.first_sequence(), catalog.lifetime()));
        if catalogs.iter().all(|catalog| catalog.lifetime().is_none()) {
            let url = self.bucket.url();
            return Err(BackupError::Refused(format!("{url} contains no backup: use the URL of --backup-url")));
        }
        Ok((survey, catalogs))
    }

    /// Returns the sequence number of the newest marker.
    pub(super) fn last_sequence(&self) -> Result<u64, BackupError> {
        let (names, _) = block_on(&self.runtime, self.bucket.markers(&[]))?;
        Ok(names.iter().map(|name| name.sequence).max().unwrap_or(0))
    }

    pub(super) fn catalog(&self, timeline: Timeline, is_complete: bool) -> Result<Catalog, BackupError> {
        match is_complete {
            true => block_on(&self.runtime, Catalog::complete(&self.bucket, timeline)),
            false => block_on(&self.runtime, Catalog::recent(&self.bucket, timeline)),
        }
    }

    /// Passes the data file in a snapshot to `write`, in chunks with their offsets. The data is valid only if this
    /// function succeeds. Returns the digest of the state, if the snapshot has one.
    pub(super) fn read_snapshot(
        &self,
        (timeline, object): (Timeline, &Object),
        write: &mut impl FnMut(&[u8], u64) -> Result<(), BackupError>,
    ) -> Result<Option<StateDigest>, BackupError> {
        let url = self.bucket.url_of(timeline, object);
        let mut download = self.download(timeline, object)?;
        let mut read = || {
            let mut content = decoder(&mut download, (object, &url), &self.identities)?.single_frame();
            let (mut sha256, mut chunk, mut offset) = (Sha256::new(), vec![0; DECODED_CHUNK_BYTES], 0);
            let file_bytes = object.bytes.saturating_sub(Sha256::BYTES as u64);
            while offset < file_bytes {
                let chunk = &mut chunk[..(file_bytes - offset).min(DECODED_CHUNK_BYTES as u64) as usize];
                content.read_exact(chunk).map_err(|error| damaged(&url, error))?;
                sha256.update(chunk);
                write(chunk, offset)?;
                offset += chunk.len() as u64;
            }
            let mut hash = Vec::new();
            content.by_ref().take(Sha256::BYTES as u64 + 1).read_to_end(&mut hash).map_err(|e| damaged(&url, e))?;
            if sha256.finish()[..] != hash {
                return Err(damaged(&url, "its SHA-256 does not match"));
            }
            read_digest(content.finish()).map_err(|error| damaged(&url, error))
        };
        let result = read();
        // The decoders cannot tell a broken connection from damage.
        download.failure.map_or(result, Err)
    }

    /// Returns the content of each object, in order.
    pub(super) fn read_changes<'a>(
        &'a self,
        timeline: Timeline,
        objects: &'a [Object],
    ) -> impl Iterator<Item = (&'a Object, Result<Vec<Change>, BackupError>)> {
        let (mut waiting, mut started, mut bytes) = (objects.iter().peekable(), VecDeque::new(), 0_u64);
        std::iter::from_fn(move || {
            while let Some(object) = waiting.next_if(|next| {
                let fits = bytes.saturating_add(next.stored_bytes) <= PREFETCHED_BYTES_MAX;
                started.is_empty() || (fits && started.len() < PREFETCHED_OBJECTS_MAX)
            }) {
                bytes += object.stored_bytes;
                let task = self.runtime.spawn(fetch(self.bucket.clone(), timeline, *object));
                started.push_back((object, AbortOnDropHandle::new(task)));
            }
            let (object, task) = started.pop_front()?;
            bytes -= object.stored_bytes;
            let stored = block_on(&self.runtime, task);
            let stored = stored.unwrap_or_else(|error| Err(self.bucket.failure("read from", error.to_string())));
            let url = self.bucket.url_of(timeline, object);
            Some((
                object,
                stored.and_then(|stored| changes::decode(&stored, (timeline, object, &url), &self.identities)),
            ))
        })
    }

    fn download(&self, timeline: Timeline, object: &Object) -> Result<Download<'_>, BackupError> {
        let source = match block_on(&self.runtime, self.bucket.get(timeline, object))?.payload {
            GetResultPayload::File(file, _) => Source::File(file),
            GetResultPayload::Stream(mut body) => {
                let (bucket, (sender, chunks)) = (self.bucket.clone(), mpsc::channel(PREFETCHED_CHUNKS_MAX));
                self.runtime.spawn(async move {
                    while let Some(chunk) = bucket.request("read from", 0, body.try_next()).await.transpose() {
                        if sender.send(chunk).await.is_err() {
                            return;
                        }
                    }
                });
                Source::Chunks(chunks, Bytes::new())
            }
        };
        Ok(Download { bucket: &self.bucket, source, failure: None })
    }
}

async fn fetch(bucket: Bucket, timeline: Timeline, object: Object) -> Result<Vec<u8>, BackupError> {
    let response = bucket.get(timeline, &object).await?;
    if response.meta.size > object.bytes.min(OBJECT_BYTES_MAX) * 2 + DECODED_CHUNK_BYTES as u64 {
        return Err(damaged(&bucket.url_of(timeline, &object), "it is too large"));
    }
    if let GetResultPayload::File(..) = response.payload {
        // As a stream, a file would come in small chunks, each from another thread.
        return bucket.request("read from", object.stored_bytes as usize, response.bytes()).await.map(Vec::from);
    }
    let (mut stored, mut body) = (Vec::with_capacity(response.meta.size as usize), response.into_stream());
    while let Some(chunk) = bucket.request("read from", 0, body.try_next()).await? {
        stored.extend_from_slice(&chunk);
    }
    Ok(stored)
}

/// The stored bytes of a large object.
struct Download<'a> {
    bucket: &'a Bucket,
    source: Source,
    failure: Option<BackupError>,
}

enum Source {
    File(std::fs::File),
    /// The coming chunks, and the rest of the current one.
    Chunks(mpsc::Receiver<Result<Bytes, BackupError>>, Bytes),
}

impl Read for Download<'_> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let result = match &mut self.source {
            Source::File(file) => {
                file.read(buffer).map_err(|error| self.bucket.failure("read from", error.to_string()))
            }
            Source::Chunks(chunks, rest) => loop {
                if rest.has_remaining() {
                    let length = rest.len().min(buffer.len());
                    rest.copy_to_slice(&mut buffer[..length]);
                    break Ok(length);
                }
                match chunks.blocking_recv() {
                    Some(Ok(chunk)) => *rest = chunk,
                    Some(Err(error)) => break Err(error),
                    None => break Ok(0),
                }
            },
        };
        result.map_err(|error| io::Error::other(self.failure.insert(error).to_string()))
    }
}

//! Requests to the place of a backup. Each has a time limit, so a bucket that stops responding causes an error.

mod markers;

use std::{
    fmt, io,
    path::PathBuf,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
    time::Duration,
};

use futures_util::{FutureExt as _, StreamExt as _, TryStreamExt as _, stream, stream::BoxStream};
use object_store::{GetResult, MultipartUpload, ObjectStore, ObjectStoreExt as _, PutPayload, path::Path};
use tokio::time::timeout;

use super::{
    clock::BucketClock,
    error::BackupError,
    http::Retries,
    names::{Kind, Object, Timeline, index_prefix},
    private_upload::{self, PrivateUpload},
    staged,
};
use crate::{
    base::{sort, task},
    net::with_causes,
};

/// Slowest upload that stays within its time limit.
const UPLOAD_BYTES_PER_SECOND_MIN: usize = 32 << 10;
/// Maximum number of objects in one request to delete. It is the limit of S3.
const DELETED_OBJECTS_MAX: usize = 1_000;
/// Maximum number of objects in a list: more than a year of changes.
const LISTED_OBJECTS_MAX: usize = 40_000_000;

/// A folder in an object store. Cheap to clone.
#[derive(Clone)]
pub(crate) struct Bucket {
    store: Arc<dyn ObjectStore>,
    folder: Path,
    url: Arc<str>,
    /// The folder, if it is in the file system.
    directory: Option<Arc<PathBuf>>,
    fallback: Option<Arc<Fallback>>,
    retries: Retries,
    pub(super) clock: BucketClock,
}

/// A client that sends checksums, which Object Lock requires, and deletes objects one by one. Other servers refuse the
/// checksums, so each kind of request uses it only after a refusal.
struct Fallback {
    store: Arc<dyn ObjectStore>,
    uploads: AtomicBool,
}

impl Bucket {
    pub(crate) fn new(store: Arc<dyn ObjectStore>, folder: Path, url: String) -> Bucket {
        Bucket {
            store,
            folder,
            url: url.into(),
            directory: None,
            fallback: None,
            retries: Retries::Few,
            clock: BucketClock::default(),
        }
    }

    pub(super) fn with_clock(self, clock: BucketClock) -> Bucket {
        Bucket { clock, ..self }
    }

    pub(super) fn with_fallback(self, store: Arc<dyn ObjectStore>, retries: Retries) -> Bucket {
        Bucket { fallback: Some(Arc::new(Fallback { store, uploads: AtomicBool::new(false) })), retries, ..self }
    }

    pub(super) fn in_directory(self, directory: PathBuf) -> Bucket {
        Bucket { directory: Some(Arc::new(directory)), ..self }
    }

    pub(crate) fn url(&self) -> &str {
        &self.url
    }

    pub(crate) fn url_of(&self, timeline: Timeline, object: &Object) -> String {
        format!("{}/{timeline}/{}/{}", self.url, object.kind.folder(), object.name())
    }

    /// Returns all timelines, ordered by lineage and branch.
    pub(crate) async fn timelines(&self) -> Result<Vec<Timeline>, BackupError> {
        let listed = self.request("list", 0, self.store.list_with_delimiter(Some(&self.folder))).await?;
        let folders = listed.common_prefixes.iter().filter_map(|folder| folder.filename()?.parse().ok());
        let mut timelines: Vec<Timeline> = folders.collect();
        sort::ascending(&mut timelines);
        Ok(timelines)
    }

    /// Returns the objects that end at a log index or later, in order.
    pub(crate) async fn list(&self, timeline: Timeline, kind: Kind, index: u64) -> Result<Vec<Object>, BackupError> {
        let mut objects: Vec<_> =
            self.objects(timeline, kind, index).take(LISTED_OBJECTS_MAX + 1).try_collect().await?;
        if objects.len() > LISTED_OBJECTS_MAX {
            return Err(self.failure("list", format!("it has more than {LISTED_OBJECTS_MAX} objects")));
        }
        sort::ascending(&mut objects);
        Ok(objects)
    }

    /// Deletes the objects that end at or below a log index. Returns their number.
    pub(crate) async fn delete_through(
        &self,
        timeline: Timeline,
        kind: Kind,
        index: u64,
    ) -> Result<usize, BackupError> {
        let old = self.objects(timeline, kind, 0).try_filter(|object| std::future::ready(object.to.index <= index));
        let (mut groups, mut count) = (old.try_chunks(DELETED_OBJECTS_MAX), 0);
        while let Some(group) = groups.try_next().await.map_err(|error| error.1)? {
            self.delete(group.iter().map(|object| self.path_of(timeline, object)).collect()).await?;
            count += group.len();
        }
        Ok(count)
    }

    pub(super) async fn put(&self, timeline: Timeline, object: &Object, data: Vec<u8>) -> Result<(), BackupError> {
        self.put_at(&self.path_of(timeline, object), data.into()).await
    }

    async fn put_at(&self, path: &Path, data: PutPayload) -> Result<(), BackupError> {
        let bytes = data.content_length();
        if let Some(file) = self.file_of(path) {
            return self.request("upload to", bytes, private_upload::put(file, data)).await;
        }
        let Err(error) = self.request("upload to", bytes, self.upload_store().put(path, data.clone())).await else {
            return Ok(());
        };
        if !self.adapt_to(&error) {
            return Err(error);
        }
        self.request("upload to", bytes, self.upload_store().put(path, data)).await.map(drop)
    }

    fn upload_store(&self) -> &Arc<dyn ObjectStore> {
        self.fallback
            .as_ref()
            .filter(|fallback| fallback.uploads.load(Ordering::Relaxed))
            .map_or(&self.store, |fallback| &fallback.store)
    }

    /// Makes uploads send checksums if an error asks for them. Returns true if that is a change.
    pub(super) fn adapt_to(&self, error: &BackupError) -> bool {
        let text = error.to_string().to_lowercase();
        ["md5", "x-amz-checksum", "object lock"].iter().any(|word| text.contains(word))
            && self.fallback.as_ref().is_some_and(|fallback| !fallback.uploads.swap(true, Ordering::Relaxed))
    }

    async fn delete(&self, paths: Vec<Path>) -> Result<(), BackupError> {
        match (self.delete_with(&self.store, paths.clone()).await, &self.fallback) {
            (Err(_), Some(fallback)) => self.delete_with(&fallback.store, paths).await,
            (result, _) => result,
        }
    }

    async fn delete_with(&self, store: &Arc<dyn ObjectStore>, paths: Vec<Path>) -> Result<(), BackupError> {
        let (count, mut results) = (paths.len(), store.delete_stream(stream::iter(paths).map(Ok).boxed()));
        let is_bulk = self.fallback.is_some() && Arc::ptr_eq(store, &self.store);
        // Another member may delete the same objects. For a bulk request, "not found" concerns the request itself.
        let checked = |result| if is_not_found(&result) && !is_bulk { Ok(None) } else { result };
        for _ in 0..count {
            self.request("delete from", 0, results.try_next().map(checked)).await?;
        }
        Ok(())
    }

    pub(super) async fn begin_parts(
        &self,
        timeline: Timeline,
        object: &Object,
    ) -> Result<Box<dyn MultipartUpload>, BackupError> {
        let path = self.path_of(timeline, object);
        match self.file_of(&path) {
            Some(file) => Ok(Box::new(self.request("upload to", 0, PrivateUpload::begin(file)).await?)),
            None => self.request("upload to", 0, self.upload_store().put_multipart(&path)).await,
        }
    }

    /// Returns the file of an object, if the bucket is a directory.
    fn file_of(&self, path: &Path) -> Option<PathBuf> {
        let directory = PathBuf::clone(self.directory.as_ref()?);
        Some(path.prefix_match(&self.folder)?.fold(directory, |dir, name| dir.join(name.as_ref())))
    }

    /// Removes the files that crashes have left in a directory. In S3, a rule of the bucket does this.
    pub(super) async fn remove_abandoned_uploads(&self) -> Result<(), BackupError> {
        self.with_directory("delete from", 0, staged::remove_abandoned).await.map(drop)
    }

    /// Syncs an upload after a part of this size, and returns the bytes on the disk. Only a directory needs this.
    pub(super) async fn sync_parts(
        &self,
        timeline: Timeline,
        object: &Object,
        part_bytes: usize,
    ) -> Result<Option<u64>, BackupError> {
        let (kind, name) = (object.kind, object.name());
        self.with_directory("upload to", part_bytes, move |root| {
            staged::sync(&root.join(timeline.to_string()).join(kind.folder()), &name)
        })
        .await
    }

    /// Calls `work` on another thread, if the bucket is a directory.
    async fn with_directory<T: Send + 'static>(
        &self,
        action: &'static str,
        bytes: usize,
        work: impl FnOnce(&std::path::Path) -> io::Result<T> + Send + 'static,
    ) -> Result<Option<T>, BackupError> {
        let Some(directory) = self.directory.clone() else { return Ok(None) };
        let task = task::spawn_blocking(move || work(&directory));
        let result = self.request(action, bytes, async { Ok(task.await?) }).await?;
        result.map(Some).map_err(|error| self.failure(action, error.to_string()))
    }

    pub(super) async fn get(&self, timeline: Timeline, object: &Object) -> Result<GetResult, BackupError> {
        let path = self.path_of(timeline, object);
        match self.request("read from", 0, async { Ok(self.store.get(&path).await) }).await? {
            result if is_not_found(&result) => {
                Err(BackupError::Damaged { url: self.url_of(timeline, object), what: "is missing".into() })
            }
            result => result.map_err(|error| self.failure("read from", with_causes(&error))),
        }
    }

    /// Waits for a request that sends this many bytes.
    pub(super) async fn request<T>(
        &self,
        action: &'static str,
        bytes: usize,
        request: impl Future<Output = object_store::Result<T>>,
    ) -> Result<T, BackupError> {
        let limit = self.retries.time_max() + Duration::from_secs((bytes / UPLOAD_BYTES_PER_SECOND_MIN) as u64);
        match timeout(limit, request).await {
            Ok(result) => result.map_err(|error| self.failure(action, with_causes(&error))),
            Err(_) => Err(self.failure(action, format!("no response within {limit:?}"))),
        }
    }

    pub(super) fn failure(&self, action: &'static str, reason: String) -> BackupError {
        BackupError::Bucket { action, url: self.url.to_string(), reason }
    }

    /// Returns the objects that end at a log index or later, in any order.
    fn objects(&self, timeline: Timeline, kind: Kind, index: u64) -> BoxStream<'_, Result<Object, BackupError>> {
        let folder = self.folder_of(timeline, kind);
        let files = self.store.list_with_offset(Some(&folder), &folder.clone().join(index_prefix(index)));
        let files = stream::try_unfold(files, move |mut files| async move {
            Ok(self.request("list", 0, files.try_next()).await?.map(|file| (file, files)))
        });
        let parse = move |file: object_store::ObjectMeta| {
            let object = file.location.filename().and_then(|name| Object::parse(kind, name, file.size));
            std::future::ready(Ok(object.filter(|object| self.path_of(timeline, object) == file.location)))
        };
        files.try_filter_map(parse).boxed()
    }

    fn folder_of(&self, timeline: Timeline, kind: Kind) -> Path {
        self.folder.clone().join(timeline.to_string()).join(kind.folder())
    }

    fn path_of(&self, timeline: Timeline, object: &Object) -> Path {
        self.folder_of(timeline, object.kind).join(object.name())
    }
}

/// Shows no credentials.
impl fmt::Debug for Bucket {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.url)
    }
}

fn is_not_found<T>(result: &object_store::Result<T>) -> bool {
    matches!(result, Err(object_store::Error::NotFound { .. }))
}

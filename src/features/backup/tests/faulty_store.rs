//! An object store in memory whose requests fail, hang, or take effect without a response.

use std::{
    fmt,
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering},
    },
    time::Duration,
};

use async_trait::async_trait;
use futures_util::{FutureExt as _, StreamExt as _, TryFutureExt as _, future::BoxFuture, stream::BoxStream};
use object_store::{
    CopyOptions, GetOptions, GetResult, ListResult, MultipartUpload, ObjectMeta, ObjectStore, PutMultipartOptions,
    PutOptions, PutPayload, PutResult, Result, UploadPart, memory::InMemory, path::Path,
};
use parking_lot::Mutex;
use tokio::time::Instant;

use crate::{
    base::clock::{Clock as _, ManualClock, SystemClock},
    features::backup::{Identities, Reader, Recipients, Writer, bucket::Bucket, clock::BucketClock},
};

/// The chance of each fault, in percent of the requests.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct BucketFaults {
    pub(crate) refused: u8,
    /// The request takes effect, and reports a failure.
    pub(crate) unanswered: u8,
    /// The request takes effect after up to [`DELAY_MAX`], even if its sender has given up or crashed.
    pub(crate) delayed: u8,
}

pub(crate) const DELAY_MAX: Duration = Duration::from_secs(25);

/// Cheap to clone.
#[derive(Clone, Debug, Default)]
pub(crate) struct FaultyStore {
    objects: Arc<InMemory>,
    pub(crate) faults: Arc<Mutex<BucketFaults>>,
    /// A moment, and the time of the bucket's clock at it. Without this, responses have no date.
    pub(crate) epoch: Option<(Instant, Duration)>,
    /// Time for which all machines have been suspended.
    pub(crate) slept: Arc<Mutex<Duration>>,
    clock: BucketClock,
    pub(crate) requests: Arc<AtomicU64>,
}

impl FaultyStore {
    pub(crate) fn writer(&self) -> Writer {
        Writer { bucket: self.bucket(), recipients: Recipients::default() }
    }

    pub(crate) fn reader(&self) -> Reader {
        self.reader_with(Identities::default(), SystemClock::new().unix_time())
    }

    /// Returns a reader that sees no faults, and whose clock stands at `now`.
    pub(crate) fn reader_with(&self, identities: Identities, now: Duration) -> Reader {
        let (store, clock) =
            (FaultyStore { objects: self.objects.clone(), ..Default::default() }, ManualClock::default());
        clock.advance(now);
        let mut reader = Reader::new(store.bucket(), identities).unwrap();
        (reader.clock, reader.waits) = (Arc::new(clock), false);
        reader
    }

    fn bucket(&self) -> Bucket {
        let clock = BucketClock::default();
        let store = Arc::new(FaultyStore { clock: clock.clone(), ..self.clone() });
        Bucket::new(store, "folder".into(), "s3://bucket/folder".into()).with_clock(clock)
    }

    fn request<T: Send + 'static, F: Future<Output = Result<T>> + Send + 'static>(
        &self,
        request: impl FnOnce(Arc<InMemory>) -> F,
    ) -> BoxFuture<'static, Result<T>> {
        let BucketFaults { refused, unanswered, delayed } = *self.faults.lock();
        let [is_refused, is_unanswered, is_delayed] =
            [refused, unanswered, delayed].map(|percent| percent > 0 && fastrand::u8(..100) < percent);
        self.requests.fetch_add(1, Ordering::Relaxed);
        if let Some((at, time)) = self.epoch.filter(|_| !is_refused) {
            self.clock.record((time + at.elapsed() + *self.slept.lock()).as_secs() as i64 * 1_000, Instant::now());
        }
        let failure = || Err(object_store::Error::Generic { store: "test", source: "injected fault".into() });
        let request = request(Arc::clone(&self.objects));
        async move {
            let result = match (is_refused, is_delayed) {
                (true, _) => failure(),
                (false, true) => {
                    let delay = DELAY_MAX.mul_f64(fastrand::f64().powi(3));
                    tokio::spawn(tokio::time::sleep(delay).then(|()| request)).await.unwrap_or_else(|_| failure())
                }
                (false, false) => request.await,
            };
            if is_unanswered { failure() } else { result }
        }
        .boxed()
    }
}

impl fmt::Display for FaultyStore {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("faulty store")
    }
}

#[async_trait]
impl ObjectStore for FaultyStore {
    async fn put_opts(&self, path: &Path, payload: PutPayload, options: PutOptions) -> Result<PutResult> {
        let path = path.clone();
        self.request(|objects| async move { objects.put_opts(&path, payload, options).await }).await
    }

    async fn put_multipart_opts(&self, path: &Path, _: PutMultipartOptions) -> Result<Box<dyn MultipartUpload>> {
        self.request(|_| async { Ok(()) }).await?;
        Ok(Box::new(Parts { store: self.clone(), path: path.clone(), parts: Vec::new() }))
    }

    async fn get_opts(&self, path: &Path, options: GetOptions) -> Result<GetResult> {
        let path = path.clone();
        self.request(|objects| async move { objects.get_opts(&path, options).await }).await
    }

    fn delete_stream(&self, paths: BoxStream<'static, Result<Path>>) -> BoxStream<'static, Result<Path>> {
        let store = self.clone();
        let delete = move |path| {
            let one = futures_util::stream::iter([path]).boxed();
            store.request(|objects| async move { objects.delete_stream(one).next().await.unwrap() })
        };
        paths.then(delete).boxed()
    }

    fn list(&self, prefix: Option<&Path>) -> BoxStream<'static, Result<ObjectMeta>> {
        let prefix = prefix.cloned();
        self.request(|objects| async move { Ok(objects.list(prefix.as_ref())) }).try_flatten_stream().boxed()
    }

    async fn list_with_delimiter(&self, prefix: Option<&Path>) -> Result<ListResult> {
        let prefix = prefix.cloned();
        self.request(|objects| async move { objects.list_with_delimiter(prefix.as_ref()).await }).await
    }

    async fn copy_opts(&self, from: &Path, to: &Path, options: CopyOptions) -> Result<()> {
        self.objects.copy_opts(from, to, options).await
    }
}

#[derive(Debug)]
struct Parts {
    store: FaultyStore,
    path: Path,
    parts: Vec<PutPayload>,
}

#[async_trait]
impl MultipartUpload for Parts {
    fn put_part(&mut self, part: PutPayload) -> UploadPart {
        self.parts.push(part);
        self.store.request(|_| async { Ok(()) })
    }

    async fn complete(&mut self) -> Result<PutResult> {
        let payload = self.parts.drain(..).flatten().collect();
        self.store.put_opts(&self.path, payload, PutOptions::default()).await
    }

    async fn abort(&mut self) -> Result<()> {
        self.parts.clear();
        Ok(())
    }
}

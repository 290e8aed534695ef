//! Many WebSocket watchers on one thread.

use std::{
    cell::RefCell,
    io,
    net::SocketAddr,
    rc::Rc,
    sync::{
        Arc,
        atomic::{AtomicU64, AtomicUsize, Ordering},
    },
    thread,
    time::{Duration, Instant},
};

use tokio::{net::TcpStream, sync::Semaphore, task::LocalSet};
use tokio_util::sync::CancellationToken;

use super::{
    frames::{self, Frames},
    micros,
    puts::{Puts, number_of},
};

/// Size of the read buffer that all watchers share.
const READ_BUFFER_BYTES: usize = 256 * 1024;
/// Maximum number of concurrent handshakes.
const CONNECTING_MAX: usize = 64;
const POLL_INTERVAL: Duration = Duration::from_millis(1);

#[derive(Clone)]
pub(crate) struct WatchOptions {
    pub(crate) count: usize,
    /// Watched prefixes. Each watcher has one of them.
    pub(crate) prefixes: Vec<String>,
    /// First revision to watch. 0 means the next one.
    pub(crate) start_revision: u64,
    /// Send times of the puts, and the number of the first put whose latency is measured.
    pub(crate) measured: Option<(Arc<Puts>, Arc<AtomicUsize>)>,
    /// Gets a permit whenever all watchers have received a put.
    pub(crate) permits: Option<Arc<Semaphore>>,
    /// Watchers start reading when this is cancelled.
    pub(crate) reading: CancellationToken,
    /// True if the thread has a low priority, so that it does not delay other measurements.
    pub(crate) in_background: bool,
    /// True if the watchers use `/kv`, from the next revision on.
    pub(crate) is_kv: bool,
}

/// Counters of all watchers.
#[derive(Default)]
struct Counters {
    created: AtomicUsize,
    events: AtomicU64,
    /// Events that were out of order, missing or repeated. Only valid if all changed keys are watched.
    disorder: AtomicU64,
}

/// Open watchers.
pub(crate) struct Watchers {
    thread: thread::JoinHandle<Vec<u32>>,
    counters: Arc<Counters>,
    stop: CancellationToken,
    watchers: usize,
}

impl Watchers {
    /// Opens all watchers, and waits until the server has created them.
    pub(crate) fn open(address: SocketAddr, options: &WatchOptions) -> Watchers {
        let (counters, stop) = (Arc::new(Counters::default()), CancellationToken::new());
        let thread = {
            let (options, counters, stop) = (options.clone(), Arc::clone(&counters), stop.clone());
            thread::spawn(move || {
                if options.in_background {
                    revgate::testing::lower_priority();
                }
                run(address, &options, &counters, &stop)
            })
        };
        let watchers = Watchers { thread, counters, stop, watchers: options.count };
        watchers.wait(
            |watchers| watchers.counters.created.load(Ordering::SeqCst) == watchers.watchers,
            Duration::from_secs(300),
        );
        watchers
    }

    /// Returns the total number of events that the watchers have received.
    pub(crate) fn events(&self) -> u64 {
        self.counters.events.load(Ordering::Relaxed)
    }

    /// Waits for `events` events. Returns false if they do not arrive within `limit`.
    pub(crate) fn wait_events(&self, events: u64, limit: Duration) -> bool {
        self.wait_until(|watchers| watchers.events() >= events, limit)
    }

    /// Closes all connections. Returns the latencies in microseconds, sorted, and the number of events that were out of
    /// order, missing or repeated.
    pub(crate) fn stop(self) -> (Vec<u32>, u64) {
        self.stop.cancel();
        let latencies = self.thread.join().unwrap();
        (latencies, self.counters.disorder.load(Ordering::SeqCst))
    }

    fn wait(&self, reached: impl Fn(&Watchers) -> bool, limit: Duration) {
        assert!(self.wait_until(reached, limit), "not all watchers were created after {limit:?}");
    }

    fn wait_until(&self, reached: impl Fn(&Watchers) -> bool, limit: Duration) -> bool {
        let deadline = Instant::now() + limit;
        while !reached(self) {
            if Instant::now() > deadline || self.thread.is_finished() {
                return reached(self);
            }
            thread::sleep(POLL_INTERVAL);
        }
        true
    }
}

/// State that all watchers share.
struct Shared {
    options: WatchOptions,
    counters: Arc<Counters>,
    read_buffer: RefCell<Vec<u8>>,
    latencies: RefCell<Vec<u32>>,
    /// For each put, the number of watchers that have received its event.
    received: RefCell<Vec<usize>>,
}

fn run(address: SocketAddr, options: &WatchOptions, counters: &Arc<Counters>, stop: &CancellationToken) -> Vec<u32> {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
    let shared = Rc::new(Shared {
        options: options.clone(),
        counters: Arc::clone(counters),
        read_buffer: RefCell::new(vec![0; READ_BUFFER_BYTES]),
        latencies: RefCell::default(),
        received: RefCell::default(),
    });
    let tasks = LocalSet::new();
    let connecting = Rc::new(Semaphore::new(CONNECTING_MAX));
    for watcher in 0..options.count {
        let (shared, connecting) = (Rc::clone(&shared), Rc::clone(&connecting));
        tasks.spawn_local(async move {
            let stream = {
                let _permit = connecting.acquire().await;
                shared.open(address, watcher).await
            };
            shared.follow(stream).await;
        });
    }
    runtime.block_on(tasks.run_until(stop.cancelled()));
    drop(tasks);
    let mut latencies = shared.latencies.take();
    latencies.sort_unstable();
    latencies
}

impl Shared {
    /// Opens a watcher and waits until the server has created it. The message that confirms the creation contains no
    /// events.
    async fn open(&self, address: SocketAddr, watcher: usize) -> (TcpStream, Frames, Progress) {
        let encode = |text: &str| base64_simd::STANDARD.encode_to_string(text);
        let prefix = &self.options.prefixes[watcher % self.options.prefixes.len()];
        if self.options.is_kv {
            let stream = frames::connect(address, &format!("/kv/{prefix}?watch")).await;
            self.counters.created.fetch_add(1, Ordering::SeqCst);
            return (stream, Frames::default(), Progress { created: true, revision: 0 });
        }
        let mut stream = frames::connect(address, "/v3/watch").await;
        let mut end = prefix.as_bytes().to_vec();
        *end.last_mut().unwrap() += 1;
        let (key, end) = (encode(prefix), base64_simd::STANDARD.encode_to_string(&end));
        let start = match self.options.start_revision {
            0 => String::new(),
            revision => format!(r#","start_revision":"{revision}""#),
        };
        let create = format!(r#"{{"create_request":{{"key":"{key}","range_end":"{end}"{start}}}}}"#);
        frames::send_text(&mut stream, &create).await;
        let (mut frames, mut progress) = (Frames::default(), Progress::default());
        while !progress.created {
            assert!(
                self.read(&mut stream, &mut frames, &mut progress).await,
                "the server closed a watch before it was created"
            );
        }
        self.counters.created.fetch_add(1, Ordering::SeqCst);
        (stream, frames, progress)
    }

    async fn follow(&self, (mut stream, mut frames, mut progress): (TcpStream, Frames, Progress)) {
        self.options.reading.cancelled().await;
        while self.read(&mut stream, &mut frames, &mut progress).await {}
        eprintln!("the server closed a watch after revision {}", progress.revision);
    }

    /// Reads available data. Returns false if the connection is closed.
    async fn read(&self, stream: &mut TcpStream, frames: &mut Frames, progress: &mut Progress) -> bool {
        if stream.readable().await.is_err() {
            return false;
        }
        let pings = {
            let read_buffer = &mut *self.read_buffer.borrow_mut();
            match stream.try_read(read_buffer) {
                Ok(0) => return false,
                Ok(read) => frames.take(&read_buffer[..read], &mut |message| self.take(message, progress)),
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => Ok(0),
                Err(error) => Err(error),
            }
        };
        let Ok(pings) = pings else { return false };
        for _ in 0..pings {
            if frames::pong(stream).await.is_err() {
                return false;
            }
        }
        true
    }

    fn take(&self, message: &[u8], progress: &mut Progress) {
        if !progress.created {
            progress.created = frames::find(message, b"\"created\"").is_some();
            return;
        }
        let mut events = 0;
        frames::events(message, |revision, value| {
            events += 1;
            if progress.revision != 0 && revision != progress.revision + 1 {
                self.counters.disorder.fetch_add(1, Ordering::Relaxed);
            }
            progress.revision = revision;
            self.measure(value);
        });
        self.counters.events.fetch_add(events, Ordering::Relaxed);
    }

    fn measure(&self, value: &[u8]) {
        let Some((puts, from)) = &self.options.measured else { return };
        let number = number_of(value);
        if number >= from.load(Ordering::Relaxed) {
            self.latencies.borrow_mut().push(micros(puts.since(number)));
        }
        let Some(permits) = &self.options.permits else { return };
        let mut received = self.received.borrow_mut();
        if received.len() <= number {
            received.resize(number + 1, 0);
        }
        received[number] += 1;
        if received[number] == self.options.count {
            permits.add_permits(1);
        }
    }
}

/// Progress of one watcher.
#[derive(Default)]
struct Progress {
    created: bool,
    revision: u64,
}

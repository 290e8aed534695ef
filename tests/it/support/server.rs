//! Runs the real binary as a child process, with a data directory of the test.
//!
//! `REVGATE_TEST_BINARY` selects another program to test. It must accept the same flags and print the same first line.
//! The script `tests/clients/etcd-as-revgate` uses this to run the tests of the API against a real etcd.

use std::{
    env,
    ffi::OsString,
    fs::OpenOptions,
    io::{BufRead, BufReader, Read, Write as _},
    net::SocketAddr,
    path::Path,
    process::{Child, Command, ExitStatus, Stdio},
    sync::{Arc, Condvar, Mutex},
    thread,
    time::{Duration, Instant},
};

use super::{Client, watchdog};

/// Maximum time for a server to become ready, or to refuse the start.
const START_MAX: Duration = Duration::from_secs(60);
/// Maximum time for a server to stop.
const STOP_MAX: Duration = Duration::from_secs(60);
/// Maximum time for a response, or for the next line of a stream.
pub(crate) const ANSWER_MAX: Duration = Duration::from_secs(60);
/// Interval between two checks of a condition.
const POLL_INTERVAL: Duration = Duration::from_millis(2);

const LISTEN_FLAG: &str = "--listen-client-urls";

/// Returns true if the name of the tested program starts with `etcd`. Tests then skip the guarantees that only revgate
/// makes. A renamed copy of revgate gets all checks.
pub(crate) fn is_foreign() -> bool {
    Path::new(&binary()).file_name().unwrap().as_encoded_bytes().starts_with(b"etcd")
}

/// Returns true if the calling test must return at once, because it applies only to revgate. The harness counts such a
/// test as passed, so its name is appended to the file `REVGATE_TEST_OMITTED`, for the script that counts the results.
pub(crate) fn is_omitted() -> bool {
    if is_foreign()
        && let Some(path) = env::var_os("REVGATE_TEST_OMITTED")
    {
        let line = format!("{}\n", thread::current().name().unwrap());
        // A single write keeps the lines of concurrent tests apart.
        OpenOptions::new().create(true).append(true).open(path).unwrap().write_all(line.as_bytes()).unwrap();
    }
    is_foreign()
}

/// Returns the expected HTTP status and gRPC code of a client error that etcd reports as an unknown server error.
pub(crate) fn refusal(status: u16, code: u64) -> (u16, u64) {
    if is_foreign() { (500, 2) } else { (status, code) }
}

/// Calls `look` until it returns a value. Panics with `what` after `limit`.
pub(crate) fn wait_until<T>(what: &str, limit: Duration, mut look: impl FnMut() -> Option<T>) -> T {
    let deadline = Instant::now() + limit;
    loop {
        if let Some(found) = look() {
            return found;
        }
        assert!(Instant::now() < deadline, "waited {limit:?} in vain for: {what}");
        thread::sleep(POLL_INTERVAL);
    }
}

/// Resource limits of a server process.
#[derive(Clone, Copy)]
pub(crate) struct Limits {
    /// Private writable memory (`RLIMIT_DATA`), in bytes. An allocation beyond it fails, which ends the process.
    pub(crate) memory_bytes: u64,
    /// Maximum number of open file descriptors.
    pub(crate) descriptors: u32,
}

impl Limits {
    /// Limits of a small container.
    pub(crate) const SMALL: Limits = Limits { memory_bytes: 1 << 30, descriptors: 1024 };
}

/// A running server. The process is killed on drop.
pub(crate) struct Server {
    child: Child,
    output: Output,
    address: SocketAddr,
}

impl Server {
    /// Starts a server on a data directory and waits until it is ready.
    pub(crate) fn start(data_dir: &Path) -> Server {
        Server::start_with(data_dir, &[])
    }

    /// Like [`Server::start`], with additional flags.
    pub(crate) fn start_with(data_dir: &Path, flags: &[&str]) -> Server {
        Server::start_until(data_dir, flags, "/readyz")
    }

    /// Like [`Server::start_with`], with resource limits for the process.
    pub(crate) fn start_limited(data_dir: &Path, flags: &[&str], limits: Limits) -> Server {
        Server::await_ready(spawn_limited(data_dir, flags, limits), "/readyz")
    }

    /// Like [`Server::start_with`], but waits only until the server is alive. For servers that cannot become ready.
    pub(crate) fn start_unready(data_dir: &Path, flags: &[&str]) -> Server {
        Server::start_until(data_dir, flags, "/livez")
    }

    /// Starts a complete command line, and waits until the server is ready.
    pub(crate) fn start_command(command: Command) -> Server {
        Server::await_ready(spawn_command(command), "/readyz")
    }

    fn start_until(data_dir: &Path, flags: &[&str], probe: &str) -> Server {
        Server::await_ready(spawn(data_dir, flags), probe)
    }

    fn await_ready((child, output): (Child, Output), probe: &str) -> Server {
        // From here on, the child is killed if the test fails.
        let mut server = Server { child, output, address: SocketAddr::from(([127, 0, 0, 1], 0)) };
        server.address = server.output.first_address();
        wait_until("a ready server", START_MAX, || {
            if let Some(status) = server.child.try_wait().unwrap() {
                panic!("the server ended with {status} before it was ready:\n{}", server.output.text());
            }
            server.client().get(probe).ok().filter(|answer| answer.status == 200)
        });
        server
    }

    /// Starts a server that will listen on `address`, and returns at once.
    pub(crate) fn spawn_at(
        program: Option<OsString>,
        data_dir: &Path,
        address: SocketAddr,
        flags: &[&str],
        variables: &[(&str, &Path)],
    ) -> Server {
        let mut command = Command::new(program.unwrap_or_else(binary));
        command.envs(variables.iter().copied());
        let (child, output) = run(command, data_dir, &[&[LISTEN_FLAG, &format!("http://{address}")], flags].concat());
        Server { child, output, address }
    }

    pub(crate) fn process_id(&self) -> u32 {
        self.child.id()
    }

    /// Starts a server that will be killed before it is ready.
    pub(crate) fn start_and_kill_after(data_dir: &Path, flags: &[&str], delay: Duration) {
        let (mut child, output) = spawn(data_dir, flags);
        thread::sleep(delay);
        child.kill().unwrap();
        child.wait().unwrap();
        output.close();
    }

    /// Starts a server that must refuse to run. Returns its output.
    pub(crate) fn refused(data_dir: &Path) -> String {
        Server::refused_with(data_dir, &[])
    }

    /// Like [`Server::refused`], with additional flags.
    pub(crate) fn refused_with(data_dir: &Path, flags: &[&str]) -> String {
        let (mut child, output) = spawn(data_dir, flags);
        let deadline = Instant::now() + START_MAX;
        let status = loop {
            if let Some(status) = child.try_wait().unwrap() {
                break status;
            }
            if Instant::now() >= deadline {
                child.kill().unwrap();
                panic!("the server neither refused nor ended:\n{}", output.text());
            }
            thread::sleep(POLL_INTERVAL);
        };
        output.close();
        assert!(!status.success(), "the server ended without an error:\n{}", output.text());
        output.text()
    }

    /// Returns the client address of the server.
    pub(crate) fn address(&self) -> SocketAddr {
        self.address
    }

    /// Returns a new client with its own connection.
    pub(crate) fn client(&self) -> Client {
        Client::new(self.address)
    }

    /// Returns the output of the server so far.
    pub(crate) fn output(&self) -> String {
        self.output.text()
    }

    /// Kills the process with SIGKILL, and waits until it has ended.
    pub(crate) fn kill(mut self) {
        self.child.kill().unwrap();
        self.child.wait().unwrap();
    }

    /// Limits the size to which the process can extend a file, in bytes. `None` removes the limit.
    pub(crate) fn limit_file_bytes(&self, bytes: Option<u64>) {
        let pid = rustix::process::Pid::from_child(&self.child);
        let limit = rustix::process::Rlimit { current: bytes, maximum: None };
        rustix::process::prlimit(Some(pid), rustix::process::Resource::Fsize, limit).unwrap();
    }

    /// Limits the private writable memory of the process from now on, in bytes.
    pub(crate) fn limit_data_bytes(&self, bytes: u64) {
        let pid = rustix::process::Pid::from_child(&self.child);
        let limit = rustix::process::Rlimit { current: Some(bytes), maximum: Some(bytes) };
        rustix::process::prlimit(Some(pid), rustix::process::Resource::Data, limit).unwrap();
    }

    /// Returns true if the process has not ended.
    pub(crate) fn is_alive(&mut self) -> bool {
        self.exit_status().is_none()
    }

    /// Returns the exit status of the process if it has ended.
    pub(crate) fn exit_status(&mut self) -> Option<ExitStatus> {
        self.child.try_wait().unwrap()
    }

    /// Returns the size of the private writable memory that the process has mapped, in bytes. Returns 0 once the
    /// process has ended.
    pub(crate) fn data_bytes(&self) -> u64 {
        self.status_bytes("VmData:")
    }

    /// Returns the resident memory of the process without mapped files, in bytes.
    pub(crate) fn anonymous_bytes(&self) -> u64 {
        self.status_bytes("RssAnon:")
    }

    fn status_bytes(&self, field: &str) -> u64 {
        let status = std::fs::read_to_string(format!("/proc/{}/status", self.child.id())).unwrap();
        let Some(line) = status.lines().find_map(|line| line.strip_prefix(field)) else { return 0 };
        line.trim().trim_end_matches(" kB").parse::<u64>().unwrap() * 1024
    }

    /// Returns the processor time that the process has used, in system ticks (10 ms). It does not depend on the load of
    /// the machine.
    pub(crate) fn cpu_ticks(&self) -> u64 {
        let stat = std::fs::read_to_string(format!("/proc/{}/stat", self.child.id())).unwrap();
        // `utime` and `stime` are the 12th and 13th field after the program name, which may contain spaces.
        let (_, fields) = stat.rsplit_once(')').unwrap();
        fields.split_whitespace().skip(11).take(2).map(|ticks| ticks.parse::<u64>().unwrap()).sum()
    }

    /// Sends SIGTERM to the process, which must then end without an error.
    #[track_caller]
    pub(crate) fn stop(self) {
        self.terminate();
        assert!(self.wait().success(), "the server did not stop cleanly");
    }

    /// Sends SIGTERM to the process without waiting for its end.
    pub(crate) fn terminate(&self) {
        self.send(rustix::process::Signal::TERM);
    }

    /// Sends a signal to the process.
    pub(crate) fn send(&self, signal: rustix::process::Signal) {
        let pid = rustix::process::Pid::from_child(&self.child);
        rustix::process::kill_process(pid, signal).unwrap();
    }

    /// Waits until the process has ended on its own.
    pub(crate) fn wait(mut self) -> ExitStatus {
        wait_until("the end of the server", STOP_MAX, || self.child.try_wait().unwrap())
    }
}

impl Drop for Server {
    fn drop(&mut self) {
        // Fails if the process has already ended, which is fine.
        let _ = self.child.kill();
        let _ = self.child.wait();
        if thread::panicking() {
            self.output.close();
            eprintln!("--- what the server said ---\n{}", self.output.text());
        }
    }
}

pub(crate) fn binary() -> OsString {
    env::var_os("REVGATE_TEST_BINARY").unwrap_or_else(|| OsString::from(env!("CARGO_BIN_EXE_revgate")))
}

fn spawn(data_dir: &Path, flags: &[&str]) -> (Child, Output) {
    run(Command::new(binary()), data_dir, flags)
}

/// Starts the server through a shell that sets the limits.
fn spawn_limited(data_dir: &Path, flags: &[&str], limits: Limits) -> (Child, Output) {
    let Limits { memory_bytes, descriptors } = limits;
    let script = format!("ulimit -d {} && ulimit -n {descriptors} && exec \"$0\" \"$@\"", memory_bytes / 1024);
    let mut command = Command::new("sh");
    command.arg("-c").arg(script).arg(binary());
    run(command, data_dir, flags)
}

fn run(mut command: Command, data_dir: &Path, flags: &[&str]) -> (Child, Output) {
    command
        .arg("serve")
        .arg("--data-dir")
        .arg(data_dir)
        .args(if flags.contains(&LISTEN_FLAG) { vec![] } else { vec![LISTEN_FLAG, "http://127.0.0.1:0"] })
        .args(flags);
    spawn_command(command)
}

fn spawn_command(mut command: Command) -> (Child, Output) {
    watchdog::arm();
    let mut child = command
        .stdin(Stdio::null())
        .stdout(Stdio::piped())
        .stderr(Stdio::piped())
        .spawn()
        .unwrap_or_else(|error| panic!("{command:?}: {error}"));
    let output = Output::of(&mut child);
    (child, output)
}

/// Collected output of a child process. It is read continuously from both streams, so that the child never blocks on a
/// full pipe.
#[derive(Clone)]
struct Output(Arc<(Mutex<CollectedOutput>, Condvar)>);

#[derive(Default)]
struct CollectedOutput {
    text: String,
    streams_open: usize,
}

impl Output {
    fn of(child: &mut Child) -> Output {
        let output =
            Output(Arc::new((Mutex::new(CollectedOutput { text: String::new(), streams_open: 2 }), Condvar::new())));
        output.gather(child.stdout.take().unwrap());
        output.gather(child.stderr.take().unwrap());
        output
    }

    fn gather(&self, stream: impl Read + Send + 'static) {
        let output = self.clone();
        thread::spawn(move || {
            let mut lines = BufReader::new(stream);
            let mut line = Vec::new();
            // A read error means that the child has ended.
            while lines.read_until(b'\n', &mut line).is_ok_and(|read| read > 0) {
                output.change(|said| said.text.push_str(&String::from_utf8_lossy(&line)));
                line.clear();
            }
            output.change(|said| said.streams_open -= 1);
        });
    }

    fn change(&self, change: impl FnOnce(&mut CollectedOutput)) {
        change(&mut self.0.0.lock().unwrap());
        self.0.1.notify_all();
    }

    fn text(&self) -> String {
        self.0.0.lock().unwrap().text.clone()
    }

    /// Waits until `found` returns a value, both streams have ended, or [`START_MAX`] has passed.
    fn wait<T>(&self, mut found: impl FnMut(&CollectedOutput) -> Option<T>) -> Option<T> {
        let mut result = None;
        let guard = self.0.0.lock().unwrap();
        let pending = |said: &mut CollectedOutput| {
            result = found(said);
            result.is_none() && said.streams_open > 0
        };
        drop(self.0.1.wait_timeout_while(guard, START_MAX, pending).unwrap());
        result
    }

    /// Waits until both streams have ended.
    fn close(&self) {
        self.wait(|said| (said.streams_open == 0).then_some(()));
    }

    /// Returns the first HTTP address with a port in the output.
    fn first_address(&self) -> SocketAddr {
        self.wait(|said| {
            said.text.split_whitespace().find_map(|word| {
                let rest = word.split_once("http://")?.1;
                let end = rest.find(|c: char| !(c.is_ascii_digit() || c == '.' || c == ':')).unwrap_or(rest.len());
                rest[..end].parse::<SocketAddr>().ok().filter(|address| address.port() != 0)
            })
        })
        .unwrap_or_else(|| panic!("the server did not say where it listens:\n{}", self.text()))
    }
}

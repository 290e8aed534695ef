//! Starts and stops the measured servers, and reads their CPU time and memory usage.

use std::{
    fs::{self, File},
    io::{BufRead, BufReader, ErrorKind, Read, Write},
    net::{SocketAddr, TcpListener, TcpStream},
    path::{Path, PathBuf},
    process::{Child, Command, Stdio},
    thread,
    time::{Duration, Instant},
};

use crate::{figures::Side, options::Options};

const START_MAX: Duration = Duration::from_secs(300);
const STOP_MAX: Duration = Duration::from_secs(120);
const POLL_INTERVAL: Duration = Duration::from_millis(1);
/// Time for which a server must use almost no CPU to count as idle.
const IDLE_PERIOD: Duration = Duration::from_secs(1);
/// Unit of CPU time in `/proc`.
const TICKS_PER_SECOND: f64 = 100.0;

/// A program that can be measured.
#[derive(Clone)]
pub(crate) struct Target {
    pub(crate) name: &'static str,
    pub(crate) side: Side,
    pub(crate) binary: PathBuf,
    pub(crate) has_kv_watches: bool,
    idle_period: Duration,
}

impl Target {
    pub(crate) fn new(side: Side, binary: &Path, options: &Options) -> Target {
        let name = match side {
            Side::Revgate => "revgate",
            Side::Etcd => "etcd",
            Side::Other => "other",
            Side::Baseline => "axum",
        };
        let has_kv_watches = options.kv_watches && side == Side::Revgate;
        Target { name, side, binary: binary.to_owned(), has_kv_watches, idle_period: options.period(IDLE_PERIOD) }
    }

    /// Returns the axum baseline, which this program serves in a separate process.
    pub(crate) fn baseline(options: &Options) -> Target {
        Target::new(Side::Baseline, &std::env::current_exe().unwrap(), options)
    }

    /// Returns the first line of the output of `--version`.
    pub(crate) fn version(&self) -> String {
        let output = Command::new(&self.binary)
            .arg("--version")
            .output()
            .unwrap_or_else(|error| panic!("{}: {error}", self.binary.display()));
        String::from_utf8_lossy(&output.stdout).lines().next().unwrap_or("unknown version").to_owned()
    }

    /// Starts the server on a new data directory.
    pub(crate) fn start_fresh(&self, options: &Options, what: &str) -> (Running, PathBuf) {
        let data_dir = self.data_dir(options, what);
        remove(&data_dir);
        (self.start(&data_dir).0, data_dir)
    }

    /// Returns the data directory for a measurement.
    pub(crate) fn data_dir(&self, options: &Options, what: &str) -> PathBuf {
        options.dir.join(format!("{what}-{}", self.name))
    }

    /// Starts the server, and waits until `/health` reports that it is healthy. Returns the time that this took.
    pub(crate) fn start(&self, data_dir: &Path) -> (Running, Duration) {
        let started = Instant::now();
        let mut running = match self.side {
            Side::Etcd => {
                let [client, peer] = free_addresses();
                self.start_member(data_dir, client, (0, &[peer]), &[])
            }
            Side::Revgate | Side::Other => {
                let mut command = Command::new(&self.binary);
                command.args(["serve", "--listen-client-urls", "http://127.0.0.1:0", "--data-dir"]).arg(data_dir);
                self.start_and_read_address(command, data_dir)
            }
            Side::Baseline => {
                let mut command = Command::new(&self.binary);
                command.arg("--serve-baseline");
                self.start_and_read_address(command, data_dir)
            }
        };
        loop {
            if is_healthy(running.address) {
                return (running, started.elapsed());
            }
            if let Some(status) = running.child.try_wait().unwrap() {
                panic!("{} ended with {status}; see {}", self.name, log_path(data_dir).display());
            }
            assert!(started.elapsed() < START_MAX, "{} is not ready after {START_MAX:?}", self.name);
            thread::sleep(POLL_INTERVAL);
        }
    }

    /// Starts one member of a cluster, and returns at once. `peers` has the peer addresses of all members.
    pub(crate) fn start_member(
        &self,
        data_dir: &Path,
        address: SocketAddr,
        (number, peers): (usize, &[SocketAddr]),
        flags: &[&str],
    ) -> Running {
        let (client_url, peer_url) = (format!("http://{address}"), format!("http://{}", peers[number]));
        let members: Vec<_> =
            peers.iter().enumerate().map(|(number, peer)| format!("m{number}=http://{peer}")).collect();
        let child = Command::new(&self.binary)
            .args(self.side.is_revgate().then_some("serve"))
            .args(["--log-level", "error", "--data-dir"])
            .arg(data_dir)
            .args(["--listen-client-urls", &client_url, "--advertise-client-urls", &client_url])
            .args(["--listen-peer-urls", &peer_url, "--initial-advertise-peer-urls", &peer_url])
            .args(["--name", &format!("m{number}"), "--initial-cluster", &members.join(",")])
            .args(flags)
            .stdout(log_file(data_dir))
            .stderr(log_file(data_dir))
            .spawn()
            .unwrap();
        Running { child, address, idle_period: self.idle_period }
    }

    /// Starts a program that prints its address.
    fn start_and_read_address(&self, mut command: Command, data_dir: &Path) -> Running {
        let mut child = command.stdout(Stdio::piped()).stderr(log_file(data_dir)).spawn().unwrap();
        let mut output = BufReader::new(child.stdout.take().unwrap());
        let address = loop {
            let mut line = String::new();
            let read = output.read_line(&mut line).unwrap();
            assert!(read > 0, "{} did not print its address; see {}", self.name, log_path(data_dir).display());
            let url = line.split_whitespace().find_map(|word| word.split_once("http://"));
            let address = url.and_then(|(_, rest)| rest.trim_end_matches('/').parse().ok());
            if let Some(address) = address {
                break address;
            }
        };
        // Read all output, because a full pipe would block the server.
        let mut log = log_file(data_dir);
        thread::spawn(move || std::io::copy(&mut output, &mut log));
        Running { child, address, idle_period: self.idle_period }
    }
}

/// Removes a data directory, if it is there.
pub(crate) fn remove(data_dir: &Path) {
    match fs::remove_dir_all(data_dir) {
        Err(error) if error.kind() != ErrorKind::NotFound => panic!("{}: {error}", data_dir.display()),
        _ => {}
    }
}

fn log_path(data_dir: &Path) -> PathBuf {
    data_dir.with_extension("log")
}

fn log_file(data_dir: &Path) -> File {
    File::options().create(true).append(true).open(log_path(data_dir)).unwrap()
}

/// Returns unused addresses.
pub(crate) fn free_addresses<const N: usize>() -> [SocketAddr; N] {
    let listeners = [(); N].map(|()| TcpListener::bind("127.0.0.1:0").unwrap());
    listeners.map(|listener| listener.local_addr().unwrap())
}

pub(crate) fn is_healthy(address: SocketAddr) -> bool {
    let Ok(mut stream) = TcpStream::connect(address) else { return false };
    let request = format!("GET /health HTTP/1.1\r\nHost: {address}\r\nConnection: close\r\n\r\n");
    let mut answer = String::new();
    stream.write_all(request.as_bytes()).is_ok()
        && stream.read_to_string(&mut answer).is_ok()
        && answer.starts_with("HTTP/1.1 200")
        && answer.contains(r#""health":"true""#)
}

/// A started server. Dropping it kills it.
pub(crate) struct Running {
    child: Child,
    pub(crate) address: SocketAddr,
    idle_period: Duration,
}

impl Running {
    /// Stops the server with SIGTERM. Returns the time until the process ended.
    pub(crate) fn stop(&mut self) -> Duration {
        let started = Instant::now();
        let pid = rustix::process::Pid::from_child(&self.child);
        rustix::process::kill_process(pid, rustix::process::Signal::TERM).unwrap();
        while self.child.try_wait().unwrap().is_none() {
            assert!(started.elapsed() < STOP_MAX, "the server did not stop after {STOP_MAX:?}");
            thread::sleep(POLL_INTERVAL);
        }
        started.elapsed()
    }

    /// Kills the server with SIGKILL.
    pub(crate) fn kill(&self) {
        let pid = rustix::process::Pid::from_child(&self.child);
        rustix::process::kill_process(pid, rustix::process::Signal::KILL).unwrap();
    }

    pub(crate) fn process_id(&self) -> u32 {
        self.child.id()
    }

    /// Waits until the process has ended.
    pub(crate) fn wait(&mut self) {
        self.child.wait().unwrap();
    }

    /// Waits until the server is idle, because background work may follow a load.
    pub(crate) fn settle(&self) {
        const IDLE_SECONDS_MAX: f64 = 0.05;
        const SETTLE_MAX: Duration = Duration::from_secs(120);
        let started = Instant::now();
        loop {
            let before = self.cpu_seconds();
            thread::sleep(self.idle_period);
            if self.cpu_seconds() - before <= IDLE_SECONDS_MAX {
                return;
            }
            assert!(started.elapsed() < SETTLE_MAX, "the server is still busy after {SETTLE_MAX:?}");
        }
    }

    /// Returns the CPU time of the server so far, in seconds.
    pub(crate) fn cpu_seconds(&self) -> f64 {
        cpu_seconds(&self.child.id().to_string())
    }

    /// Returns the CPU time of all threads with this name, in seconds.
    pub(crate) fn thread_seconds(&self, name: &str) -> f64 {
        let tasks = fs::read_dir(format!("/proc/{}/task", self.child.id())).unwrap();
        let of_name = |task: &fs::DirEntry| {
            fs::read_to_string(task.path().join("comm")).is_ok_and(|comm| comm.trim_end() == name)
        };
        let seconds = |task: fs::DirEntry| {
            let task = task.file_name().to_string_lossy().into_owned();
            cpu_seconds(&format!("{}/task/{task}", self.child.id()))
        };
        tasks.flatten().filter(of_name).map(seconds).sum()
    }

    /// Returns the resident memory and the anonymous memory, in bytes.
    pub(crate) fn memory_bytes(&self) -> (u64, u64) {
        let status = fs::read_to_string(format!("/proc/{}/status", self.child.id())).unwrap();
        let figure = |name: &str| {
            let line = status.lines().find_map(|line| line.strip_prefix(name)).unwrap_or_default();
            line.split_whitespace().next().and_then(|kib| kib.parse::<u64>().ok()).unwrap_or_default() * 1024
        };
        (figure("VmRSS:"), figure("RssAnon:"))
    }
}

impl Drop for Running {
    fn drop(&mut self) {
        // The process may have ended already.
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}

/// Returns the CPU time of a process with all its threads, in seconds. `self` is this process.
pub(crate) fn cpu_seconds(pid: &str) -> f64 {
    let stat = fs::read_to_string(format!("/proc/{pid}/stat")).unwrap();
    // The program name in parentheses may contain spaces. User and system time are the 12th and 13th field after it.
    let fields: Vec<&str> = stat.rsplit_once(')').unwrap().1.split_whitespace().collect();
    let ticks: f64 = fields[11..13].iter().map(|field| field.parse::<f64>().unwrap()).sum();
    ticks / TICKS_PER_SECOND
}

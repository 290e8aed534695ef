//! Whole requests on `/kv`: all instructions of a real member, in all its threads, for one client.
//!
//! The member is the program that `REVGATE` names. The limits are those of the release build.

use std::{
    io::{BufRead as _, BufReader, Read as _, Write as _},
    net::TcpStream,
    path::Path,
    process::{Child, Command, Stdio},
};

/// The cheapest round counts, because it has the least background work.
const ROUNDS: usize = 5;
const REQUESTS: u64 = 500;
const VALUE_BYTES: usize = 256;
/// valgrind cannot map as much as a member would like. Under this limit, the member maps less.
const ADDRESS_SPACE_BYTES: u64 = 12 << 30;

/// A member under valgrind, which is killed on drop.
struct Member(Child);

impl Drop for Member {
    fn drop(&mut self) {
        self.0.kill().unwrap();
        self.0.wait().unwrap();
    }
}

impl Member {
    /// Starts a member whose counts go to files that begin with `counts`. Also returns a connection to it.
    fn start(dir: &Path, counts: &Path) -> (Member, BufReader<TcpStream>) {
        let program = std::env::var_os("REVGATE").expect("REVGATE names the release build");
        let mut member = Command::new("prlimit")
            .arg(format!("--as={ADDRESS_SPACE_BYTES}"))
            .args(["valgrind", "--quiet", "--tool=callgrind"])
            .arg(format!("--callgrind-out-file={}", counts.display()))
            .arg(program)
            .args(["serve", "--listen-client-urls=http://127.0.0.1:0", "--data-dir"])
            .arg(dir.join("data"))
            .stdout(Stdio::piped())
            .stderr(Stdio::null())
            .spawn()
            .map(Member)
            .unwrap();
        let mut first_line = String::new();
        BufReader::new(member.0.stdout.as_mut().unwrap()).read_line(&mut first_line).unwrap();
        let (_, address) = first_line.trim().split_once("http://").expect("the member prints its address");
        (member, BufReader::new(TcpStream::connect(address).unwrap()))
    }

    /// Writes the counts since the last call to the next numbered file.
    fn dump(&self) {
        let output = Command::new("callgrind_control").arg("--dump").arg(self.0.id().to_string()).output().unwrap();
        assert!(output.status.success(), "{output:?}");
    }
}

fn send_round(connection: &mut BufReader<TcpStream>, method: &str) {
    let body = if method == "PUT" { "v".repeat(VALUE_BYTES) } else { String::new() };
    for number in 0..REQUESTS {
        let head = format!("{method} /kv/k/{number} HTTP/1.1\r\nHost: localhost\r\nContent-Length: {}", body.len());
        connection.get_mut().write_all(format!("{head}\r\n\r\n{body}").as_bytes()).unwrap();
        let lines = connection.lines().map(Result::unwrap);
        let head: Vec<String> = lines.take_while(|line| !line.is_empty()).collect();
        assert!(head[0].starts_with("HTTP/1.1 20"), "{head:?}");
        let length = head.iter().find_map(|line| line.strip_prefix("Content-Length: ")).unwrap();
        connection.read_exact(&mut vec![0; length.parse().unwrap()]).unwrap();
    }
}

/// Returns the number of instructions for a request with this method.
pub(crate) fn count(dir: &Path, method: &str) -> u64 {
    let counts = dir.join("counts");
    let (member, mut connection) = Member::start(dir, &counts);
    send_round(&mut connection, "PUT");
    member.dump();
    // The first file has the start, and the puts above.
    let rounds = (2..2 + ROUNDS).map(|number| {
        send_round(&mut connection, method);
        member.dump();
        crate::total_of(&counts.with_extension(number.to_string()))
    });
    rounds.min().unwrap() / REQUESTS
}

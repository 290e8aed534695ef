//! Tracked writers. Each writer changes keys that no other request touches, and records all acknowledged changes.
//!
//! The outcome of a write without a clear response is in doubt. Its keys are not written again until the next start of
//! the server. Then either all changes of the write must exist, or none.

use std::{
    collections::{BTreeMap, BTreeSet},
    io,
    sync::atomic::{AtomicBool, Ordering},
    time::{Duration, Instant},
};

use serde_json::{Value, json};

use super::{
    atoms::{ADMIN, RESERVED_PREFIX},
    journal::Journal,
};
use crate::support::{Client, Response, base64};

/// Number of keys per writer.
const KEYS: usize = 100;
const TXN_CHANGES: usize = 5;
/// Maximum size of a value, in bytes. Only the random requests write larger ones.
const VALUE_BYTES_MAX: usize = 20_000;
/// Maximum number of attempts to free space before a request must succeed.
const RECOVERIES_MAX: usize = 20;
/// Number of keys that are deleted at once to free space.
const FREED_KEYS: usize = 1_000;

/// Values by key, in base64. `None` means that the key does not exist.
type Contents = BTreeMap<String, Option<String>>;

pub(super) struct Writer {
    name: String,
    prefix: String,
    random: fastrand::Rng,
    values_used: u64,
    acknowledged: Contents,
    /// Changes of writes whose outcome is in doubt.
    in_doubt: Vec<Contents>,
    last_success: Instant,
    /// Number of attempts to free space since the last success.
    recoveries: usize,
    /// Longest time without a successful write or read so far.
    pub(super) longest_wait: Duration,
}

enum Answer {
    Done(Value),
    /// Nothing was changed.
    Refused,
    Unknown,
}

impl Writer {
    pub(super) fn new(number: usize, random: fastrand::Rng) -> Writer {
        let prefix = format!("{}{number}/", String::from_utf8_lossy(RESERVED_PREFIX));
        Writer {
            name: format!("writer {number}"),
            prefix,
            random,
            values_used: 0,
            acknowledged: Contents::new(),
            in_doubt: Vec::new(),
            last_success: Instant::now(),
            recoveries: 0,
            longest_wait: Duration::ZERO,
        }
    }

    /// Checks after a start of the server that every acknowledged write exists, and resolves the writes in doubt.
    pub(super) fn check(&mut self, client: &mut Client, journal: &Journal) {
        // The end of the range is the prefix with `0` in place of `/`, which is the next character.
        let end = self.prefix.trim_end_matches('/').to_owned() + "0";
        let list = json!({"key": base64(&self.prefix), "range_end": base64(end)});
        let answer = loop {
            match self.ask(client, journal, "/v3/kv/range", &list) {
                Answer::Done(answer) => break answer,
                Answer::Refused => {}
                Answer::Unknown => panic!("{}: no answer to a list after the start", self.name),
            }
        };
        let mut stored = Contents::new();
        for pair in answer["kvs"].as_array().into_iter().flatten() {
            let text = |field: &str| pair[field].as_str().unwrap_or_default().to_owned();
            stored.insert(text("key"), Some(text("value")));
        }
        let found = |key: &String| stored.get(key).cloned().flatten();
        for changes in std::mem::take(&mut self.in_doubt) {
            let made = changes.iter().filter(|(key, value)| found(key) == **value).count();
            assert!(made == 0 || made == changes.len(), "{made} changes of one txn were made: {changes:?}");
            if made > 0 {
                self.acknowledged.extend(changes);
            }
        }
        for (key, value) in &self.acknowledged {
            assert_eq!(&found(key), value, "{}: {key} does not hold what was acknowledged", self.name);
        }
        for key in stored.keys() {
            assert!(self.acknowledged.contains_key(key), "{}: {key} was never written", self.name);
        }
    }

    /// Writes and reads until `stop` is set. Panics if nothing succeeds for `success_max`.
    pub(super) fn run(
        &mut self,
        mut client: Client,
        journal: &Journal,
        stop: &AtomicBool,
        success_max: Duration,
        has_succeeded: &AtomicBool,
    ) {
        self.last_success = Instant::now();
        while !stop.load(Ordering::Relaxed) {
            let is_done = self.step(&mut client, journal);
            if stop.load(Ordering::Relaxed) {
                return;
            }
            let waited = self.last_success.elapsed();
            assert!(waited < success_max, "{}: no small write or read succeeded for {waited:?}", self.name);
            self.longest_wait = self.longest_wait.max(waited);
            if is_done {
                has_succeeded.store(true, Ordering::Relaxed);
                self.last_success = Instant::now();
                self.recoveries = 0;
            }
        }
    }

    /// Sends one write or read. Returns true if it succeeded.
    fn step(&mut self, client: &mut Client, journal: &Journal) -> bool {
        let key = self.free_key();
        match self.random.u32(..10) {
            0..2 => {
                let Answer::Done(answer) = self.ask(client, journal, "/v3/kv/range", &json!({"key": key})) else {
                    return false;
                };
                let value = answer["kvs"][0].get("value").and_then(Value::as_str).map(str::to_owned);
                let expected = self.acknowledged.get(&key).cloned().flatten();
                assert_eq!(value, expected, "{}: {key} does not hold what was acknowledged: {answer}", self.name);
                true
            }
            2 => {
                let body = json!({"key": key, "prev_kv": true});
                self.write(client, journal, "/v3/kv/deleterange", &body, Contents::from([(key, None)]))
            }
            3..5 => {
                let mut changes = Contents::new();
                while changes.len() < TXN_CHANGES {
                    let value = self.value();
                    changes.insert(self.free_key(), Some(value));
                }
                let puts: Vec<Value> =
                    changes.iter().map(|(key, value)| json!({"request_put": {"key": key, "value": value}})).collect();
                // The compare expects the acknowledged value. If it fails, `write` panics.
                let compare = match self.acknowledged.get(&key).cloned().flatten() {
                    Some(value) => json!({"key": key, "target": "VALUE", "value": value}),
                    None => json!({"key": key, "target": "VERSION", "version": 0}),
                };
                let body = json!({"compare": [compare], "success": puts});
                self.write(client, journal, "/v3/kv/txn", &body, changes)
            }
            _ => {
                let value = self.value();
                let body = json!({"key": key, "value": value, "prev_kv": true});
                self.write(client, journal, "/v3/kv/put", &body, Contents::from([(key, Some(value))]))
            }
        }
    }

    fn write(&mut self, client: &mut Client, journal: &Journal, path: &str, body: &Value, changes: Contents) -> bool {
        match self.ask(client, journal, path, body) {
            Answer::Done(answer) => {
                if path.ends_with("txn") {
                    assert_eq!(
                        answer["succeeded"], true,
                        "{}: a compare with the acknowledged value: {answer}",
                        self.name
                    );
                }
                self.acknowledged.extend(changes);
                true
            }
            Answer::Refused => false,
            Answer::Unknown => {
                self.in_doubt.push(changes);
                false
            }
        }
    }

    /// Sends one request. If it is refused, removes the cause, as an operator would.
    fn ask(&mut self, client: &mut Client, journal: &Journal, path: &str, body: &Value) -> Answer {
        let body = body.to_string();
        journal.sent(&self.name, path, body.as_bytes());
        let answer = client.post(path, &body);
        note(journal, &self.name, path, &answer);
        let Ok(answer) = answer else { return Answer::Unknown };
        if answer.status == 200 {
            return Answer::Done(answer.json());
        }
        let text = answer.text();
        if text.contains("space exceeded") {
            self.recoveries += 1;
            assert!(self.recoveries < RECOVERIES_MAX, "{}: freeing space does not help: {text}", self.name);
            free_space(client);
            disarm(client);
            self.last_success = Instant::now();
        } else if text.contains("corrupt") {
            disarm(client);
        } else if answer.status >= 500 {
            return Answer::Unknown;
        } else if ["auth", "user name", "permission"].iter().any(|part| text.contains(part)) {
            log_in(client);
        } else {
            assert_eq!(answer.status, 429, "{}: {path} {body}: {text}", self.name);
        }
        Answer::Refused
    }

    /// Returns one of the writer's keys that is not in doubt, in base64.
    fn free_key(&mut self) -> String {
        let in_doubt: BTreeSet<&String> = self.in_doubt.iter().flat_map(BTreeMap::keys).collect();
        let keys = KEYS + in_doubt.len();
        loop {
            let key = base64(format!("{}{}", self.prefix, self.random.usize(..keys)));
            if !in_doubt.contains(&key) {
                return key;
            }
        }
    }

    /// Returns a value that was never used before.
    fn value(&mut self) -> String {
        self.values_used += 1;
        let more = if self.random.u32(..20) == 0 { self.random.usize(..VALUE_BYTES_MAX) } else { 0 };
        base64(format!("{}{}", self.values_used, " ".repeat(more)))
    }
}

/// Records a response in the journal.
pub(super) fn note(journal: &Journal, client: &str, group: &str, answer: &io::Result<Response>) {
    match answer {
        Ok(answer) => journal.answered(client, group, &answer.status.to_string(), &answer.body),
        Err(error) => journal.answered(client, group, &error.kind().to_string(), error.to_string().as_bytes()),
    }
}

/// Logs a client in as the administrator. While authentication is off, the client gets no token.
pub(super) fn log_in(client: &mut Client) {
    client.set_token(None);
    let account = json!({"name": ADMIN, "password": ADMIN});
    if let Ok(answer) = client.post("/v3/auth/authenticate", account.to_string())
        && answer.status == 200
    {
        client.set_token(answer.json()["token"].as_str().map(str::to_owned));
    }
}

/// Clears every alarm.
fn disarm(client: &mut Client) {
    let Ok(answer) = client.post("/v3/maintenance/alarm", "{}") else { return };
    if answer.status != 200 {
        return;
    }
    for alarm in answer.json()["alarms"].as_array().into_iter().flatten() {
        let body = json!({"action": "DEACTIVATE", "memberID": alarm["memberID"], "alarm": alarm["alarm"]});
        // If this fails, the next write fails too.
        let _ = client.post("/v3/maintenance/alarm", body.to_string());
    }
}

/// Deletes all keys that no writer tracks, in steps, and compacts their history.
fn free_space(client: &mut Client) {
    let ranges: [(&[u8], &[u8]); 2] = [(&[0], RESERVED_PREFIX), (b"safe0", &[0])];
    let mut revision = Value::Null;
    for (start, end) in ranges {
        loop {
            let list = json!({"key": base64(start), "range_end": base64(end), "limit": FREED_KEYS, "keys_only": true});
            let Ok(answer) = client.post("/v3/kv/range", list.to_string()) else { return };
            if answer.status != 200 {
                return;
            }
            let answer = answer.json();
            revision = answer["header"]["revision"].clone();
            let Some(last) = answer["kvs"].as_array().and_then(|pairs| pairs.last()) else { break };
            let mut behind = base64_simd::STANDARD.decode_to_vec(last["key"].as_str().unwrap()).unwrap();
            behind.push(0);
            let delete = json!({"key": base64(start), "range_end": base64(behind)});
            let Ok(answer) = client.post("/v3/kv/deleterange", delete.to_string()) else { return };
            if answer.status != 200 {
                return;
            }
        }
    }
    let _ = client.post("/v3/kv/compaction", json!({"revision": revision, "physical": true}).to_string());
}

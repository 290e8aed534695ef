//! Tests of the usage of prefixes: `?usage` against a model, recent writers, growth, and their permissions.

use std::{
    cmp::Reverse,
    collections::BTreeMap,
    time::{Duration, Instant},
};

use serde_json::{Value, json};

use crate::{
    files::revgate,
    support::{ANSWER_MAX, Client, Server, base64, is_omitted, wait_until},
};

/// Folders of the random keys. Some names begin with others, and sort before or after their slash.
const FOLDERS: [&str; 8] = ["", "/", "a/", "a/b/", "a/b/c/", "a-b/", "a0/", "/registry/pods/"];
/// Names of the random keys in their folder. The empty name gives a key that equals its folder.
const NAMES: [&str; 5] = ["", "a", "b", "b0", "x"];

/// Random writes, and the usage that they must cause in an initially empty store.
pub(crate) struct Model {
    seed: u64,
    random: fastrand::Rng,
    /// True if requests may be lost, so that writes must be safe to repeat.
    is_cluster: bool,
    revision: u64,
    compact_revision: u64,
    /// Size and lease of each live key.
    live: BTreeMap<String, (usize, Option<String>)>,
    /// Key and size of each old version, with the revision that replaced or deleted it.
    history: Vec<(String, usize, u64)>,
    leases: Vec<String>,
}

impl Model {
    pub(crate) fn new(seed: u64, is_cluster: bool) -> Model {
        Model {
            seed,
            random: fastrand::Rng::with_seed(seed),
            is_cluster,
            revision: 1,
            compact_revision: 0,
            live: BTreeMap::new(),
            history: Vec::new(),
            leases: Vec::new(),
        }
    }

    /// Sends this many random requests.
    pub(crate) fn run(&mut self, client: &mut Client, requests: usize) {
        for _ in 0..requests {
            match self.random.u8(..20) {
                0 => self.compact(client),
                1 => self.grant(client),
                2 => self.revoke(client),
                3 => self.delete_folder(client),
                4..=6 => self.write_keys(client, 4),
                _ => self.write_keys(client, 1),
            }
        }
    }

    fn compact(&mut self, client: &mut Client) {
        if self.compact_revision < self.revision {
            let revision = self.random.u64(self.compact_revision + 1..=self.revision);
            self.send(client, "/v3/kv/compaction", &json!({"revision": revision}));
            self.history.retain(|(_, _, end)| *end > revision);
            self.compact_revision = revision;
        }
    }

    fn grant(&mut self, client: &mut Client) {
        let lease = self.send(client, "/v3/lease/grant", &json!({"TTL": 3600}));
        self.leases.push(lease["ID"].as_str().unwrap().to_owned());
    }

    fn revoke(&mut self, client: &mut Client) {
        if let Some(id) = self.leases.pop() {
            self.send(client, "/v3/lease/revoke", &json!({"ID": id}));
            let keys = self.live.iter().filter(|(_, (_, lease))| lease.as_ref() == Some(&id));
            let keys = Vec::from_iter(keys.map(|(key, _)| key.clone()));
            self.delete_all(&keys);
        }
    }

    fn delete_folder(&mut self, client: &mut Client) {
        let folder = FOLDERS[self.random.usize(1..FOLDERS.len())];
        let end = format!("{}0", folder.strip_suffix('/').unwrap());
        self.write(client, &[json!({"request_delete_range": {"key": base64(folder), "range_end": base64(end)}})]);
        let keys = Vec::from_iter(self.live.keys().filter(|key| key.starts_with(folder)).cloned());
        self.delete_all(&keys);
    }

    fn delete_all(&mut self, keys: &[String]) {
        for key in keys {
            self.retire(key);
        }
        self.revision += u64::from(!keys.is_empty());
    }

    /// Moves the live version of a key to the history. Returns false if the key does not exist.
    fn retire(&mut self, key: &str) -> bool {
        let Some((bytes, _)) = self.live.remove(key) else { return false };
        self.history.push((key.to_owned(), bytes, self.revision + 1));
        true
    }

    /// Puts or deletes up to `count` different keys in one revision.
    fn write_keys(&mut self, client: &mut Client, count: usize) {
        let (mut keys, mut operations, mut has_changed) = (Vec::new(), Vec::new(), false);
        while keys.len() < count {
            let key = [FOLDERS[self.random.usize(..FOLDERS.len())], NAMES[self.random.usize(..NAMES.len())]].concat();
            if key.is_empty() || keys.contains(&key) {
                continue;
            }
            has_changed |= self.retire(&key);
            if self.random.u8(..4) == 0 {
                operations.push(json!({"request_delete_range": {"key": base64(&key)}}));
            } else {
                let bytes = [0, self.random.usize(..100), self.random.usize(..70_000)][self.random.usize(..3)];
                let lease = self.leases.last().cloned().filter(|_| self.random.bool());
                let put = json!({"key": base64(&key), "value": base64(vec![b'v'; bytes]), "lease": lease});
                operations.push(json!({"request_put": put}));
                self.live.insert(key.clone(), (key.len() + bytes, lease));
                has_changed = true;
            }
            keys.push(key);
        }
        self.write(client, &operations);
        self.revision += u64::from(has_changed);
    }

    fn write(&self, client: &mut Client, operations: &[Value]) {
        match operations {
            [only] if !self.is_cluster => match only.get("request_put") {
                Some(put) => self.send(client, "/v3/kv/put", put),
                None => self.send(client, "/v3/kv/deleterange", &only["request_delete_range"]),
            },
            _ => {
                // The condition fails after any later put, so a repeated request has no effect.
                let (all, next) = (base64([0]), self.revision + 1);
                let is_first =
                    json!({"key": all, "range_end": all, "target": "MOD", "result": "LESS", "mod_revision": next});
                self.send(client, "/v3/kv/txn", &json!({"compare": [is_first], "success": operations}))
            }
        };
    }

    fn send(&self, client: &mut Client, path: &str, body: &Value) -> Value {
        if !self.is_cluster {
            return client.call(path, body);
        }
        let mut attempts = 0;
        wait_until(path, ANSWER_MAX, || {
            attempts += 1;
            let response = client.post(path, body.to_string()).ok()?;
            // A compaction or a revocation is refused if an earlier attempt took effect.
            let is_done = response.status == 200 || (attempts > 1 && [400, 404, 410].contains(&response.status));
            is_done.then(|| response.json())
        })
    }

    fn expected(&self, folder: &str, limit: usize) -> Value {
        let live = self.live.iter().map(|(key, (bytes, _))| (key, [1, *bytes, 0]));
        let old = self.history.iter().map(|(key, bytes, _)| (key, [0, 0, *bytes]));
        let mut by_name = BTreeMap::<&str, Vec<[usize; 3]>>::new();
        for (key, sizes) in live.chain(old) {
            let Some(rest) = key.strip_prefix(folder) else { continue };
            let end = rest.find('/').map_or(key.len(), |slash| folder.len() + slash + 1);
            by_name.entry(&key[..end]).or_default().push(sizes);
        }
        let mut children = Vec::from_iter(by_name.into_iter().map(|(name, sizes)| (name, sum(sizes))));
        children.sort_by_key(|(name, [_, bytes, history])| (Reverse(bytes + history), *name));
        let mut usage = sizes_json(sum(children.iter().map(|child| child.1)));
        usage["other"] = sizes_json(sum(children.iter().skip(limit).map(|child| child.1)));
        let listed = children.iter().take(limit).map(|(name, sizes)| {
            let mut child = sizes_json(*sizes);
            child["name"] = json!(name);
            child
        });
        usage["children"] = Value::from_iter(listed);
        usage["revision"] = json!(self.revision);
        usage["complete"] = json!(true);
        usage
    }

    /// Compares the usage of all folders with the model. Only the history may lag, because compactions take time.
    pub(crate) fn check(&self, client: &mut Client) {
        for (folder, limit) in FOLDERS.map(|folder| (folder, 1000)).into_iter().chain([("", 2), ("none/", 1)]) {
            let (expected, path) = (self.expected(folder, limit), format!("/kv/{folder}?usage&limit={limit}"));
            let (context, deadline) = (format!("{path} with seed {}", self.seed), Instant::now() + ANSWER_MAX);
            let usage = wait_until(&context, ANSWER_MAX * 2, || {
                let usage = read(client, &path);
                for field in ["revision", "keys", "bytes"] {
                    assert_eq!(usage[field], expected[field], "{field} of {context}");
                }
                (usage == expected || Instant::now() > deadline).then_some(usage)
            });
            assert_eq!(usage, expected, "{context}");
        }
    }
}

fn sum(all: impl IntoIterator<Item = [usize; 3]>) -> [usize; 3] {
    all.into_iter().fold([0; 3], |total, sizes| [0, 1, 2].map(|index| total[index] + sizes[index]))
}

fn sizes_json([keys, bytes, history_bytes]: [usize; 3]) -> Value {
    json!({"keys": keys, "bytes": bytes, "history_bytes": history_bytes})
}

/// Returns the JSON at a path. Repeats the request while the member is unavailable.
pub(crate) fn read(client: &mut Client, path: &str) -> Value {
    let response = wait_until(path, ANSWER_MAX, || client.get(path).ok().filter(|response| response.status < 503));
    assert_eq!(response.status, 200, "{path}: {}", response.text());
    response.json()
}

/// Writes a value of this size, which must succeed.
#[track_caller]
pub(crate) fn put(client: &mut Client, key: &str, bytes: usize) {
    let response = client.request("PUT", &format!("/kv/{key}"), &vec![b'v'; bytes]).unwrap();
    assert!([200, 201].contains(&response.status), "{key}: {}", response.text());
}

/// Waits until the series of a metric with these labels has a value.
pub(crate) fn wait_for_metric(client: &mut Client, name: &str, labels: &[(&str, &str)], value: f64) {
    wait_until(&format!("{name} {labels:?} {value}"), ANSWER_MAX, || {
        (metric(client, name, labels) == Some(value)).then_some(())
    });
}

fn metric(client: &mut Client, name: &str, labels: &[(&str, &str)]) -> Option<f64> {
    let (text, start) = (client.get("/metrics").unwrap().text(), format!("{name}{{"));
    let has_labels = |line: &str| labels.iter().all(|(label, value)| line.contains(&format!("{label}=\"{value}\"")));
    let line = text.lines().find(|line| line.starts_with(&start) && has_labels(line))?;
    Some(line.rsplit_once(' ').unwrap().1.parse().unwrap())
}

/// Returns the finding of `revgate doctor` with this code.
pub(crate) fn finding(server: &Server, code: &str) -> Option<Value> {
    let (_, report, _) = revgate(&["doctor", "--json", &format!("--endpoint=http://{}", server.address())]);
    let report: Value = serde_json::from_str(&report).unwrap();
    report["members"][0]["findings"].as_array().unwrap().iter().find(|finding| finding["code"] == code).cloned()
}

/// Enables authentication. Returns clients of `root`, and of `ann`, who may read and write `ann/` and `shared/key`.
pub(crate) fn root_and_ann(server: &Server) -> [Client; 2] {
    let (mut client, logins) = (server.client(), ["root", "ann"].map(|name| json!({"name": name, "password": "pw"})));
    client.call("/v3/auth/role/add", &json!({"name": "ann"}));
    for (key, end) in [("ann/", "ann0"), ("shared/key", "")] {
        let permission = json!({"permType": "READWRITE", "key": base64(key), "range_end": base64(end)});
        client.call("/v3/auth/role/grant", &json!({"name": "ann", "perm": permission}));
    }
    for login in &logins {
        client.call("/v3/auth/user/add", login);
        client.call("/v3/auth/user/grant", &json!({"user": login["name"], "role": login["name"]}));
    }
    client.call("/v3/auth/enable", &json!({}));
    logins.map(|login| {
        let mut user = server.client();
        user.set_token(client.call("/v3/auth/authenticate", &login)["token"].as_str().map(str::to_owned));
        user
    })
}

/// Returns the row of a report that has this prefix.
pub(crate) fn row<'a>(rows: &'a Value, prefix: &str) -> Option<&'a Value> {
    rows.as_array().unwrap().iter().find(|row| row["prefix"] == prefix)
}

#[test]
fn usage_equals_a_model_after_random_writes_restarts_and_kills() {
    if is_omitted() {
        return;
    }
    for seed in [1, 2] {
        let (dir, mut model) = (tempfile::tempdir().unwrap(), Model::new(seed, false));
        for round in 0..4 {
            let server = Server::start(dir.path());
            let mut client = server.client();
            model.check(&mut client);
            for _ in 0..3 {
                model.run(&mut client, 20);
                model.check(&mut client);
            }
            // The end of the process may interrupt this compaction.
            model.compact(&mut client);
            drop(client);
            if round % 2 == 0 {
                server.kill();
            } else {
                server.stop();
            }
        }
    }
}

#[test]
fn usage_has_binary_names_stale_reads_and_checked_parameters() {
    if is_omitted() {
        return;
    }
    let dir = tempfile::tempdir().unwrap();
    let server = Server::start(dir.path());
    let mut client = server.client();
    put(&mut client, "a/%FF/key", 10);
    let usage = read(&mut client, "/kv/a/?usage");
    assert_eq!(usage["children"], json!([{"name64": base64(b"a/\xFF/"), "keys": 1, "bytes": 17, "history_bytes": 0}]));
    assert_eq!(read(&mut client, "/kv/a/?usage&stale&limit=10000"), usage);
    for query in ["limit=x", "limit=-1", "unknown"] {
        assert_eq!(client.get(&format!("/kv/a/?usage&{query}")).unwrap().status, 400, "{query}");
    }
}

#[test]
fn usage_writers_and_metrics_need_permissions() {
    if is_omitted() {
        return;
    }
    let dir = tempfile::tempdir().unwrap();
    let server = Server::start_with(dir.path(), &["--bcrypt-cost=4", "--listen-metrics-urls=http://127.0.0.1:0"]);
    let mut listener = wait_until("the metrics listener", ANSWER_MAX, || {
        let output = server.output();
        let address = output.lines().find_map(|line| line.strip_prefix("probes and metrics are on http://"))?;
        Some(Client::new(address.parse().unwrap()))
    });
    let ([mut root, mut ann], mut anonymous) = (root_and_ann(&server), server.client());
    put(&mut root, "hidden/key", 1);
    let writer = wait_until("a writer", ANSWER_MAX, || {
        put(&mut ann, "ann/key", 3);
        row(&read(&mut root, "/debug/usage")["writers"], "ann/").cloned()
    });
    assert_eq!(writer["user"], "ann");
    for (path, status_of_ann) in [
        ("/kv/ann/?usage", 200),
        ("/kv/ann/below/?usage&stale", 200),
        ("/kv/shared/?usage", 403),
        ("/kv/hidden/?usage&stale", 403),
        ("/kv/?usage", 403),
        ("/debug/usage", 403),
    ] {
        let statuses = [&mut root, &mut ann, &mut anonymous].map(|client| client.get(path).unwrap().status);
        assert_eq!(statuses, [200, status_of_ann, 401], "{path}");
    }
    assert_eq!(listener.get("/debug/usage").unwrap().status, 401);
    wait_for_metric(&mut root, "revgate_prefix_keys", &[("prefix", "hidden/")], 1.0);
    let text = listener.get("/metrics").unwrap().text();
    assert!(text.contains("revgate_prefix_keys") && !text.contains("hidden/"), "{text}");
    for client in [&mut ann, &mut anonymous] {
        let text = client.get("/metrics").unwrap().text();
        assert!(text.contains("etcd_server_has_leader") && !text.contains("revgate_prefix_"), "{text}");
    }
}

#[test]
fn writers_and_metrics_are_grouped_by_first_folder_or_resource() {
    if is_omitted() {
        return;
    }
    let dir = tempfile::tempdir().unwrap();
    let server = Server::start(dir.path());
    let mut client = server.client();
    let groups = [
        ("/registry/example.com/reports/", "shop/one"),
        ("/registry/services/specs/", "shop/web"),
        ("/registry/pods/", "shop/web"),
        ("/app/", "deep/key"),
        ("app/", "deep/key"),
        ("", "key"),
    ];
    let value_bytes = |index: usize| 1000 * (groups.len() - index);
    let report = wait_until("all groups", ANSWER_MAX, || {
        for (index, (group, name)) in groups.iter().enumerate() {
            put(&mut client, &format!("{group}{name}"), value_bytes(index));
        }
        let report = read(&mut client, "/debug/usage");
        let is_complete = |rows: &&str| report[*rows].as_array().unwrap().len() >= groups.len();
        ["writers", "prefixes"].iter().all(is_complete).then_some(report)
    });
    let rates = report["writers"].as_array().unwrap().iter().map(|row| row["bytes_per_second"].as_f64().unwrap());
    assert!(rates.rev().is_sorted(), "{report}");
    for (index, (group, name)) in groups.into_iter().enumerate() {
        let (key, label) = (format!("{group}{name}"), if group.is_empty() { "(no folder)" } else { group });
        let (writer, bytes) = (row(&report["writers"], group).unwrap(), key.len() + value_bytes(index));
        assert_eq!([&writer["user"], &writer["last_key"]], [&json!(""), &json!(key)]);
        assert!(writer["writes_per_second"].as_f64().unwrap() > 0.0, "{writer}");
        let sizes = row(&report["prefixes"], group).unwrap();
        assert_eq!([&sizes["keys"], &sizes["bytes"]], [&json!(1), &json!(bytes)]);
        wait_for_metric(&mut client, "revgate_prefix_bytes", &[("prefix", label)], bytes as f64);
    }
}

#[test]
fn many_groups_give_a_bounded_report_and_bounded_metrics() {
    if is_omitted() {
        return;
    }
    let dir = tempfile::tempdir().unwrap();
    let server = Server::start(dir.path());
    let mut client = server.client();
    let writers = wait_until("a row for the other writers", ANSWER_MAX, || {
        for batch in 0..12 {
            let puts = (0..100).map(|number| json!({"put": format!("{batch}-{number}/key"), "value": ""}));
            client.call("/kv", &json!({"do": Value::from_iter(puts)}));
        }
        let writers = read(&mut client, "/debug/usage")["writers"].as_array().unwrap().clone();
        writers.iter().any(|row| row["prefix"].is_null() && row["user"].is_null()).then_some(writers)
    });
    assert!(writers.len() <= 1001, "{} rows", writers.len());
    wait_for_metric(&mut client, "revgate_prefix_keys", &[("prefix", "(other)")], 1000.0);
    assert_eq!(client.get("/metrics").unwrap().text().matches("\nrevgate_prefix_keys{").count(), 201);
    assert_eq!(read(&mut client, "/debug/usage")["prefixes"].as_array().unwrap().len(), 200);
    let usage = read(&mut client, "/kv/?usage");
    assert_eq!((usage["children"].as_array().unwrap().len(), &usage["other"]["keys"]), (1000, &json!(200)));
}

#[test]
fn doctor_names_the_prefix_that_fills_the_store() {
    const PREFIX: &str = "/registry/example.com/reports/";
    const WRITE_INTERVAL: Duration = Duration::from_millis(250);
    if is_omitted() {
        return;
    }
    let dir = tempfile::tempdir().unwrap();
    let server = Server::start_with(dir.path(), &["--quota-backend-bytes=67108864"]);
    let mut client = server.client();
    assert_eq!(finding(&server, "store_filling"), None);
    // The pace would fill the store in about four minutes, on a machine of any speed.
    let (start, mut writes) = (Instant::now(), 0);
    let (found, report) = wait_until("a finding", ANSWER_MAX * 2, || {
        if start.elapsed() < WRITE_INTERVAL * writes {
            return None;
        }
        writes += 1;
        put(&mut client, &format!("{PREFIX}shop/{writes}"), 64 << 10);
        let report = read(&mut client, "/debug/usage");
        report["full_in_seconds"].as_f64()?;
        metric(&mut client, "revgate_prefix_store_full_seconds", &[("prefix", PREFIX)])?;
        Some((finding(&server, "store_filling")?, report))
    });
    assert!(found["severity"] == "critical" && found["sentence"].as_str().unwrap().contains(PREFIX), "{found}");
    assert_eq!([&report["growing_prefix"], &report["quota_bytes"]], [&json!(PREFIX), &json!(64 << 20)]);
    assert!(row(&report["prefixes"], PREFIX).unwrap()["growth_bytes_per_second"].as_f64().unwrap() > 0.0, "{report}");
}

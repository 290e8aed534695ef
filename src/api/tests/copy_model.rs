//! Compares random copies, moves and conditions with a model, through compactions, quotas, leases and roles.
//!
//! `REVGATE_COPY_SEEDS` sets the number of seeds.

use std::collections::{BTreeMap, BTreeSet};

use base64_simd::STANDARD;
use fastrand::Rng;
use serde_json::{Value, json};

use super::{
    auth::with_authentication,
    harness::{Client, Member},
};

const SEEDS: u64 = 4;
const ROUNDS: usize = 500;
const FOLDERS: [&str; 6] = ["a/", "a/s/", "b/", "b/s/", "full/", "secret/"];
const NAMES: [&str; 5] = ["x", "y", "z", "s", "s/x"];
/// The quota of `full/`.
const FULL_KEYS_MAX: usize = 3;
/// The permissions of the user `anna`.
const GRANTS: [(&str, &str); 3] = [("a/", "READ"), ("b/", "READWRITE"), ("full/", "READWRITE")];

#[derive(Clone, Debug, PartialEq)]
struct Entry {
    value: String,
    lease: u64,
    revision: usize,
}

type Keys = BTreeMap<String, Entry>;

#[derive(Debug)]
struct Copy {
    source: String,
    to: String,
    is_move: bool,
    replace: bool,
    revision: Option<usize>,
    leases: Option<&'static str>,
    except: Option<Vec<&'static str>>,
}

struct Model {
    /// The keys at each revision.
    history: Vec<Keys>,
    compacted: usize,
    leases: BTreeSet<u64>,
}

/// The effect of a transaction. It fails with one of the `refusals`, if there are any.
#[derive(Default)]
struct Expected {
    refusals: BTreeSet<u64>,
    failed: Vec<Value>,
    results: Vec<Value>,
    keys: Keys,
}

fn covers(name: &str, key: &str) -> bool {
    if name.ends_with('/') { key.starts_with(name) } else { key == name }
}

fn overlap(a: &str, b: &str) -> bool {
    covers(a, b) || covers(b, a)
}

/// Returns the entries of a key or a folder by their relative names.
fn within(keys: &Keys, name: &str) -> Keys {
    let found = keys.iter().filter(|(key, _)| covers(name, key));
    found.map(|(key, entry)| (key[name.len()..].to_owned(), entry.clone())).collect()
}

fn anna_may(access: &str, name: &str) -> bool {
    GRANTS.iter().any(|(folder, granted)| name.starts_with(folder) && granted.contains(access))
}

impl Copy {
    fn written(&self) -> Vec<&str> {
        [Some(&*self.to), self.is_move.then_some(&*self.source)].into_iter().flatten().collect()
    }

    fn json(&self) -> Value {
        let fields = [
            (if self.is_move { "move" } else { "copy" }, json!(self.source)),
            ("to", json!(self.to)),
            ("replace", json!(self.replace)),
            ("revision", json!(self.revision)),
            ("leases", json!(self.leases)),
            ("except", json!(self.except)),
        ];
        fields.into_iter().filter(|(_, value)| !value.is_null()).collect()
    }
}

impl Model {
    fn revision(&self) -> usize {
        self.history.len() - 1
    }

    fn keys(&self) -> &Keys {
        self.history.last().unwrap()
    }

    fn commit(&mut self, keys: Keys) {
        if keys != *self.keys() {
            self.history.push(keys);
        }
    }

    fn expect(&self, condition: Option<&(String, usize)>, copies: &[Copy], is_anna: bool) -> Expected {
        let refused = |status| Expected { refusals: [status].into(), ..Expected::default() };
        for (index, copy) in copies.iter().enumerate() {
            let is_undo = copy.source == copy.to && copy.revision.is_some();
            let used = copy.written().into_iter().chain(copy.revision.is_none().then_some(&*copy.source));
            let earlier = Vec::from_iter(copies[..index].iter().flat_map(Copy::written));
            let interferes = used.into_iter().any(|name| earlier.iter().any(|other| overlap(name, other)));
            let lacks_slash = condition.is_some_and(|(key, _)| [&copy.source, &copy.to].contains(&&format!("{key}/")));
            if interferes || lacks_slash || (overlap(&copy.source, &copy.to) && !is_undo) {
                return refused(400);
            }
        }
        let mut read = copies.iter().map(|copy| &copy.source).chain(condition.map(|(name, _)| name));
        let mut written = copies.iter().flat_map(Copy::written);
        if is_anna && !(read.all(|name| anna_may("READ", name)) && written.all(|name| anna_may("WRITE", name))) {
            return refused(403);
        }
        match condition {
            Some((_, since)) if *since < self.compacted => return refused(410),
            Some((name, since)) if let failed @ [_, ..] = &self.changed(name, *since)[..] => {
                return Expected { failed: failed.to_vec(), ..refused(412) };
            }
            _ => {}
        }
        let mut expected = Expected { keys: self.keys().clone(), ..Expected::default() };
        copies.iter().for_each(|copy| self.copy(copy, is_anna, &mut expected));
        if expected.refusals.is_empty() && within(&expected.keys, "full/").len() > FULL_KEYS_MAX {
            return refused(507);
        }
        expected
    }

    /// Returns the name and the current revision of the first keys that have changed after a revision.
    fn changed(&self, name: &str, since: usize) -> Vec<Value> {
        let mut changed = BTreeSet::new();
        for [before, after] in self.history[since..].array_windows() {
            changed.extend(before.keys().chain(after.keys()).filter(|key| before.get(*key) != after.get(*key)));
        }
        let state = |key: &String| json!([key, self.keys().get(key).map_or(0, |entry| entry.revision)]);
        changed.into_iter().filter(|key| covers(name, key)).take(10).map(state).collect()
    }

    fn copy(&self, copy: &Copy, is_anna: bool, Expected { refusals, results, keys, .. }: &mut Expected) {
        let revision = copy.revision.unwrap_or(self.revision());
        let (mut source, mut existing) = (within(&self.history[revision], &copy.source), within(keys, &copy.to));
        refusals.extend((revision < self.compacted).then_some(410));
        refusals.extend(source.is_empty().then_some(404));
        refusals.extend((!existing.is_empty() && !copy.replace).then_some(412));
        let excepts_no_key = copy.except.iter().flatten().any(|name| *name == "s")
            && ![&source, &existing].iter().any(|entries| entries.contains_key("s"));
        for entries in [&mut source, &mut existing] {
            entries.retain(|name, _| !copy.except.iter().flatten().any(|excepted| covers(excepted, name)));
            refusals.extend((excepts_no_key && entries.keys().any(|name| name.starts_with("s/"))).then_some(400));
        }
        let (mut created, mut updated) = (0, 0);
        for (name, Entry { value, lease, .. }) in source {
            let is_live = self.leases.contains(&lease);
            let leases = if copy.is_move { Some("keep") } else { copy.leases };
            refusals.extend((lease != 0 && leases.is_none()).then_some(409));
            refusals.extend((lease != 0 && leases == Some("keep") && !is_live).then_some(404));
            let lease = if is_live && leases != Some("drop") { lease } else { 0 };
            if copy.is_move {
                keys.remove(&format!("{}{name}", copy.source));
            }
            match existing.remove(&name) {
                Some(old) if old.value == value && old.lease == lease => continue,
                Some(_) => updated += 1,
                None => created += 1,
            }
            let is_foreign = self.keys().iter().any(|(key, entry)| entry.lease == lease && !anna_may("WRITE", key));
            refusals.extend((is_anna && lease != 0 && is_foreign).then_some(403));
            keys.insert(format!("{}{name}", copy.to), Entry { value, lease, revision: self.revision() + 1 });
        }
        keys.retain(|key, _| !covers(&copy.to, key) || !existing.contains_key(&key[copy.to.len()..]));
        results.push(json!({"created": created, "updated": updated, "deleted": existing.len()}));
    }
}

struct Run {
    client: Client,
    random: Rng,
    model: Model,
    /// The tokens of `root` and `anna`.
    tokens: [String; 2],
    statuses: BTreeSet<u64>,
}

impl Run {
    async fn start(member: &Member, seed: u64) -> Run {
        let model = Model { history: vec![Keys::new(); 2], compacted: 0, leases: [77].into() };
        let (client, random) = (member.connect().await, Rng::with_seed(seed));
        let mut run = Run { client, random, model, tokens: Default::default(), statuses: BTreeSet::new() };
        run.tokens[0] = run.log_in("root").await;
        run.must("POST /v3/auth/user/add", json!({"name": "anna", "password": "sesame"})).await;
        run.must("POST /v3/auth/role/add", json!({"name": "team"})).await;
        run.must("POST /v3/auth/user/grant", json!({"user": "anna", "role": "team"})).await;
        for (folder, access) in GRANTS {
            let [key, end] = [folder, &folder.replace('/', "0")].map(|name| STANDARD.encode_to_string(name));
            let perm = json!({"permType": access, "key": key, "range_end": end});
            run.must("POST /v3/auth/role/grant", json!({"name": "team", "perm": perm})).await;
        }
        run.must("PUT /quota/full/", json!({"keys": FULL_KEYS_MAX})).await;
        run.tokens[1] = run.log_in("anna").await;
        run
    }

    async fn log_in(&mut self, name: &str) -> String {
        let body = json!({"name": name, "password": "sesame"}).to_string();
        let response = self.client.request("POST", "/v3/auth/authenticate", "", &body).await;
        serde_json::from_str::<Value>(&response.body).unwrap()["token"].as_str().unwrap().to_owned()
    }

    async fn send(&mut self, is_anna: bool, line: &str, headers: &str, body: &Value) -> (u64, Value) {
        let (method, path) = line.split_once(' ').unwrap();
        let headers = format!("Authorization: Bearer {}\r\n{headers}", self.tokens[usize::from(is_anna)]);
        let response = self.client.request(method, path, &headers, &body.to_string()).await;
        (response.status.into(), serde_json::from_str(&response.body).unwrap())
    }

    async fn must(&mut self, line: &str, body: Value) -> Value {
        let (status, result) = self.send(false, line, "", &body).await;
        assert_eq!(status, 200, "{line} {body}: {result}");
        result
    }

    fn name(&mut self, is_folder: bool) -> String {
        let name = if is_folder { "" } else { self.random.choice(NAMES).unwrap() };
        format!("{}{name}", self.random.choice(FOLDERS).unwrap())
    }

    fn recent_revision(&mut self) -> usize {
        self.model.revision().saturating_sub(self.random.usize(..12)).max(1)
    }

    fn random_copy(&mut self) -> Copy {
        let (is_folder, is_move) = (self.random.u8(..4) > 0, self.random.u8(..4) == 0);
        let revision = (!is_move && self.random.bool()).then(|| self.recent_revision());
        let source = self.name(is_folder);
        let to = if revision.is_some() && self.random.bool() { source.clone() } else { self.name(is_folder) };
        let leases = self.random.choice([None, Some("keep"), Some("drop"), Some("drop_ended")]).unwrap();
        let except = self.random.choose_multiple(NAMES.into_iter().chain(["s/", "s/a"]), 2);
        let except = (is_folder && !is_move && self.random.bool()).then_some(except);
        let replace = self.random.u8(..5) > 0;
        Copy { source, to, is_move, replace, revision, leases: leases.filter(|_| !is_move), except }
    }

    async fn transact(&mut self, round: usize) {
        let copies = Vec::from_iter((0..self.random.choice([0, 1, 1, 1, 1, 2]).unwrap()).map(|_| self.random_copy()));
        let (is_anna, is_folder) = (self.random.u8(..3) == 0, self.random.bool());
        let condition = self.random.bool().then(|| (self.name(is_folder), self.recent_revision()));
        let conditions =
            Value::from_iter(condition.iter().map(|(key, since)| json!({"key": key, "unchanged_since": since})));
        let txn = json!({"if": conditions, "do": Value::from_iter(copies.iter().map(Copy::json))});
        let headers = if self.random.bool() { format!("Idempotency-Key: {round}\r\n") } else { String::new() };
        let (status, result) = self.send(is_anna, "POST /kv", &headers, &txn).await;
        let expected = self.model.expect(condition.as_ref(), &copies, is_anna);
        let context = format!("round {round}, anna {is_anna}: {txn} gave {result} on {:?}", self.model.keys());
        if expected.refusals.is_empty() {
            self.model.commit(expected.keys);
            assert_eq!(result, json!({"revision": self.model.revision(), "results": expected.results}), "{context}");
        } else {
            assert!(expected.refusals.contains(&status), "expected {:?} in {context}", expected.refusals);
            let failed = result["failed"].as_array().into_iter().flatten();
            assert_eq!(
                Vec::from_iter(failed.map(|it| json!([it["key"], it["revision"]]))),
                expected.failed,
                "{context}"
            );
        }
        self.statuses.insert(status);
    }

    /// Changes the store by other means than a copy.
    async fn disturb(&mut self, round: usize) {
        let (mut keys, key) = (self.model.keys().clone(), self.name(false));
        let lease = self.random.choice(&self.model.leases).copied().unwrap_or(0);
        match self.random.u8(..20) {
            0 if let revision = self.recent_revision()
                && revision > self.model.compacted =>
            {
                let physical = self.random.bool();
                self.must("POST /v3/kv/compaction", json!({"revision": revision, "physical": physical})).await;
                self.model.compacted = revision;
            }
            1 if lease != 0 => {
                self.must("POST /v3/lease/revoke", json!({"ID": lease})).await;
                self.model.leases.remove(&lease);
                keys.retain(|_, entry| entry.lease != lease);
            }
            1 | 2 => {
                let id = 100 + round as u64;
                self.must("POST /v3/lease/grant", json!({"ID": id, "TTL": 600})).await;
                self.model.leases.insert(id);
            }
            kind if kind < 7 || key.starts_with("full/") => {
                self.must("POST /kv", json!({"do": [{"delete": key}]})).await;
                keys.remove(&key);
            }
            kind => {
                let (value, lease) = (self.random.u8(..3).to_string(), if kind < 11 { lease } else { 0 });
                self.must("POST /kv", json!({"do": [{"put": key, "value": value, "lease": lease}]})).await;
                keys.insert(key, Entry { value, lease, revision: self.model.revision() + 1 });
            }
        }
        self.model.commit(keys);
    }

    async fn check(&mut self, round: usize) {
        let gets = ["a/", "b/", "full/", "secret/"].map(|folder| json!({"get": folder}));
        let read = self.must("POST /kv", json!({"do": gets})).await;
        let entries = read["results"].as_array().unwrap().iter().flat_map(|folder| folder["keys"].as_array().unwrap());
        let keys = Keys::from_iter(entries.map(|entry| {
            let lease = entry["lease"].as_str().map_or(0, |id| id.parse().unwrap());
            let (value, revision) = (entry["value"].as_str().unwrap().into(), entry["revision"].as_u64().unwrap());
            (entry["key"].as_str().unwrap().into(), Entry { value, lease, revision: revision as usize })
        }));
        assert_eq!((&read["revision"], &keys), (&json!(self.model.revision()), self.model.keys()), "round {round}");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn random_copies_match_the_model() {
    let mut statuses = BTreeSet::new();
    for seed in 0..std::env::var("REVGATE_COPY_SEEDS").map_or(SEEDS, |seeds| seeds.parse().unwrap()) {
        println!("seed {seed}");
        let member = with_authentication().await;
        let mut run = Run::start(&member, seed).await;
        for round in 0..ROUNDS {
            run.disturb(round).await;
            run.transact(round).await;
            run.check(round).await;
        }
        statuses.append(&mut run.statuses);
        drop(run);
        member.stop().await;
    }
    assert_eq!(statuses, [200, 400, 403, 404, 409, 410, 412, 507].into(), "the rounds reach every outcome");
}

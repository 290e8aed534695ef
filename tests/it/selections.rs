//! Compares lists and watches of random selections with a filter over the whole store.

use std::collections::BTreeMap;

use fastrand::Rng;
use serde_json::{Value, json};

use crate::support::{Client, Lines, Server};

const SEEDS: u64 = 3;
const ROUNDS: usize = 12;
const SELECTIONS: usize = 25;

#[derive(Debug)]
struct Selection {
    prefixes: Vec<String>,
    keys: Vec<String>,
    patterns: Vec<String>,
}

/// A change of the store. A delete has no value.
type Change = (i64, String, Option<String>);

fn text(random: &mut Rng, letters: &str, length_min: usize) -> String {
    (0..random.usize(length_min..=4))
        .map(|_| random.choice(letters.as_bytes()).map(|byte| char::from(*byte)).unwrap())
        .collect()
}

fn fits(pattern: &[u8], name: &[u8], begins_segment: bool) -> bool {
    let stars = pattern.iter().take_while(|byte| **byte == b'*').count();
    match (stars, &pattern[stars..]) {
        (0, []) => name.is_empty(),
        (0, [byte, rest @ ..]) => name.first() == Some(byte) && fits(rest, &name[1..], *byte == b'/'),
        (2.., [b'/', rest @ ..]) if begins_segment && fits(rest, name, true) => true,
        (_, rest) => (0..=name.len())
            .any(|taken| (stars > 1 || !name[..taken].contains(&b'/')) && fits(rest, &name[taken..], false)),
    }
}

impl Selection {
    fn random(random: &mut Rng) -> Selection {
        let mut texts = |count_min, letters, length_min| -> Vec<String> {
            (0..random.usize(count_min..=3)).map(|_| text(random, letters, length_min)).collect()
        };
        Selection { prefixes: texts(1, "ab/", 0), keys: texts(0, "ab/", 1), patterns: texts(0, "ab/**", 1) }
    }

    fn query(&self) -> String {
        let lists = [("prefix", &self.prefixes), ("key", &self.keys), ("match", &self.patterns)];
        let pairs = lists.iter().flat_map(|(name, values)| values.iter().map(move |value| format!("{name}={value}")));
        Vec::from_iter(pairs).join("&")
    }

    fn contains(&self, key: &str) -> bool {
        let is_match = |rest: &str| {
            self.patterns.is_empty()
                || self.patterns.iter().any(|pattern| fits(pattern.as_bytes(), rest.as_bytes(), true))
        };
        self.keys.iter().any(|named| named == key)
            || self.prefixes.iter().filter_map(|prefix| key.strip_prefix(prefix)).any(is_match)
    }

    fn state(&self, history: &[Change], revision: i64) -> Vec<(String, String)> {
        let changes = history.iter().filter(|change| change.0 <= revision && self.contains(&change.1));
        let last = BTreeMap::from_iter(changes.map(|(_, key, value)| (key.clone(), value.clone())));
        last.into_iter().filter_map(|(key, value)| Some((key, value?))).collect()
    }
}

fn pair(entry: &Value) -> (String, String) {
    (entry["key"].as_str().unwrap().to_owned(), entry["value"].as_str().unwrap().to_owned())
}

/// Writes a transaction, and returns its revision.
fn write(client: &mut Client, random: &mut Rng, history: &mut Vec<Change>) -> i64 {
    let exists =
        |key: &String| history.iter().rfind(|change| change.1 == *key).is_some_and(|change| change.2.is_some());
    let keys = Vec::from_iter((0..12).map(|_| text(random, "ab/", 1)).filter(|key| !key.ends_with('/')));
    let mut change = |key: String| {
        let is_put = !exists(&key) || random.bool();
        (key, is_put.then(|| random.u32(..).to_string()))
    };
    let changes = BTreeMap::from_iter(keys.into_iter().map(&mut change));
    let steps = changes.iter().map(|(key, value)| {
        value.as_ref().map_or_else(|| json!({"delete": key}), |value| json!({"put": key, "value": value}))
    });
    let revision = client.call("/kv", &json!({"do": Vec::from_iter(steps)}))["revision"].as_i64().unwrap();
    history.extend(changes.into_iter().map(|(key, value)| (revision, key, value)));
    revision
}

fn check_pages(client: &mut Client, random: &mut Rng, history: &mut Vec<Change>, selection: &Selection) {
    let mut page = client.get(&format!("/kv?{}&limit={}", selection.query(), random.usize(1..30))).unwrap().json();
    let (revision, mut listed) = (page["revision"].as_i64().unwrap(), Vec::new());
    let expected = selection.state(history, revision);
    write(client, random, history);
    loop {
        assert_eq!(page["count"].as_u64(), selection.patterns.is_empty().then_some(expected.len() as u64));
        listed.extend(page["keys"].as_array().unwrap().iter().map(pair));
        let Some(next) = page["next"].as_str() else { break };
        page = client.get(&format!("/kv{next}")).unwrap().json();
    }
    assert_eq!(listed, expected, "{selection:?}");
    let names = client.get(&format!("/kv?{}&as=keys&revision={revision}", selection.query())).unwrap().text();
    assert!(names.lines().eq(expected.iter().map(|(key, _)| key)), "{selection:?}");
}

/// Reads the initial state, and returns its revision.
fn check_initial(lines: &mut Lines, history: &[Change], selection: &Selection) -> i64 {
    let mut listed = Vec::new();
    loop {
        let line = lines.next_json();
        match line["type"].as_str().unwrap() {
            "reset" => assert_eq!(listed, []),
            "put" => listed.push(pair(&line)),
            _ => {
                let revision = line["revision"].as_i64().unwrap();
                assert_eq!(
                    (&line["type"], listed),
                    (&json!("synced"), selection.state(history, revision)),
                    "{selection:?}"
                );
                return revision;
            }
        }
    }
}

/// Reads the changes after `since`, until a line covers the whole history.
fn check_changes(lines: &mut Lines, history: &[Change], selection: &Selection, since: i64) {
    let expected = Vec::from_iter(history.iter().filter(|change| change.0 > since && selection.contains(&change.1)));
    let mut received = 0;
    loop {
        let line = lines.next_json();
        let (revision, has_more) = (line["revision"].as_i64().unwrap(), line["more"] == true);
        if let Some(key) = line["key"].as_str() {
            let change = (revision, key.to_owned(), line["value"].as_str().map(str::to_owned));
            assert_eq!(Some(&&change), expected.get(received), "{selection:?}");
            received += 1;
        }
        let is_covered = expected.get(received).is_some_and(|next| next.0 <= revision);
        assert_eq!(has_more, is_covered, "{line} {selection:?}");
        if !has_more && revision == history.last().unwrap().0 {
            return;
        }
    }
}

#[test]
#[ignore = "takes several seconds: .ci/run long_tests"]
fn lists_and_watches_equal_a_filter_over_the_whole_store() {
    std::thread::scope(|scope| (0..SEEDS).for_each(|seed| drop(scope.spawn(move || check_seed(seed)))));
}

fn check_seed(seed: u64) {
    let (dir, random, mut history) = (tempfile::tempdir().unwrap(), &mut Rng::with_seed(seed), Vec::new());
    let (mut server, mut compacted) = (Server::start(dir.path()), 1);
    for _ in 0..ROUNDS {
        let client = &mut server.client();
        let current = write(client, random, &mut history);
        let mut watches = Vec::new();
        for _ in 0..SELECTIONS {
            let (selection, mut since) = (Selection::random(random), random.i64(1..=current));
            let resumes = random.bool();
            let start = if resumes { format!("&since={since}") } else { String::new() };
            let mut lines =
                server.client().get_lines(&format!("/kv?{}&watch&initial&progress=1s{start}", selection.query()));
            if !resumes || since + 1 < compacted {
                since = check_initial(&mut lines, &history, &selection);
            }
            check_pages(client, random, &mut history, &selection);
            watches.push((lines, selection, since));
        }
        for (mut lines, selection, since) in watches {
            check_changes(&mut lines, &history, &selection, since);
        }
        if random.bool() {
            compacted = current;
            client.call("/v3/kv/compaction", &json!({"revision": current}));
        }
        if random.bool() {
            server.kill();
            server = Server::start(dir.path());
        }
    }
}

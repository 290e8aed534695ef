//! Tests with users and roles: long names, large roles and many grants.

use std::thread;

use serde_json::{Value, json};

use crate::support::{Client, Limits, Server, base64};

/// Number of concurrent clients, so that one sync of the log covers several requests.
const CLIENTS: usize = 8;
/// Size of a large key. [`LARGE_KEYS`] of them almost fill the record of a role (1 MiB), and leave space for short
/// keys.
const LARGE_KEY_BYTES: usize = 30_000;
const LARGE_KEYS: usize = 34;

/// Sends requests over several connections, in any order.
fn call_all(server: &Server, requests: &[(&str, Value)]) {
    thread::scope(|scope| {
        for part in requests.chunks(requests.len().div_ceil(CLIENTS)) {
            let mut client = server.client();
            scope.spawn(move || part.iter().for_each(|(path, body)| drop(client.call(path, body))));
        }
    });
}

fn grant(role: &str, key: &str) -> (&'static str, Value) {
    let key = base64(key);
    ("/v3/auth/role/grant", json!({"name": role, "perm": {"permType": "READWRITE", "key": key}}))
}

fn status_of(client: &mut Client, path: &str, body: &Value) -> u16 {
    client.post(path, body.to_string()).unwrap().status
}

/// Long names used to be accepted. The commit to the backend file then failed, and so did every later start.
#[test]
fn rejects_names_and_keys_longer_than_the_file_allows() {
    let dir = tempfile::tempdir().unwrap();
    let server = Server::start_limited(dir.path(), &[], Limits::SMALL);
    let mut client = server.client();
    client.call("/v3/auth/role/add", &json!({"name": "some"}));
    for length in [1_025, 32_769, 40_000, 1_000_000] {
        let long = "n".repeat(length);
        for (path, body) in [
            ("/v3/auth/role/add", json!({"name": long})),
            ("/v3/auth/user/add", json!({"name": long, "options": {"no_password": true}})),
            ("/v3/auth/user/add", json!({"name": long, "password": "secret"})),
        ] {
            assert_eq!(status_of(&mut client, path, &body), 400, "{path} {length}");
        }
        let (path, body) = grant("some", &long);
        assert_eq!(status_of(&mut client, path, &body), if length > 32_768 { 400 } else { 200 }, "{length}");
    }
    // A snapshot waits until the backend file contains everything that was applied.
    assert_eq!(client.post("/v3/maintenance/snapshot", "{}").unwrap().status, 200);
    server.kill();
    let server = Server::start_limited(dir.path(), &[], Limits::SMALL);
    assert_eq!(server.client().call("/v3/auth/role/list", &json!({}))["roles"], json!(["some"]));
}

/// Each grant writes the whole record of its role.
#[test]
fn many_grants_on_the_largest_role_fit_into_memory() {
    let dir = tempfile::tempdir().unwrap();
    let server = Server::start_limited(dir.path(), &[], Limits::SMALL);
    let mut client = server.client();
    client.call("/v3/auth/role/add", &json!({"name": "large"}));
    for number in 0..LARGE_KEYS {
        let (path, body) = grant("large", &format!("{number:0>LARGE_KEY_BYTES$}"));
        client.call(path, &body);
    }
    let (path, body) = grant("large", &"x".repeat(LARGE_KEY_BYTES));
    assert_eq!(status_of(&mut client, path, &body), 400);
    let grants: Vec<_> = (0..400).map(|number| grant("large", &number.to_string())).collect();
    call_all(&server, &grants);
    server.kill();
    let server = Server::start_limited(dir.path(), &[], Limits::SMALL);
    let role = server.client().call("/v3/auth/role/get", &json!({"role": "large"}));
    assert_eq!(role["perm"].as_array().unwrap().len(), LARGE_KEYS + grants.len());
}

/// Each user used to have a copy of all permissions of its roles.
#[test]
#[ignore = "takes several seconds: .ci/run long_tests"]
fn users_share_the_permissions_of_their_roles() {
    const USERS: usize = 400;
    const PERMISSIONS: usize = 1_500;
    const GROWTH_BYTES_MAX: u64 = 96 << 20;

    let dir = tempfile::tempdir().unwrap();
    let server = Server::start_limited(dir.path(), &[], Limits::SMALL);
    let mut client = server.client();
    client.call("/v3/auth/role/add", &json!({"name": "shared"}));
    let user = |number: usize| format!("user{number}");
    let add = |number| ("/v3/auth/user/add", json!({"name": user(number), "options": {"no_password": true}}));
    let join = |number| ("/v3/auth/user/grant", json!({"user": user(number), "role": "shared"}));
    call_all(&server, &(0..USERS).map(add).collect::<Vec<_>>());
    call_all(&server, &(0..PERMISSIONS).map(|number| grant("shared", &number.to_string())).collect::<Vec<_>>());
    let before = server.data_bytes();
    call_all(&server, &(0..USERS).map(join).collect::<Vec<_>>());
    let growth = server.data_bytes().saturating_sub(before);
    assert!(growth < GROWTH_BYTES_MAX, "{USERS} users of one role took {growth} bytes");
}

#[test]
fn a_limit_tells_nothing_about_a_forbidden_folder() {
    let dir = tempfile::tempdir().unwrap();
    let server = Server::start_with(dir.path(), &["--bcrypt-cost=4", "--max-txn-ops=3000"]);
    let mut client = server.client();
    let puts = Vec::from_iter((0..3_000).map(|key| json!({"request_put": {"key": base64(format!("full/{key}"))}})));
    client.call("/v3/kv/txn", &json!({"success": puts}));
    client.call("/v3/auth/user/add", &json!({"name": "guest", "password": "secret"}));
    client.enable_auth("secret");
    let mut refusal = |user: &str, folder: &str| {
        client.log_in(user, "secret");
        let condition = json!({"key": base64(format!("{folder}/")), "range_end": base64(format!("{folder}0"))});
        let txn = json!({"compare": vec![condition; 100], "success": [{"request_put": {"key": base64("key")}}]});
        client.post("/v3/kv/txn", txn.to_string()).unwrap().json()["code"].take()
    };
    assert_eq!([refusal("guest", "full"), refusal("guest", "empty"), refusal("root", "full")], [7, 7, 3]);
}

//! Tests of authentication: setup, use and removal. The expected responses are those of etcd 3.7.3.

use std::{fs, path::Path};

use serde_json::{Value, json};

use super::Member;
use crate::support::{Client, Server, base64, is_foreign, is_omitted, refusal, with_base64};

/// Returns the response to a request without a token. etcd returns status 400.
fn no_token() -> (u16, u64, &'static str) {
    (if is_foreign() { 400 } else { 401 }, EMPTY.1, EMPTY.2)
}

/// Flags for the lowest hashing cost.
const CHEAP: [&str; 2] = ["--bcrypt-cost", "4"];

const EMPTY: (u16, u64, &str) = (400, 3, "etcdserver: user name is empty");
const DENIED: (u16, u64, &str) = (403, 7, "etcdserver: permission denied");
const BAD_TOKEN: (u16, u64, &str) = (401, 16, "etcdserver: invalid auth token");
const FAILED: (u16, u64, &str) = (400, 3, "etcdserver: authentication failed, invalid user ID or password");
const INVALID: (u16, u64, &str) = (400, 3, "etcdserver: invalid auth management");
const NO_USER: (u16, u64, &str) = (400, 9, "etcdserver: user name not found");
const NO_ROLE: (u16, u64, &str) = (400, 9, "etcdserver: role name not found");

const PASSWORD: &str = "open-sesame-8317";

impl Member {
    /// Starts a member with authentication on and the users `root` and `ann`. `ann` may read `k`, and may read and
    /// write from `a` up to `b`. The client is logged in as `root`.
    fn with_users(flags: &[&str]) -> Member {
        let mut member = Member::start_with(flags);
        for (path, body) in [
            ("/v3/auth/user/add", json!({"name": "root", "password": PASSWORD})),
            ("/v3/auth/user/add", json!({"name": "ann", "password": "ann"})),
            ("/v3/auth/user/grant", json!({"user": "root", "role": "root"})),
            ("/v3/auth/role/add", json!({"name": "some"})),
            ("/v3/auth/role/grant", json!({"name": "some", "perm": {"key": base64("k")}})),
            (
                "/v3/auth/role/grant",
                json!({"name": "some", "perm": {"permType": "READWRITE", "key": base64("a"), "range_end": base64("b")}}),
            ),
            ("/v3/auth/user/grant", json!({"user": "ann", "role": "some"})),
            ("/v3/auth/enable", json!({})),
        ] {
            member.client.call(path, &body);
        }
        member.become_user("root", PASSWORD);
        member
    }

    fn become_user(&mut self, name: &str, password: &str) {
        self.client.set_token(None);
        self.client.log_in(name, password);
    }

    /// Returns a client that is logged in as `ann`.
    fn ann(&self) -> Client {
        let mut client = self.server.client();
        client.log_in("ann", "ann");
        client
    }
}

#[test]
fn setting_up_users_and_roles() {
    let mut m = Member::start_with(&CHEAP);
    m.expect("/v3/auth/status", "{}", r#"{"header":@1,"authRevision":"1"}"#);
    m.expect_error("/v3/auth/enable", "{}", (400, 9, "etcdserver: root user does not exist"));
    m.expect("/v3/auth/disable", "{}", r#"{"header":@1}"#);
    m.expect_error(
        "/v3/auth/authenticate",
        r#"{"name":"root","password":"x"}"#,
        (400, 9, "etcdserver: authentication is not enabled"),
    );
    m.expect_error("/v3/auth/user/add", "{}", EMPTY);
    m.expect("/v3/auth/user/add", r#"{"name":"root"}"#, r#"{"header":@1}"#);
    m.expect_error(
        "/v3/auth/user/add",
        r#"{"name":"root","password":"pw"}"#,
        (400, 9, "etcdserver: user name already exists"),
    );
    m.expect("/v3/auth/user/add", r#"{"name":"cert","options":{"no_password":true}}"#, r#"{"header":@1}"#);
    let password = |length| format!(r#"{{"name":"long","password":"{}"}}"#, "p".repeat(length));
    let (status, code) = refusal(400, 3);
    m.expect_error("/v3/auth/user/add", &password(73), (status, code, "bcrypt: password length exceeds 72 bytes"));
    m.expect("/v3/auth/user/add", &password(72), r#"{"header":@1}"#);
    m.expect("/v3/auth/user/get", r#"{"name":"root"}"#, r#"{"header":@1}"#);
    m.expect_error("/v3/auth/user/get", r#"{"name":"zz"}"#, NO_USER);
    m.expect_error("/v3/auth/user/get", "{}", NO_USER);
    m.expect("/v3/auth/user/list", "{}", r#"{"header":@1,"users":["cert","long","root"]}"#);
    m.expect_error("/v3/auth/enable", "{}", (400, 9, "etcdserver: root user does not have root role"));
    m.expect("/v3/auth/user/grant", r#"{"user":"root","role":"root"}"#, r#"{"header":@1}"#);
    m.expect_error("/v3/auth/user/grant", r#"{"user":"root","role":"zz"}"#, NO_ROLE);
    m.expect_error("/v3/auth/user/grant", r#"{"user":"zz","role":"zz"}"#, NO_USER);
    m.expect_error("/v3/auth/role/get", r#"{"role":"root"}"#, NO_ROLE);
    m.expect("/v3/auth/role/list", "{}", r#"{"header":@1}"#);
    m.expect("/v3/auth/role/add", r#"{"name":"root"}"#, r#"{"header":@1}"#);
    let everything = r#"{"header":@1,"perm":[{"permType":"READWRITE","range_end":'\0'}]}"#;
    m.expect("/v3/auth/role/get", r#"{"role":"root"}"#, everything);
    m.expect_error("/v3/auth/role/add", "{}", (400, 3, "etcdserver: role name is empty"));
    m.expect("/v3/auth/role/add", r#"{"name":"r"}"#, r#"{"header":@1}"#);
    m.expect_error("/v3/auth/role/add", r#"{"name":"r"}"#, (400, 9, "etcdserver: role name already exists"));
    m.expect_error("/v3/auth/role/grant", r#"{"name":"r"}"#, (400, 3, "etcdserver: permission not given"));
    m.expect_error("/v3/auth/role/grant", r#"{"name":"zz","perm":{"key":'a'}}"#, NO_ROLE);
    for perm in [r#"{"key":""}"#, r#"{"key":'b',"range_end":'a'}"#, r#"{"key":'a',"range_end":'a'}"#] {
        m.expect_error("/v3/auth/role/grant", &format!(r#"{{"name":"r","perm":{perm}}}"#), INVALID);
    }
    for perm in [
        r#"{"key":'a'}"#,
        r#"{"permType":"WRITE","key":'a'}"#,
        r#"{"permType":2,"key":'a',"range_end":'\0'}"#,
        r#"{"permType":"READ","key":'\0',"range_end":'\0'}"#,
    ] {
        m.expect("/v3/auth/role/grant", &format!(r#"{{"name":"r","perm":{perm}}}"#), r#"{"header":@1}"#);
    }
    m.expect(
        "/v3/auth/role/get",
        r#"{"role":"r"}"#,
        r#"{"header":@1,"perm":[{"key":'\0',"range_end":'\0'},{"permType":"WRITE","key":'a'},{"permType":"READWRITE","key":'a',"range_end":'\0'}]}"#,
    );
    m.expect("/v3/auth/role/revoke", r#"{"role":"r","key":'a',"range_end":'\0'}"#, r#"{"header":@1}"#);
    m.expect_error(
        "/v3/auth/role/revoke",
        r#"{"role":"r","key":'a',"range_end":'z'}"#,
        (400, 9, "etcdserver: permission is not granted to the role"),
    );
    m.expect_error("/v3/auth/role/revoke", r#"{"role":"zz","key":'a'}"#, NO_ROLE);
    m.expect_error(
        "/v3/auth/user/revoke",
        r#"{"name":"root","role":"r"}"#,
        (400, 9, "etcdserver: role is not granted to the user"),
    );
    m.expect_error("/v3/auth/user/revoke", r#"{"name":"zz","role":"r"}"#, NO_USER);
    m.expect("/v3/auth/user/grant", r#"{"user":"cert","role":"r"}"#, r#"{"header":@1}"#);
    m.expect("/v3/auth/user/get", r#"{"name":"cert"}"#, r#"{"header":@1,"roles":["r"]}"#);
    m.expect_error("/v3/auth/user/changepw", r#"{"name":"zz","password":"x"}"#, NO_USER);
    m.expect("/v3/auth/user/changepw", r#"{"name":"root","password":"pw"}"#, r#"{"header":@1}"#);
    m.expect_error("/v3/auth/user/delete", r#"{"name":"zz"}"#, NO_USER);
    m.expect_error("/v3/auth/role/delete", r#"{"role":"zz"}"#, NO_ROLE);
    // The revision starts at 1. There were 13 changes: 3 users, 2 roles, 2 granted roles, 4 granted permissions, 1
    // revoked permission, and 1 password.
    m.expect("/v3/auth/status", "{}", r#"{"header":@1,"authRevision":"14"}"#);
    m.expect("/v3/auth/enable", "{}", r#"{"header":@1}"#);
    m.expect("/v3/auth/status", "{}", r#"{"header":@1,"enabled":true,"authRevision":"14"}"#);
}

#[test]
fn restricts_users_until_authentication_is_disabled() {
    let mut m = Member::with_users(&CHEAP);
    let revision = m.call("/v3/auth/status", "{}")["authRevision"].as_str().unwrap().to_owned();
    m.expect_error("/v3/auth/user/delete", r#"{"name":"root"}"#, INVALID);
    m.expect_error("/v3/auth/user/revoke", r#"{"name":"root","role":"root"}"#, INVALID);
    m.expect_error("/v3/auth/role/delete", r#"{"role":"root"}"#, INVALID);
    m.expect("/v3/auth/user/add", r#"{"name":"cert","options":{"no_password":true}}"#, r#"{"header":@1}"#);
    m.expect("/v3/auth/enable", "{}", r#"{"header":@1}"#);

    m.client.set_token(None);
    m.expect_error("/v3/auth/enable", "{}", no_token());
    m.expect_error("/v3/auth/authenticate", r#"{"name":"root","password":"no"}"#, FAILED);
    m.expect_error("/v3/auth/authenticate", r#"{"name":"zz","password":"no"}"#, FAILED);
    m.expect_error("/v3/auth/authenticate", "{}", FAILED);
    let (status, code) = refusal(400, 3);
    m.expect_error(
        "/v3/auth/authenticate",
        r#"{"name":"cert","password":"no"}"#,
        (status, code, "auth: authentication failed, password was given for no password user"),
    );
    let next: u64 = revision.parse::<u64>().unwrap() + 1;
    m.expect("/v3/auth/status", "{}", &format!(r#"{{"header":@1,"enabled":true,"authRevision":"{next}"}}"#));
    m.client.set_token(Some("bad.1".into()));
    m.expect_error("/v3/auth/status", "{}", BAD_TOKEN);
    m.expect_error("/v3/kv/range", r#"{"key":'k'}"#, BAD_TOKEN);
    let answer = m.client.post("/v3/kv/range", with_base64(r#"{"key":'k'}"#)).unwrap();
    assert_eq!(answer.header("www-authenticate"), Some("etcdserver: invalid auth token"));

    // `ann` may only read her own user and her own roles.
    m.become_user("ann", "ann");
    m.expect("/v3/auth/user/get", r#"{"name":"ann"}"#, r#"{"header":@1,"roles":["some"]}"#);
    m.expect(
        "/v3/auth/role/get",
        r#"{"role":"some"}"#,
        r#"{"header":@1,"perm":[{"permType":"READWRITE","key":'a',"range_end":'b'},{"key":'k'}]}"#,
    );
    for (path, body) in [
        ("/v3/auth/user/get", r#"{"name":"root"}"#),
        ("/v3/auth/user/get", r#"{"name":"zz"}"#),
        ("/v3/auth/role/get", r#"{"role":"zz"}"#),
        ("/v3/auth/user/list", "{}"),
        ("/v3/auth/role/list", "{}"),
        ("/v3/auth/user/add", r#"{"name":"q"}"#),
        ("/v3/auth/user/changepw", r#"{"name":"ann","password":"other"}"#),
        ("/v3/auth/disable", "{}"),
        ("/v3/auth/enable", "{}"),
        ("/v3/kv/compaction", r#"{"revision":"1"}"#),
        ("/v3/maintenance/alarm", r#"{"action":"DEACTIVATE"}"#),
    ] {
        m.expect_error(path, body, DENIED);
    }
    for path in ["/v3/maintenance/status", "/v3/maintenance/alarm", "/v3/cluster/member/list", "/v3/lease/leases"] {
        m.call(path, "{}");
    }

    // A password change invalidates the tokens of the user. Disabling authentication invalidates all tokens.
    let mut ann = m.ann();
    m.become_user("root", PASSWORD);
    m.call("/v3/auth/user/changepw", r#"{"name":"ann","password":"other"}"#);
    assert_eq!(ann.post("/v3/kv/range", with_base64(r#"{"key":'k'}"#)).unwrap().status, 401);
    m.call("/v3/auth/disable", "{}");
    m.call("/v3/kv/range", r#"{"key":'z'}"#);
    m.client.set_token(None);
    m.expect("/v3/auth/status", "{}", &format!(r#"{{"header":@1,"authRevision":"{}"}}"#, next + 2));
    m.call("/v3/auth/enable", "{}");
    m.expect_error("/v3/kv/range", r#"{"key":'z'}"#, no_token());
}

#[test]
fn roles_limit_access_to_keys_and_leases() {
    let mut m = Member::with_users(&CHEAP);
    m.call("/v3/lease/grant", r#"{"TTL":"1000","ID":"99"}"#);
    m.call("/v3/kv/put", r#"{"key":'z',"lease":"99"}"#);
    for (lease, key) in [("97", ""), ("96", "aw=="), ("95", "YQ==")] {
        m.call("/v3/lease/grant", &json!({"TTL": "1000", "ID": lease}).to_string());
        if !key.is_empty() {
            m.call("/v3/kv/put", &json!({"key": key, "lease": lease}).to_string());
        }
    }
    m.become_user("ann", "ann");
    for (path, body) in [
        ("/v3/kv/range", r#"{"key":'k'}"#),
        ("/v3/kv/put", r#"{"key":'a',"value":'1',"prev_kv":true}"#),
        ("/v3/kv/txn", r#"{"success":[{"request_range":{"key":'k'}}]}"#),
        ("/v3/kv/txn", r#"{"compare":[{"key":'k',"target":"VERSION"}]}"#),
        ("/v3/kv/txn", "{}"),
        ("/v3/lease/timetolive", r#"{"ID":"99"}"#),
        ("/v3/lease/timetolive", r#"{"ID":"990","keys":true}"#),
        ("/v3/lease/timetolive", r#"{"ID":"96","keys":true}"#),
        ("/v3/lease/keepalive", r#"{"ID":"97"}"#),
        ("/v3/lease/keepalive", r#"{"ID":"95"}"#),
        ("/v3/lease/keepalive", r#"{"ID":"990"}"#),
    ] {
        m.call(path, body);
    }
    for lease in [99, 96] {
        let answer = m.client.post("/v3/lease/keepalive", json!({ "ID": lease }).to_string()).unwrap();
        assert_eq!((answer.status, &answer.json()["error"]["message"]), (403, &Value::from(DENIED.2)), "{lease}");
    }
    for (path, body) in [
        ("/v3/kv/range", r#"{"key":'z'}"#),
        ("/v3/kv/range", r#"{"key":'k',"range_end":'\0'}"#),
        ("/v3/kv/range", r#"{"key":'b',"range_end":'a'}"#),
        ("/v3/kv/range", r#"{"key":'z',"serializable":true}"#),
        ("/v3/kv/put", r#"{"key":'k'}"#),
        ("/v3/kv/put", r#"{"key":'a',"lease":"99"}"#),
        ("/v3/kv/deleterange", r#"{"key":'k'}"#),
        ("/v3/kv/txn", r#"{"success":[{"request_range":{"key":'z'}}]}"#),
        ("/v3/kv/txn", r#"{"failure":[{"request_range":{"key":'z',"serializable":true}}]}"#),
        ("/v3/kv/txn", r#"{"failure":[{"request_put":{"key":'k'}}]}"#),
        ("/v3/kv/txn", r#"{"compare":[{"key":'k',"range_end":'z',"target":"VERSION"}]}"#),
        ("/v3/kv/txn", r#"{"success":[{"request_txn":{"failure":[{"request_put":{"key":'k'}}]}}]}"#),
        ("/v3/lease/revoke", r#"{"ID":"99"}"#),
        ("/v3/lease/timetolive", r#"{"ID":"99","keys":true}"#),
        ("/v3/lease/leases", "{}"),
    ] {
        m.expect_error(path, body, DENIED);
    }
    m.expect_error("/v3/kv/range", "{}", (400, 3, "etcdserver: key is not provided"));
    m.expect_error("/v3/kv/put", r#"{"key":'a',"lease":"98"}"#, (404, 5, "etcdserver: requested lease not found"));
    m.become_user("root", PASSWORD);
    m.call("/v3/lease/revoke", r#"{"ID":"99"}"#);
    m.become_user("ann", "ann");
    let leases = m.call("/v3/lease/leases", "{}")["leases"].as_array().unwrap().len();
    assert_eq!(leases, 3, "whose keys may all be read");
}

fn watch(client: Client, create: &Value) -> crate::support::Lines {
    client.open_lines("/v3/watch", &json!({ "create_request": create }).to_string())
}

/// GHSA-xg4h-6gfc-h4m8: a user with permission to read one key could watch all keys from that key on.
#[test]
fn ghsa_xg4h_6gfc_h4m8_a_watch_needs_permission_for_its_whole_range() {
    let m = Member::with_users(&CHEAP);
    let denied = "rpc error: code = PermissionDenied desc = etcdserver: permission denied";
    for create in [
        json!({"key": base64("k"), "range_end": base64("\0")}),
        json!({"key": base64("k"), "range_end": base64("l")}),
        json!({"key": base64("z")}),
        json!({"key": base64("a"), "range_end": base64("\0")}),
        json!({"key": base64("b"), "range_end": base64("a")}),
        json!({}),
        json!({"range_end": base64("\0")}),
    ] {
        let refused = &watch(m.ann(), &create).next_json()["result"];
        let expected = json!({
            "header": refused["header"], "watch_id": "-1", "created": true, "canceled": true, "cancel_reason": denied,
        });
        assert_eq!(*refused, expected, "{create}");
    }
    for create in [json!({"key": base64("k")}), json!({"key": base64("a"), "range_end": base64("b")})] {
        let created = &watch(m.ann(), &create).next_json()["result"];
        assert_eq!(*created, json!({"header": created["header"], "created": true}), "{create}");
    }
    let old = &watch(m.ann(), &json!({"key": base64("z"), "start_revision": "-5"})).next_json()["result"];
    assert_eq!(old["cancel_reason"], "etcdserver: mvcc: required revision has been compacted");
}

#[test]
fn revoking_the_permission_cancels_a_watch() {
    if is_omitted() {
        return; // etcd keeps delivering events.
    }
    let mut m = Member::with_users(&CHEAP);
    let mut ann = watch(m.ann(), &json!({"key": base64("k")}));
    let mut other = watch(m.ann(), &json!({"key": base64("a")}));
    assert_eq!(ann.next_json()["result"]["created"], Value::from(true));
    assert_eq!(other.next_json()["result"]["created"], Value::from(true));
    m.call("/v3/kv/put", r#"{"key":'k',"value":'1'}"#);
    assert_eq!(ann.next_json()["result"]["events"][0]["kv"]["value"], Value::from("MQ=="));
    m.call("/v3/auth/role/revoke", r#"{"role":"some","key":'k'}"#);
    m.call("/v3/kv/put", r#"{"key":'k',"value":'2'}"#);
    m.call("/v3/kv/put", r#"{"key":'a',"value":'3'}"#);
    let end = &ann.next_json()["result"];
    assert_eq!((&end["canceled"], &end["events"]), (&Value::from(true), &Value::Null), "{end}");
    assert_eq!(end["cancel_reason"], "rpc error: code = PermissionDenied desc = etcdserver: permission denied");
    assert_eq!(other.next_json()["result"]["events"][0]["kv"]["value"], Value::from("Mw=="), "the other goes on");
}

/// The client creates a watch, cancels it, and creates another watch with the same id, all in one burst.
#[test]
fn revoking_the_permission_cancels_a_watch_that_reuses_an_id() {
    if is_omitted() {
        return; // etcd keeps delivering events.
    }
    let mut m = Member::with_users(&CHEAP);
    let create = json!({"create_request": {"key": base64("k"), "watch_id": "5"}});
    let burst = format!("{create}{}{create}", json!({"cancel_request": {"watch_id": "5"}}));
    let mut ann = m.ann().open_lines("/v3/watch", &burst);
    for field in ["created", "canceled", "created"] {
        let answer = &ann.next_json()["result"];
        assert_eq!((&answer["watch_id"], &answer[field]), (&json!("5"), &json!(true)), "{answer}");
    }
    m.call("/v3/auth/role/revoke", r#"{"role":"some","key":'k'}"#);
    m.call("/v3/kv/put", r#"{"key":'k',"value":'2'}"#);
    let end = &ann.next_json()["result"];
    assert_eq!((&end["canceled"], &end["events"]), (&json!(true), &Value::Null), "{end}");
}

#[test]
fn a_watch_ends_when_its_user_is_replaced_or_gets_another_password() {
    if is_omitted() {
        return; // etcd keeps delivering events.
    }
    let mut m = Member::with_users(&CHEAP);
    let renew: [&[(&str, &str)]; 2] = [
        &[("/v3/auth/user/changepw", r#"{"name":"ann","password":"ann"}"#)],
        &[
            ("/v3/auth/user/delete", r#"{"name":"ann"}"#),
            ("/v3/auth/user/add", r#"{"name":"ann","password":"ann"}"#),
            ("/v3/auth/user/grant", r#"{"user":"ann","role":"some"}"#),
        ],
    ];
    for calls in renew {
        let mut old = watch(m.ann(), &json!({"key": base64("k")}));
        assert_eq!(old.next_json()["result"]["created"], json!(true));
        for (path, body) in calls {
            m.call(path, body);
        }
        let mut new = watch(m.ann(), &json!({"key": base64("k")}));
        assert_eq!(new.next_json()["result"]["created"], json!(true));
        m.call("/v3/kv/put", r#"{"key":'k',"value":'2'}"#);
        let end = &old.next_json()["result"];
        assert_eq!((&end["canceled"], &end["events"]), (&json!(true), &Value::Null), "{end}");
        assert_eq!(end["cancel_reason"], "rpc error: code = Unauthenticated desc = etcdserver: invalid auth token");
        assert_eq!(new.next_json()["result"]["events"][0]["kv"]["value"], json!("Mg=="));
    }
}

#[test]
fn a_signed_token_is_outdated_after_a_role_change() {
    let keys = tempfile::tempdir().unwrap();
    let key = keys.path().join("secret");
    fs::write(&key, "a secret of some length").unwrap();
    let flag = format!("jwt,pub-key={0},priv-key={0},sign-method=HS256,ttl=10m", key.display());
    let mut m = Member::with_users(&["--bcrypt-cost", "4", "--auth-token", &flag]);
    let mut ann = m.ann();
    ann.call("/v3/kv/range", &json!({"key": base64("k")}));
    m.call("/v3/auth/role/add", r#"{"name":"one"}"#);
    m.call("/v3/auth/role/add", r#"{"name":"two"}"#);
    for (path, body) in [("/v3/kv/range", r#"{"key":'k'}"#), ("/v3/kv/put", r#"{"key":'a'}"#)] {
        let answer = ann.post(path, with_base64(body)).unwrap();
        assert_eq!(answer.status, 400);
        assert_eq!(answer.json()["message"], "etcdserver: revision of auth store is old");
    }
    m.ann().call("/v3/kv/range", &json!({"key": base64("k")}));
}

#[test]
fn rejects_invalid_token_keys_at_startup() {
    if is_omitted() {
        return;
    }
    let data = tempfile::tempdir().unwrap();
    for (flag, told) in [
        ("jwt,sign-method=RS256,priv-key=/nowhere/key.pem", "/nowhere/key.pem"),
        ("jwt,sign-method=ROT13,priv-key=Cargo.toml", "ROT13"),
        ("jwt", "sign-method"),
        ("magic", "magic"),
    ] {
        let said = Server::refused_with(&data.path().join("data"), &["--auth-token", flag]);
        assert!(said.contains(told) && said.contains("--auth-token"), "{flag}: {said}");
    }
}

#[test]
fn users_and_roles_survive_a_restart() {
    let data = tempfile::tempdir().unwrap();
    let dir = data.path().join("data");
    let server = Server::start_with(&dir, &CHEAP);
    let mut client = server.client();
    for (path, body) in [
        ("/v3/auth/user/add", json!({"name": "root", "password": PASSWORD})),
        ("/v3/auth/user/grant", json!({"user": "root", "role": "root"})),
        ("/v3/auth/role/add", json!({"name": "some"})),
        ("/v3/auth/enable", json!({})),
    ] {
        client.call(path, &body);
    }
    let before = client.call("/v3/auth/status", &json!({}));
    server.kill();

    let server = Server::start_with(&dir, &CHEAP);
    let mut client = server.client();
    let after = client.call("/v3/auth/status", &json!({}));
    assert_eq!((&after["enabled"], &after["authRevision"]), (&before["enabled"], &before["authRevision"]));
    assert_eq!(client.post("/v3/kv/range", with_base64(r#"{"key":'k'}"#)).unwrap().status, no_token().0);
    client.log_in("root", PASSWORD);
    assert_eq!(client.call("/v3/auth/user/list", &json!({}))["users"], json!(["root"]));
    assert_eq!(client.call("/v3/auth/role/list", &json!({}))["roles"], json!(["some"]));
}

#[test]
fn an_operator_can_log_in_and_disarm_every_alarm_after_a_restart() {
    // etcd refuses logins while this alarm is active.
    if is_omitted() {
        return;
    }
    let data = tempfile::tempdir().unwrap();
    let dir = data.path().join("data");
    let server = Server::start_with(&dir, &CHEAP);
    let mut client = server.client();
    client.call("/v3/auth/user/add", &json!({"name": "root", "password": PASSWORD}));
    client.call("/v3/auth/user/grant", &json!({"user": "root", "role": "root"}));
    let status = client.call("/v3/auth/status", &json!({}));
    let member = &status["header"]["member_id"];
    for alarm in ["NOSPACE", "CORRUPT"] {
        let raise = json!({"action": "ACTIVATE", "memberID": member, "alarm": alarm});
        client.call("/v3/auth/enable", &json!({}));
        client.log_in("root", PASSWORD);
        client.call("/v3/maintenance/alarm", &raise);
    }
    server.kill();

    let server = Server::start_unready(&dir, &CHEAP);
    let mut client = server.client();
    client.log_in("root", PASSWORD);
    assert_ne!(client.post("/v3/kv/put", with_base64(r#"{"key":'a'}"#)).unwrap().status, 200);
    client.call("/v3/auth/disable", &json!({}));
    client.set_token(None);
    client.call("/v3/maintenance/alarm", &json!({"action": "DEACTIVATE"}));
    client.call("/v3/kv/put", &json!({"key": base64("a")}));
}

#[test]
fn an_operator_can_log_in_while_the_disk_is_full() {
    if is_omitted() {
        return;
    }
    let mut m = Member::with_users(&["--bcrypt-cost", "4", "--wal-segment-bytes=1048576"]);
    m.server.limit_file_bytes(Some(3 << 20));
    let body = json!({"key": base64("a"), "value": "v".repeat(100_000)}).to_string();
    let refused = (0..500).map(|_| m.client.post("/v3/kv/put", &body).unwrap()).find(|answer| answer.status != 200);
    assert_eq!(refused.unwrap().status, 503);
    m.become_user("root", PASSWORD);
    m.call("/v3/maintenance/alarm", r#"{"action":"GET"}"#);
    m.call("/v3/auth/disable", "{}");
}

/// The duration of a failed login must not reveal which users exist. The test compares processor time, which does not
/// depend on other processes.
#[test]
fn failed_logins_take_the_same_work_for_every_user_and_password() {
    const LOGINS: usize = 2;
    // The speed of a shared processor varies, so the cases take turns.
    const ROUNDS: usize = 6;

    if is_omitted() {
        return;
    }
    let data = tempfile::tempdir().unwrap();
    let dir = data.path().join("data");
    let server = Server::start_with(&dir, &CHEAP);
    let mut client = server.client();
    client.call("/v3/auth/user/add", &json!({"name": "cheap", "password": PASSWORD}));
    client.call("/v3/auth/user/add", &json!({"name": "cert", "options": {"no_password": true}}));
    server.kill();

    let server = Server::start_with(&dir, &["--bcrypt-cost", "9"]);
    let mut client = server.client();
    client.enable_auth(PASSWORD);
    let mut work = std::collections::BTreeMap::new();
    for name in ["root", "cheap", "cert", "unknown"].repeat(ROUNDS) {
        for password in ["wrong".to_owned(), "w".repeat(73)] {
            let body = json!({"name": name, "password": password}).to_string();
            let before = server.cpu_ticks();
            for _ in 0..LOGINS {
                assert_eq!(client.post("/v3/auth/authenticate", &body).unwrap().status, 400);
            }
            *work.entry((name, password.len())).or_insert(0) += server.cpu_ticks() - before;
        }
    }
    let (&least, &most) = (work.values().min().unwrap(), work.values().max().unwrap());
    assert!(least > 0 && most < 2 * least, "{work:?}");
}

/// CVE-2021-28235: the password remained in memory in clear text after the user had authenticated.
#[test]
fn cve_2021_28235_passwords_are_neither_logged_nor_stored() {
    let data = tempfile::tempdir().unwrap();
    let dir = data.path().join("data");
    let flags: &[&str] = if is_foreign() { &CHEAP } else { &["--bcrypt-cost", "4", "--log-level", "debug"] };
    let server = Server::start_with(&dir, flags);
    let mut client = server.client();
    client.enable_auth(PASSWORD);
    client.log_in("root", PASSWORD);
    client.call("/v3/auth/user/changepw", &json!({"name": "root", "password": PASSWORD}));
    client.set_token(None);
    client.log_in("root", PASSWORD);
    assert!(!server.output().contains(PASSWORD));
    server.kill();
    let mut files = Vec::new();
    gather(&dir, &mut files);
    assert!(files.len() >= 2, "the log and the data file at least");
    for file in files {
        let bytes = fs::read(&file).unwrap();
        let found = bytes.windows(PASSWORD.len()).any(|window| window == PASSWORD.as_bytes());
        assert!(!found, "{}", file.display());
    }
}

fn gather(dir: &Path, files: &mut Vec<std::path::PathBuf>) {
    for entry in fs::read_dir(dir).unwrap() {
        let path = entry.unwrap().path();
        if path.is_dir() { gather(&path, files) } else { files.push(path) }
    }
}

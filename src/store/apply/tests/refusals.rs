//! Tests that apply and the backend file handle commands that no service would propose.

use bytes::Bytes;
use proptest::prelude::*;

use super::super::fixture::{Fixture, MEMBER_ID};
use crate::{
    base::{
        error::ApiError,
        proto::{
            authpb::{Permission, UserAddOptions},
            etcdserverpb as pb,
            revgatepb::{DowngradeInfoSetRequest, InternalAuthenticateRequest, command::Request},
        },
    },
    store::{
        auth::{AuthStore, NAME_BYTES_MAX},
        bolt,
    },
};

fn role_add(name: String) -> Request {
    Request::AuthRoleAdd(pb::AuthRoleAddRequest { name })
}

fn alarm(action: pb::alarm_request::AlarmAction, alarm: pb::AlarmType) -> Request {
    Request::Alarm(pb::AlarmRequest { action: action as i32, member_id: MEMBER_ID, alarm: alarm as i32 })
}

/// Returns all stored users and roles as text.
fn shown(auth: &AuthStore) -> String {
    let users = auth.user_names().into_iter().map(|name| (auth.roles_of(&name), auth.credentials(&name).err(), name));
    let roles = auth.role_names().into_iter().map(|name| (auth.permissions_of(&name), name));
    format!("{:?} {:?} {:?}", auth.status(), users.collect::<Vec<_>>(), roles.collect::<Vec<_>>())
}

/// An older version committed commands with names that are too long. It then failed at every start, because the backend
/// file could not store the names.
#[test]
fn applies_a_log_with_names_that_are_too_long_for_the_file() {
    let mut fixture = Fixture::new();
    let too_long = "r".repeat(bolt::KEY_BYTES_MAX + 1);
    let user = pb::AuthUserAddRequest { name: too_long.clone(), ..Default::default() };
    for request in [role_add(too_long), Request::AuthUserAdd(user)] {
        assert!(matches!(fixture.apply(request), Err(ApiError::LimitExceeded(_))));
    }
    assert_eq!(fixture.state.auth.revision(), 1);
    fixture.apply(role_add("r".repeat(NAME_BYTES_MAX))).unwrap();
    let fixture = fixture.reopen();
    assert_eq!(fixture.state.auth.role_names(), ["r".repeat(NAME_BYTES_MAX)]);
}

#[test]
fn an_operator_can_log_in_and_disarm_every_alarm() {
    use pb::alarm_request::AlarmAction::{Activate, Deactivate};
    let mut fixture = Fixture::new();
    for request in [
        Request::AuthUserAdd(pb::AuthUserAddRequest { name: "root".into(), ..Default::default() }),
        Request::AuthUserGrantRole(pb::AuthUserGrantRoleRequest { user: "root".into(), role: "root".into() }),
        Request::AuthEnable(pb::AuthEnableRequest {}),
        alarm(Activate, pb::AlarmType::Corrupt),
        alarm(Activate, pb::AlarmType::Nospace),
    ] {
        fixture.apply(request).unwrap();
    }
    let mut fixture = fixture.reopen();
    let revision = fixture.state.auth.revision();
    let log_in = InternalAuthenticateRequest { name: "root".into(), simple_token: "t".into(), ..Default::default() };
    fixture.apply_as("root", revision, Request::Authenticate(log_in)).unwrap();
    assert_eq!(fixture.apply_as("root", revision, role_add("r".into())).unwrap_err(), ApiError::Corrupt);
    fixture.apply_as("root", revision, Request::AuthDisable(pb::AuthDisableRequest {})).unwrap();
    fixture.apply_as("", 0, alarm(Deactivate, pb::AlarmType::None)).unwrap();
    fixture.apply(role_add("r".into())).unwrap();
}

#[test]
fn repeats_the_validation_of_membership_changes() {
    let mut fixture = Fixture::new();
    let add = |url: &str, is_learner| {
        Request::MemberAdd(pb::Member { id: 7, peer_ur_ls: vec![url.into()], is_learner, ..Default::default() })
    };
    let update = |urls| Request::MemberUpdate(pb::MemberUpdateRequest { id: MEMBER_ID, peer_ur_ls: urls });
    let downgrade = |ver: &str| Request::DowngradeInfoSet(DowngradeInfoSetRequest { enabled: true, ver: ver.into() });
    assert_eq!(fixture.apply(add("http://b:1", false)).unwrap_err(), ApiError::MemberNotLearner);
    assert_eq!(fixture.apply(add("b", true)).unwrap_err(), ApiError::MemberUrlsInvalid);
    assert_eq!(fixture.apply(update(vec![])).unwrap_err(), ApiError::MemberUrlsInvalid);
    let many = (0..10_000).map(|port| format!("http://b:{port}")).collect();
    assert!(matches!(fixture.apply(update(many)), Err(ApiError::LimitExceeded(_))));
    for version in ["", "3.6", "3.6.0.0", "3.6.x", &"3.".repeat(10_000)] {
        assert_eq!(fixture.apply(downgrade(version)).unwrap_err(), ApiError::DowngradeVersionFormat);
    }
    fixture.apply(downgrade("3.6.0")).unwrap();
    assert_eq!(fixture.apply(downgrade("3.6.0")).unwrap_err(), ApiError::DowngradeInProgress);
}

/// Generates names and keys with lengths at and just above the limits.
fn text() -> impl Strategy<Value = String> {
    let limits = [NAME_BYTES_MAX, bolt::KEY_BYTES_MAX];
    let lengths: Vec<usize> = limits.iter().flat_map(|limit| [*limit, limit + 1]).collect();
    prop_oneof![
        8 => prop::sample::select(vec!["a", "b", "c", "root", "ä\0"]).prop_map(str::to_owned),
        1 => Just(String::new()),
        2 => prop::sample::select(lengths).prop_map(|length| "x".repeat(length)),
    ]
}

fn auth_command() -> impl Strategy<Value = Request> {
    (0..12, text(), text(), text(), 0..4_i32).prop_map(|(command, name, other, end, number)| {
        let (key, range_end) = (Bytes::from(other.clone()), Bytes::from(end.clone()));
        match command {
            0 | 1 => {
                let options = Some(UserAddOptions { no_password: number == 0 });
                let hashed_password = base64_simd::STANDARD.encode_to_string(if number == 1 { &other } else { "hash" });
                Request::AuthUserAdd(pb::AuthUserAddRequest { name, options, hashed_password, ..Default::default() })
            }
            2 | 3 => role_add(name),
            4 => Request::AuthUserGrantRole(pb::AuthUserGrantRoleRequest { user: name, role: other }),
            5 => Request::AuthUserRevokeRole(pb::AuthUserRevokeRoleRequest { name, role: other }),
            6 | 7 => {
                let perm = Some(Permission { perm_type: number, key, range_end });
                Request::AuthRoleGrantPermission(pb::AuthRoleGrantPermissionRequest { name, perm })
            }
            8 => Request::AuthRoleRevokePermission(pb::AuthRoleRevokePermissionRequest { role: name, key, range_end }),
            9 if number == 0 => Request::AuthUserDelete(pb::AuthUserDeleteRequest { name }),
            9 if number == 1 => Request::AuthRoleDelete(pb::AuthRoleDeleteRequest { role: name }),
            9 => Request::AuthUserChangePassword(pb::AuthUserChangePasswordRequest {
                name,
                hashed_password: base64_simd::STANDARD.encode_to_string(end),
                ..Default::default()
            }),
            10 => Request::AuthEnable(pb::AuthEnableRequest {}),
            _ => Request::AuthDisable(pb::AuthDisableRequest {}),
        }
    })
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(64))]

    /// Apply returns an outcome for every command, and the backend file restores everything that apply accepts.
    #[test]
    fn the_file_stores_all_users_and_roles_that_apply_accepts(
        commands in prop::collection::vec(auth_command(), 1..60),
    ) {
        let mut fixture = Fixture::new();
        for command in commands {
            let before = shown(&fixture.state.auth);
            if fixture.apply(command).is_err() {
                prop_assert_eq!(shown(&fixture.state.auth), before, "a refused command left something behind");
            }
        }
        let before = shown(&fixture.state.auth);
        let fixture = fixture.reopen();
        prop_assert_eq!(shown(&fixture.state.auth), before);
    }
}

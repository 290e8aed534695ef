//! Tests of all changes: effects, errors and stored records.

use prost::Message as _;

use super::{Rig, key};
use crate::{
    base::{
        error::ApiError,
        proto::{authpb, etcdserverpb as pb},
    },
    store::mvcc::buckets,
};

#[test]
fn every_change_increments_the_auth_revision() {
    let mut rig = Rig::new();
    assert_eq!(rig.store.revision(), 1);
    rig.add_user("ann").unwrap();
    rig.add_role("reader").unwrap();
    rig.grant("reader", 0, "k", "").unwrap();
    rig.grant("reader", 0, "k", "").unwrap();
    rig.grant_role("ann", "reader").unwrap();
    assert_eq!(rig.store.revision(), 6, "granting a permission again counts, as in etcd");
    rig.grant_role("ann", "reader").unwrap();
    assert_eq!(rig.store.revision(), 6, "granting a role again does not");
    rig.change_password("ann").unwrap();
    rig.revoke_role("ann", "reader").unwrap();
    rig.revoke("reader", "k", "").unwrap();
    rig.delete_role("reader").unwrap();
    rig.delete_user("ann").unwrap();
    assert_eq!(rig.store.revision(), 11);
    for refused in [rig.delete_user("ann"), rig.delete_role("reader"), rig.grant("reader", 0, "k", "")] {
        refused.unwrap_err();
    }
    assert_eq!(rig.store.revision(), 11);
}

#[test]
fn enabling_authentication_needs_the_user_root_with_its_role() {
    let mut rig = Rig::new();
    assert_eq!(rig.keep(|store| store.enable()), Err(ApiError::RootUserNotExist));
    rig.add_user("root").unwrap();
    assert_eq!(rig.keep(|store| store.enable()), Err(ApiError::RootRoleNotExist));
    rig.grant_role("root", "root").unwrap();
    rig.keep(|store| store.enable()).unwrap();
    assert!(rig.store.is_enabled());
    assert_eq!(rig.store.revision(), 3, "enabling is no change of users or roles");
    rig.keep(|store| store.enable()).unwrap();
    rig.keep(|store| Ok(store.disable())).unwrap();
    rig.keep(|store| Ok(store.disable())).unwrap();
    assert_eq!((rig.store.is_enabled(), rig.store.revision()), (false, 4), "disabling increments the revision once");
}

#[test]
fn root_cannot_be_removed_while_authentication_is_on() {
    let mut rig = Rig::enabled();
    rig.add_role("root").unwrap();
    assert_eq!(rig.delete_user("root"), Err(ApiError::InvalidAuthManagement));
    assert_eq!(rig.revoke_role("root", "root"), Err(ApiError::InvalidAuthManagement));
    assert_eq!(rig.delete_role("root"), Err(ApiError::InvalidAuthManagement));
    rig.keep(|store| Ok(store.disable())).unwrap();
    rig.revoke_role("root", "root").unwrap();
    rig.delete_role("root").unwrap();
    rig.delete_user("root").unwrap();
}

#[test]
fn refuses_changes_with_the_errors_of_etcd() {
    let mut rig = Rig::enabled();
    assert_eq!(rig.add_user(""), Err(ApiError::UserEmpty));
    assert_eq!(rig.add_user("ann"), Err(ApiError::UserExists));
    assert_eq!(rig.delete_user("eve"), Err(ApiError::UserNotFound));
    assert_eq!(rig.change_password("eve"), Err(ApiError::UserNotFound));
    assert_eq!(rig.grant_role("eve", "nothing"), Err(ApiError::UserNotFound));
    assert_eq!(rig.grant_role("ann", "nothing"), Err(ApiError::RoleNotFound));
    assert_eq!(rig.revoke_role("eve", "reader"), Err(ApiError::UserNotFound));
    assert_eq!(rig.revoke_role("bob", "reader"), Err(ApiError::RoleNotGranted));
    assert_eq!(rig.add_role(""), Err(ApiError::RoleEmpty));
    assert_eq!(rig.add_role("reader"), Err(ApiError::RoleExists));
    assert_eq!(rig.delete_role("nothing"), Err(ApiError::RoleNotFound));
    assert_eq!(rig.grant("nothing", 0, "k", ""), Err(ApiError::RoleNotFound));
    for (key, end) in [("", ""), ("", "z"), ("b", "a"), ("a", "a")] {
        assert_eq!(rig.grant("reader", 0, key, end), Err(ApiError::InvalidAuthManagement), "{key:?} {end:?}");
    }
    let nothing = pb::AuthRoleGrantPermissionRequest { name: "nothing".into(), perm: None };
    assert_eq!(rig.keep(|store| store.role_grant_permission(&nothing)), Err(ApiError::PermissionNotGiven));
    assert_eq!(rig.revoke("nothing", "k", ""), Err(ApiError::RoleNotFound));
    assert_eq!(rig.revoke("reader", "k", "z"), Err(ApiError::PermissionNotGranted));
}

#[test]
fn a_permission_is_identified_by_its_exact_range() {
    let mut rig = Rig::new();
    rig.add_role("r").unwrap();
    for (kind, key, end) in [(0, "b", ""), (2, "b", "c"), (0, "a", ""), (1, "b", ""), (0, "b", "c")] {
        rig.grant("r", kind, key, end).unwrap();
    }
    let of_role = |rig: &Rig| -> Vec<(i32, String, String)> {
        let text = |bytes: &[u8]| String::from_utf8_lossy(bytes).into_owned();
        let permissions = rig.store.permissions_of("r").unwrap();
        permissions.iter().map(|p| (p.perm_type, text(&p.key), text(&p.range_end))).collect()
    };
    let expected = |all: &[(i32, &str, &str)]| -> Vec<_> {
        all.iter().map(|(kind, key, end)| (*kind, (*key).to_owned(), (*end).to_owned())).collect()
    };
    assert_eq!(of_role(&rig), expected(&[(0, "a", ""), (1, "b", ""), (0, "b", "c")]));
    rig.revoke("r", "b", "c").unwrap();
    assert_eq!(of_role(&rig), expected(&[(0, "a", ""), (1, "b", "")]));
}

#[test]
fn deleting_a_role_revokes_it_from_all_users() {
    let mut rig = Rig::enabled();
    rig.grant_role("bob", "reader").unwrap();
    rig.delete_role("reader").unwrap();
    for user in ["ann", "bob"] {
        assert_eq!(rig.store.roles_of(user), Ok(vec![]));
        assert_eq!(rig.store.current_permissions(user).unwrap().check_read(&key("k")), Err(ApiError::PermissionDenied));
    }
    let rig = rig.restored();
    assert_eq!(rig.store.roles_of("ann"), Ok(vec![]));
}

#[test]
fn records_have_the_format_of_etcd() {
    let rig = Rig::enabled();
    assert_eq!(
        rig.pairs(buckets::AUTH),
        [("authEnabled".into(), vec![1].into()), ("authRevision".into(), 8_u64.to_be_bytes().to_vec().into()),]
    );
    let (name, root) = rig.pairs(buckets::AUTH_USERS).pop().unwrap();
    // Taken from the file of a real etcd. The fields are 1 name, 2 password, 3 roles, and 4 options, which are present
    // but empty.
    let expected = [b"\x0a\x04root\x12\x04hash".as_slice(), b"\x1a\x04root", b"\x22\x00"].concat();
    assert_eq!((name.as_ref(), root.as_ref()), (b"root".as_slice(), expected.as_slice()));
    let (_, role) = rig.pairs(buckets::AUTH_ROLES).pop().unwrap();
    let role = authpb::Role::decode(role).unwrap();
    assert_eq!((role.name.as_ref(), role.key_permission.len()), (b"reader".as_slice(), 1));
}

#[test]
fn restores_users_and_roles() {
    let mut rig = Rig::enabled();
    let request = pb::AuthUserAddRequest {
        name: "cert".into(),
        options: Some(authpb::UserAddOptions { no_password: true }),
        ..Default::default()
    };
    rig.keep(|store| store.user_add(&request)).unwrap();
    let revision = rig.store.revision();
    let rig = rig.restored();
    assert_eq!((rig.store.is_enabled(), rig.store.revision()), (true, revision));
    assert_eq!(rig.store.user_names(), ["ann", "bob", "cert", "root"]);
    assert_eq!(rig.store.role_names(), ["reader"]);
    assert!(rig.store.current_permissions("ann").unwrap().check_read(&key("k")).is_ok());
    assert!(rig.store.check_admin("root").is_ok());
    assert_eq!(rig.store.credentials("cert"), Err(ApiError::NoPasswordUser));
    assert_eq!(rig.store.credentials("ann").unwrap().hash.as_ref(), b"hash");
}

#[test]
fn restore_names_the_damaged_record() {
    let store = Rig::new().store;
    let user = authpb::User { name: "ann".into(), ..Default::default() }.encode_to_vec();
    for (auth, users, roles, named) in [
        (vec![("authRevision".into(), "short".into())], vec![], vec![], "8 bytes"),
        (vec![], vec![("ann".into(), "\u{8}".into())], vec![], "ann"),
        (vec![], vec![("bob".into(), user.into())], vec![], "bob"),
        (vec![], vec![], vec![("r".into(), "\u{8}".into())], "\"r\""),
    ] {
        let error = store.restore(&auth, &users, &roles).unwrap_err();
        assert!(error.contains(named), "{error}");
    }
    assert_eq!(store.revision(), 1);
}

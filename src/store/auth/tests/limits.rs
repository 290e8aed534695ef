//! Tests of the limits of names, records and lists, and of existing records that exceed them.

use prost::Message as _;

use super::{
    super::limits::{
        NAME_BYTES_MAX, PERMISSION_KEY_BYTES_MAX, PERMISSIONS_PER_ROLE_MAX, RECORD_BYTES_MAX, ROLES_PER_USER_MAX,
        TOTAL_BYTES_MAX,
    },
    Rig, key,
};
use crate::{
    base::{
        error::ApiError,
        proto::authpb::{Permission, Role, User},
    },
    store::mvcc::buckets,
};

fn is_limit(outcome: Result<(), ApiError>) -> bool {
    matches!(outcome, Err(ApiError::LimitExceeded(_)))
}

#[test]
fn rejects_names_and_keys_longer_than_the_limits() {
    let mut rig = Rig::new();
    let name = "n".repeat(NAME_BYTES_MAX);
    rig.add_user(&name).unwrap();
    rig.add_role(&name).unwrap();
    let range_key = "k".repeat(PERMISSION_KEY_BYTES_MAX);
    rig.grant(&name, 0, &range_key, "l").unwrap();
    let revision = rig.store.revision();
    assert!(is_limit(rig.add_user(&format!("{name}n"))));
    assert!(is_limit(rig.add_role(&format!("{name}n"))));
    assert!(is_limit(rig.grant(&name, 0, &format!("{range_key}k"), "")));
    assert!(is_limit(rig.grant(&name, 0, "a", &format!("{range_key}k"))));
    assert_eq!(rig.store.revision(), revision);
}

#[test]
fn rejects_more_roles_of_a_user_than_the_limit() {
    let mut rig = Rig::new();
    rig.add_user("ann").unwrap();
    for number in 0..=ROLES_PER_USER_MAX {
        rig.add_role(&number.to_string()).unwrap();
        let outcome = rig.grant_role("ann", &number.to_string());
        assert_eq!(is_limit(outcome), number == ROLES_PER_USER_MAX);
    }
    rig.grant_role("ann", "7").unwrap();
    rig.revoke_role("ann", "7").unwrap();
    rig.grant_role("ann", &ROLES_PER_USER_MAX.to_string()).unwrap();
}

#[test]
fn rejects_a_record_larger_than_the_limit() {
    let mut rig = Rig::new();
    rig.add_role("r").unwrap();
    let end = "z".repeat(PERMISSION_KEY_BYTES_MAX);
    let granted = (0..).take_while(|number| rig.grant("r", 0, &number.to_string(), &end).is_ok()).count();
    assert!((granted + 1) * PERMISSION_KEY_BYTES_MAX >= RECORD_BYTES_MAX, "{granted}");
    let record = rig.pairs(buckets::AUTH_ROLES).remove(0).1;
    assert!(record.len() <= RECORD_BYTES_MAX);
    assert!(is_limit(rig.grant("r", 0, "a", &end)));
    rig.grant("r", 2, "0", &end).unwrap();
    rig.revoke("r", "0", &end).unwrap();
    rig.grant("r", 0, "a", &end).unwrap();
}

#[test]
fn rejects_additions_beyond_the_limit_of_all_users_and_roles_together() {
    let mut rig = Rig::new();
    rig.add_user("ann").unwrap();
    rig.add_role("r").unwrap();
    rig.store.tables.write().total_bytes += TOTAL_BYTES_MAX;
    for refused in [rig.add_user("bob"), rig.add_role("s"), rig.grant_role("ann", "r"), rig.grant("r", 0, "k", "")] {
        assert!(is_limit(refused));
    }
    rig.delete_user("ann").unwrap();
    rig.delete_role("r").unwrap();
}

#[test]
fn the_total_size_is_the_same_after_a_restart_and_0_without_users_and_roles() {
    let total = |rig: &Rig| rig.store.tables.read().total_bytes;
    let mut rig = Rig::enabled();
    rig.grant("reader", 1, "b", "c").unwrap();
    rig.revoke("reader", "k", "").unwrap();
    rig.change_password("ann").unwrap();
    let before = total(&rig);
    let mut rig = rig.restored();
    assert_eq!(total(&rig), before);
    rig.keep(|store| Ok(store.disable())).unwrap();
    rig.delete_role("reader").unwrap();
    for user in ["root", "ann", "bob"] {
        rig.delete_user(user).unwrap();
    }
    assert_eq!(total(&rig), 0);
}

/// Files of older versions and of etcd may exceed the limits.
#[test]
fn records_above_the_limits_can_be_read_reduced_and_deleted() {
    let long_name = "n".repeat(NAME_BYTES_MAX + 1);
    let permission = |number: usize| Permission {
        perm_type: 2,
        key: format!("{number:06}").into(),
        range_end: "z".repeat(150).into(),
    };
    let role = Role {
        name: long_name.clone().into(),
        key_permission: (0..PERMISSIONS_PER_ROLE_MAX + 2).map(permission).collect(),
    };
    let mut roles: Vec<String> = (0..=ROLES_PER_USER_MAX).map(|number| format!("{number:06}")).collect();
    roles.push(long_name.clone());
    let user = User { name: long_name.clone().into(), roles, ..Default::default() };
    assert!(role.encoded_len() > RECORD_BYTES_MAX);
    let mut rig = Rig::new();
    rig.buckets.insert((buckets::AUTH_ROLES, long_name.clone().into()), role.encode_to_vec().into());
    rig.buckets.insert((buckets::AUTH_USERS, long_name.clone().into()), user.encode_to_vec().into());
    rig.buckets.insert((buckets::AUTH, "authEnabled".into()), vec![1].into());
    let mut rig = rig.restored();

    assert_eq!(rig.store.permissions_of(&long_name).unwrap().len(), PERMISSIONS_PER_ROLE_MAX + 2);
    assert_eq!(rig.store.roles_of(&long_name).unwrap().len(), ROLES_PER_USER_MAX + 2);
    rig.store.current_permissions(&long_name).unwrap().check_write(&key("000007")).unwrap();
    rig.change_password(&long_name).unwrap();
    rig.add_role("small").unwrap();
    assert!(is_limit(rig.grant(&long_name, 0, "a", "")));
    assert!(is_limit(rig.grant_role(&long_name, "small")));
    rig.grant(&long_name, 0, "000007", &"z".repeat(150)).unwrap();
    rig.revoke(&long_name, "000007", &"z".repeat(150)).unwrap();
    rig.revoke_role(&long_name, "000007").unwrap();
    rig.delete_role(&long_name).unwrap();
    rig.delete_user(&long_name).unwrap();
    assert!(rig.pairs(buckets::AUTH_USERS).is_empty());
}

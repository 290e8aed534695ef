//! Tests of permissions and of their validity after changes.

use super::{Rig, key, range};
use crate::{base::error::ApiError, store::auth::Identity};

#[test]
fn permits_everything_while_authentication_is_off() {
    let rig = Rig::new();
    let anonymous = rig.store.identify(Some("no.token"), None).unwrap();
    assert_eq!(anonymous, Identity::default());
    assert!(rig.store.permissions(&anonymous).unwrap().check_write(&range("\0", "\0")).is_ok());
    assert!(rig.store.check_admin("").is_ok() && rig.store.check_user("").is_ok());
}

#[test]
fn permits_nothing_to_anonymous_clients_while_authentication_is_on() {
    let rig = Rig::enabled();
    let anonymous = rig.store.identify(None, None).unwrap();
    assert_eq!(rig.store.permissions(&anonymous).unwrap_err(), ApiError::CredentialsMissing);
    assert_eq!(rig.store.check_user(""), Err(ApiError::CredentialsMissing));
    assert_eq!(rig.store.check_admin(""), Err(ApiError::CredentialsMissing));
}

#[test]
fn checks_a_set_of_keys_with_one_lookup_per_permitted_range() {
    let mut rig = Rig::enabled();
    rig.grant("reader", 2, "a", "c").unwrap();
    rig.grant("reader", 2, "d", "e").unwrap();
    let ann = rig.store.current_permissions("ann").unwrap();
    let all = |keys: &[&str]| {
        let mut keys: Vec<String> = keys.iter().map(|key| (*key).to_owned()).collect();
        keys.extend((0..1_000).map(|number| format!("b{number:04}")));
        keys.sort();
        let looks = std::cell::Cell::new(0);
        let outcome = ann.check_write_all(&|from| {
            looks.set(looks.get() + 1);
            keys.iter().find(|key| key.as_bytes() >= from).map(|key| bytes::Bytes::from(key.clone()))
        });
        assert!(looks.get() <= 4, "{} looks", looks.get());
        outcome
    };
    assert_eq!(all(&["a", "d", "dd"]), Ok(()));
    for denied in ["A", "c", "cc", "e", "x"] {
        assert_eq!(all(&["a", "d", denied]), Err(ApiError::PermissionDenied), "{denied}");
    }
}

#[test]
fn permits_what_the_roles_of_a_user_permit_and_everything_to_root() {
    let rig = Rig::enabled();
    let ann = rig.store.current_permissions("ann").unwrap();
    assert!(ann.check_read(&key("k")).is_ok());
    for denied in [
        ann.check_write(&key("k")),
        ann.check_read(&key("l")),
        ann.check_read(&range("k", "l")),
        ann.check_read(&range("k", "\0")),
    ] {
        assert_eq!(denied, Err(ApiError::PermissionDenied));
    }
    let root = rig.store.current_permissions("root").unwrap();
    assert!(
        root.is_unlimited()
            && root.check_write(&range("\0", "\0")).is_ok()
            && root.check_read(&range("b", "a")).is_ok()
    );
    assert_eq!(rig.store.check_admin("ann"), Err(ApiError::PermissionDenied));
    assert!(rig.store.check_user("bob").is_ok(), "a user needs no roles");
    for unknown in [rig.store.check_user("eve"), rig.store.check_admin("eve")] {
        assert_eq!(unknown, Err(ApiError::PermissionDenied));
    }
}

#[test]
fn the_role_root_permits_everything_to_any_user() {
    let mut rig = Rig::enabled();
    rig.grant_role("ann", "root").unwrap();
    assert!(rig.store.check_admin("ann").is_ok());
    rig.revoke_role("ann", "root").unwrap();
    assert_eq!(rig.store.check_admin("ann"), Err(ApiError::PermissionDenied));
    assert!(rig.store.current_permissions("ann").unwrap().check_read(&key("k")).is_ok(), "the other role stays");
}

#[test]
fn an_identity_is_outdated_after_a_change() {
    let mut rig = Rig::enabled();
    let ann = Identity { user: "ann".into(), revision: rig.store.revision() };
    assert!(rig.store.permissions(&ann).is_ok());
    rig.add_role("unrelated").unwrap();
    assert_eq!(rig.store.permissions(&ann).unwrap_err(), ApiError::AuthOldRevision);
}

#[test]
fn every_change_increments_the_generation() {
    let mut rig = Rig::enabled();
    let mut seen = rig.store.generation();
    let mut notice = |rig: &Rig, what: &str| {
        assert_ne!(rig.store.generation(), seen, "{what}");
        seen = rig.store.generation();
    };
    rig.grant("reader", 1, "k", "").unwrap();
    notice(&rig, "grant");
    rig.revoke("reader", "k", "").unwrap();
    notice(&rig, "revoke");
    rig.revoke_role("ann", "reader").unwrap();
    notice(&rig, "revoke role");
    rig.grant_role("ann", "reader").unwrap();
    notice(&rig, "grant role");
    rig.delete_role("reader").unwrap();
    notice(&rig, "delete role");
    rig.delete_user("ann").unwrap();
    notice(&rig, "delete user");
    rig.keep(|store| Ok(store.disable())).unwrap();
    notice(&rig, "disable");
    rig.keep(|store| store.enable()).unwrap();
    notice(&rig, "enable");
}

#[test]
fn the_name_in_the_certificate_is_the_user_of_a_client_without_a_token() {
    let rig = Rig::enabled();
    let identity = rig.store.identify(None, Some("ann")).unwrap();
    assert_eq!(identity, Identity { user: "ann".into(), revision: rig.store.revision() });
    assert!(rig.store.permissions(&identity).unwrap().check_read(&key("k")).is_ok());
    assert_eq!(rig.store.identify(Some("bad.1"), Some("ann")), Err(ApiError::InvalidAuthToken), "a token counts first");
    let unknown = rig.store.identify(None, Some("eve")).unwrap();
    assert_eq!(rig.store.permissions(&unknown).unwrap_err(), ApiError::PermissionDenied);
}

#[test]
fn several_roles_can_permit_a_range_together() {
    let mut rig = Rig::enabled();
    for (role, key, end) in [("low", "a", "m"), ("high", "m", "z")] {
        rig.add_role(role).unwrap();
        rig.grant(role, 2, key, end).unwrap();
        rig.grant_role("bob", role).unwrap();
    }
    rig.store.current_permissions("bob").unwrap().check_write(&range("b", "y")).unwrap();
    rig.revoke("high", "m", "z").unwrap();
    assert_eq!(
        rig.store.current_permissions("bob").unwrap().check_write(&range("b", "y")),
        Err(ApiError::PermissionDenied)
    );
    rig.store.current_permissions("bob").unwrap().check_write(&range("b", "m")).unwrap();
}

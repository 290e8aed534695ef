//! Tests of random and signed tokens: creation, identity and expiry.

use std::{sync::Arc, time::Duration};

use aws_lc_rs::{
    encoding::{AsDer as _, EcPrivateKeyRfc5915Der},
    rand::SystemRandom,
    signature::{
        ECDSA_P256_SHA256_FIXED_SIGNING, ECDSA_P384_SHA384_FIXED_SIGNING, ECDSA_P521_SHA512_FIXED_SIGNING,
        EcdsaKeyPair, EcdsaSigningAlgorithm, Ed25519KeyPair, KeyPair as _,
    },
};
use jsonwebtoken::{Algorithm, EncodingKey, Header, encode};
use serde_json::json;

use super::{Rig, TTL};
use crate::{
    base::{clock::ManualClock, error::ApiError},
    store::auth::{Identity, JwtTokens, Tokens},
};

fn give(rig: &Rig, user: &str, token: &str) {
    rig.store.assign_token(user, token, rig.store.revision()).unwrap();
}

fn user_of(rig: &Rig, token: &str) -> Result<String, ApiError> {
    rig.store.identify(Some(token), None).map(|identity| identity.user)
}

#[test]
fn each_use_extends_a_simple_token() {
    let rig = Rig::enabled();
    give(&rig, "ann", "t.1");
    for _ in 0..3 {
        rig.clock.advance(TTL - Duration::from_secs(1));
        assert_eq!(user_of(&rig, "t.1").unwrap(), "ann");
    }
    rig.clock.advance(TTL);
    assert_eq!(user_of(&rig, "t.1"), Err(ApiError::InvalidAuthToken));
}

#[test]
fn a_simple_token_has_the_current_auth_revision() {
    let mut rig = Rig::enabled();
    give(&rig, "ann", "t.1");
    rig.add_role("another").unwrap();
    let identity = rig.store.identify(Some("t.1"), None).unwrap();
    assert_eq!(identity, Identity { user: "ann".into(), revision: rig.store.revision() });
}

#[test]
fn simple_tokens_end_when_the_password_the_user_or_authentication_changes() {
    let mut rig = Rig::enabled();
    let both = |rig: &Rig| (user_of(rig, "a.1").is_ok(), user_of(rig, "b.1").is_ok());
    give(&rig, "ann", "a.1");
    give(&rig, "bob", "b.1");
    rig.change_password("ann").unwrap();
    assert_eq!(both(&rig), (false, true));
    rig.delete_user("bob").unwrap();
    assert_eq!(both(&rig), (false, false));
    give(&rig, "ann", "a.1");
    rig.keep(|store| Ok(store.disable())).unwrap();
    rig.keep(|store| store.enable()).unwrap();
    assert_eq!(both(&rig), (false, false));
}

#[test]
fn assigns_no_token_if_users_have_changed_since_the_password_check() {
    let mut rig = Rig::enabled();
    let checked_at = rig.store.credentials("ann").unwrap().revision;
    rig.change_password("ann").unwrap();
    assert_eq!(rig.store.assign_token("ann", "t.1", checked_at), Err(ApiError::AuthOldRevision));
    assert_eq!(rig.store.assign_token("eve", "t.1", rig.store.revision()), Err(ApiError::AuthFailed));
    rig.keep(|store| Ok(store.disable())).unwrap();
    assert_eq!(rig.store.assign_token("ann", "t.1", rig.store.revision()), Err(ApiError::AuthNotEnabled));
    assert_eq!(rig.store.credentials("ann"), Err(ApiError::AuthNotEnabled));
}

/// Returns an RSA key pair as PEM texts: the public key and the private key.
fn rsa_keys() -> (String, String) {
    let pair = rcgen::KeyPair::generate_for(&rcgen::PKCS_RSA_SHA256).unwrap();
    (pair.public_key_pem(), pair.serialize_pem())
}

fn pem(kind: &str, der: &[u8]) -> String {
    format!("-----BEGIN {kind}-----\n{}\n-----END {kind}-----\n", base64_simd::STANDARD.encode_to_string(der))
}

fn ecdsa_key(algorithm: &'static EcdsaSigningAlgorithm) -> String {
    pem("PRIVATE KEY", EcdsaKeyPair::generate_pkcs8(algorithm, &SystemRandom::new()).unwrap().as_ref())
}

fn jwt(method: &str, public: Option<&str>, private: Option<&str>) -> (Arc<ManualClock>, JwtTokens) {
    let clock = Arc::new(ManualClock::default());
    clock.advance(Duration::from_secs(1_700_000_000));
    let bytes = |text: Option<&str>| text.map(|text| text.as_bytes().to_vec());
    let tokens =
        JwtTokens::new(clock.clone(), method, bytes(public).as_deref(), bytes(private).as_deref(), TTL).unwrap();
    (clock, tokens)
}

fn with_jwt() -> Rig {
    let (clock, tokens) = jwt("HS256", None, Some("a secret of some length"));
    let mut rig = Rig::with(Tokens::Jwt(Box::new(tokens)), clock);
    rig.set_up();
    rig
}

fn signed(rig: &Rig, user: &str, revision: u64) -> String {
    match rig.store.tokens() {
        Tokens::Jwt(tokens) => tokens.sign(user, revision).unwrap(),
        Tokens::Simple(_) => unreachable!("these are signed"),
    }
}

#[test]
fn every_signing_method_accepts_only_its_own_tokens() {
    let (rsa_public, rsa_private) = rsa_keys();
    let ed25519 = pem("PRIVATE KEY", Ed25519KeyPair::generate_pkcs8(&SystemRandom::new()).unwrap().as_ref());
    let (p256, p384) = (ecdsa_key(&ECDSA_P256_SHA256_FIXED_SIGNING), ecdsa_key(&ECDSA_P384_SHA384_FIXED_SIGNING));
    let p521 = ecdsa_key(&ECDSA_P521_SHA512_FIXED_SIGNING);
    let secret = "a secret of some length";
    let keys = [
        ("HS256", None, secret),
        ("HS384", None, secret),
        ("HS512", Some(secret), secret),
        ("RS256", Some(rsa_public.as_str()), rsa_private.as_str()),
        ("RS512", None, &rsa_private),
        ("PS384", Some(&rsa_public), &rsa_private),
        ("ES256", None, &p256),
        ("ES384", None, &p384),
        ("ES512", None, &p521),
        ("EdDSA", None, &ed25519),
    ];
    let mut before: Option<String> = None;
    for (method, public, private) in keys {
        let (clock, tokens) = jwt(method, public, Some(private));
        let token = tokens.sign("ann", 7).unwrap();
        assert_eq!(tokens.identify(&token), Ok(Identity { user: "ann".into(), revision: 7 }), "{method}");
        for bad in [token.replacen('.', ".A", 1), format!("{token}A"), token[..token.len() - 4].to_owned()] {
            assert_eq!(tokens.identify(&bad), Err(ApiError::InvalidAuthToken), "{method} {bad}");
        }
        if let Some(other) = before {
            assert_eq!(tokens.identify(&other), Err(ApiError::InvalidAuthToken), "{method}");
        }
        clock.advance(TTL - Duration::from_secs(1));
        assert!(tokens.identify(&token).is_ok(), "{method}");
        clock.advance(Duration::from_secs(1));
        assert_eq!(tokens.identify(&token), Err(ApiError::InvalidAuthToken), "{method}: it does not slide");
        before = Some(token);
    }
}

#[test]
fn a_member_with_only_the_public_key_verifies_but_does_not_sign() {
    let (public, private) = rsa_keys();
    let (_, signer) = jwt("RS256", Some(&public), Some(&private));
    let (_, checker) = jwt("RS256", Some(&public), None);
    let token = signer.sign("ann", 3).unwrap();
    assert_eq!(checker.identify(&token).unwrap().user, "ann");
    assert_eq!(checker.sign("ann", 3), Err(ApiError::VerifyOnlyKey));
}

#[test]
fn rejects_keys_that_do_not_match() {
    let (_, private) = rsa_keys();
    let (other_public, _) = rsa_keys();
    let elliptic = ecdsa_key(&ECDSA_P256_SHA256_FIXED_SIGNING);
    for (method, public, private, named) in [
        ("RS256", Some(other_public.as_str()), Some(private.as_str()), "belong together"),
        ("RS256", None, Some(elliptic.as_str()), "priv-key"),
        ("RS256", Some("no pem"), None, "pub-key"),
        ("ES384", None, Some(&elliptic), "priv-key"),
        ("HS256", None, Some(""), "priv-key"),
        ("none", None, Some("x"), "sign-method"),
        ("HS256", None, None, "neither"),
    ] {
        let bytes = |text: Option<&str>| text.map(|text| text.as_bytes().to_vec());
        let clock = Arc::new(ManualClock::default());
        let outcome = JwtTokens::new(clock, method, bytes(public).as_deref(), bytes(private).as_deref(), TTL);
        let error = outcome.unwrap_err();
        assert!(error.contains(named), "{method}: {error}");
    }
}

#[test]
fn rejects_tokens_with_missing_claims_or_another_algorithm() {
    let secret = "a secret of some length";
    let (_, tokens) = jwt("HS256", None, Some(secret));
    let key = EncodingKey::from_secret(secret.as_bytes()).unwrap();
    let forge = |algorithm, claims: serde_json::Value| encode(&Header::new(algorithm), &claims, &key).unwrap();
    let whole = serde_json::json!({"username": "ann", "revision": 1, "exp": 1_800_000_000});
    assert!(tokens.identify(&forge(Algorithm::HS256, whole.clone())).is_ok());
    assert!(tokens.identify(&forge(Algorithm::HS384, whole.clone())).is_err(), "not the configured method");
    for missing in ["username", "revision"] {
        let mut claims = whole.clone();
        claims.as_object_mut().unwrap().remove(missing);
        assert_eq!(tokens.identify(&forge(Algorithm::HS256, claims)), Err(ApiError::InvalidAuthToken), "{missing}");
    }
    let mut anonymous = whole;
    anonymous["username"] = "".into();
    assert!(tokens.identify(&forge(Algorithm::HS256, anonymous)).is_err());
    for text in ["", ".", "..", "a.b.c", "t.1"] {
        assert_eq!(tokens.identify(text), Err(ApiError::InvalidAuthToken));
    }
}

#[test]
fn checks_the_claims_of_other_services_as_etcd_does() {
    const NOW: u64 = 1_700_000_000;
    let secret = "a secret of some length";
    let (_, tokens) = jwt("HS256", None, Some(secret));
    let key = EncodingKey::from_secret(secret.as_bytes()).unwrap();
    for (name, value, is_valid) in [
        ("nbf", json!(NOW), true),
        ("nbf", json!(NOW as f64 + 0.5), true),
        ("nbf", json!(NOW + 1), false),
        ("nbf", json!("0"), false),
        ("nbf", json!(null), false),
        ("exp", json!(NOW as f64 + 1.5), true),
        ("exp", json!(NOW as f64 + 0.5), false),
        ("exp", json!(-1), false),
        ("exp", json!("1800000000"), false),
        ("exp", json!(null), false),
        ("aud", json!("etcd"), true),
        ("aud", json!(["a", "b"]), true),
        ("sub", json!(7), true),
        ("iat", json!(NOW + 60), true),
        ("revision", json!(1.0), true),
        ("revision", json!(-1), false),
        ("revision", json!("1"), false),
        ("username", json!(7), false),
    ] {
        let mut claims = json!({"username": "ann", "revision": 1});
        claims[name] = value;
        let token = encode(&Header::new(Algorithm::HS256), &claims, &key).unwrap();
        let expected = is_valid.then(|| Identity { user: "ann".into(), revision: 1 });
        assert_eq!(tokens.identify(&token).ok(), expected, "{claims}");
    }
}

#[test]
fn reads_sec1_keys_and_takes_public_keys_from_certificates() {
    for (method, curve) in [
        ("ES256", &ECDSA_P256_SHA256_FIXED_SIGNING),
        ("ES384", &ECDSA_P384_SHA384_FIXED_SIGNING),
        ("ES512", &ECDSA_P521_SHA512_FIXED_SIGNING),
    ] {
        let pair = EcdsaKeyPair::generate(curve).unwrap();
        let sec1: EcPrivateKeyRfc5915Der<'_> = pair.private_key().as_der().unwrap();
        let private = pem("EC PARAMETERS", b"curve") + &pem("EC PRIVATE KEY", sec1.as_ref());
        let token = jwt(method, None, Some(&private)).1.sign("ann", 3).unwrap();
        let certified = rcgen::KeyPair::try_from(pair.to_pkcs8v1().unwrap().as_ref()).unwrap();
        let certificate = rcgen::CertificateParams::default().self_signed(&certified).unwrap().pem();
        for public in [pem("PUBLIC KEY", pair.public_key().as_der().unwrap().as_ref()), certificate] {
            assert_eq!(jwt(method, Some(&public), None).1.identify(&token).unwrap().user, "ann", "{method}");
        }
    }
}

#[test]
fn a_signed_token_has_the_auth_revision_of_its_creation() {
    let mut rig = with_jwt();
    let token = signed(&rig, "ann", rig.store.revision());
    assert!(rig.store.permissions(&rig.store.identify(Some(&token), None).unwrap()).is_ok());
    rig.add_role("another").unwrap();
    let old = rig.store.identify(Some(&token), None).unwrap();
    assert_eq!(rig.store.permissions(&old).unwrap_err(), ApiError::AuthOldRevision);
    // Requests that need no permission on keys accept older tokens, as in etcd. One token is therefore enough for
    // several changes of users and roles.
    let root = signed(&rig, "root", 1 + rig.store.revision());
    rig.add_role("one more").unwrap();
    assert!(rig.store.check_admin(&rig.store.identify(Some(&root), None).unwrap().user).is_ok());
}

#[test]
fn a_signed_token_ends_when_the_password_changes() {
    let mut rig = with_jwt();
    let given = |rig: &Rig, user: &str| signed(rig, user, rig.store.revision());
    let is_good = |rig: &Rig, token: &str| rig.store.identify(Some(token), None).is_ok();
    let (root, ann) = (given(&rig, "root"), given(&rig, "ann"));
    rig.change_password("root").unwrap();
    assert_eq!((is_good(&rig, &root), is_good(&rig, &ann)), (false, true));
    rig.delete_user("ann").unwrap();
    assert!(!is_good(&rig, &ann));
    rig.add_user("ann").unwrap();
    assert!(!is_good(&rig, &ann), "another ann");
    let root = given(&rig, "root");
    rig.keep(|store| Ok(store.disable())).unwrap();
    rig.keep(|store| store.enable()).unwrap();
    assert!(!is_good(&rig, &root));
}

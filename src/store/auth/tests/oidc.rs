//! Tokens of an OIDC issuer.

use std::{sync::Arc, time::Duration};

use aws_lc_rs::{
    rand::SystemRandom,
    signature::{self, EcdsaKeyPair, EcdsaSigningAlgorithm, KeyPair as _},
};
use base64_simd::URL_SAFE_NO_PAD;
use serde_json::{Value, json};

use super::{Rig, TTL};
use crate::{
    base::{
        clock::ManualClock,
        error::ApiError,
        proto::{authpb::UserAddOptions, etcdserverpb as pb},
    },
    store::auth::{JwtTokens, KeySet, Tokens, oidc::OidcTokens},
};

const WEB: &str = "oidc:default:sub:web";

struct Key(EcdsaKeyPair, Value);

impl Key {
    fn on(curve: &str, name: &str, algorithm: &'static EcdsaSigningAlgorithm) -> Key {
        let pair = EcdsaKeyPair::generate(algorithm).unwrap();
        let point = &pair.public_key().as_ref()[1..];
        let [x, y] = <[_; 2]>::from(point.split_at(point.len() / 2)).map(|half| URL_SAFE_NO_PAD.encode_to_string(half));
        Key(pair, json!({"kty": "EC", "crv": curve, "alg": name, "kid": "k", "x": x, "y": y}))
    }

    fn new() -> Key {
        Key::on("P-256", "ES256", &signature::ECDSA_P256_SHA256_FIXED_SIGNING)
    }

    /// Signs a valid token with some changes of its header and its claims. `null` removes a field.
    fn sign(&self, header: Value, claims: Value) -> String {
        let parts = [
            (json!({"alg": self.1["alg"], "kid": "k"}), header),
            (json!({"iss": "issuer", "aud": "revgate", "sub": "web", "exp": 600}), claims),
        ];
        let encode = |(mut part, mut changes): (Value, Value)| {
            part.as_object_mut().unwrap().append(changes.as_object_mut().unwrap());
            part.as_object_mut().unwrap().retain(|_, value| !value.is_null());
            URL_SAFE_NO_PAD.encode_to_string(part.to_string())
        };
        let message = parts.map(encode).join(".");
        format!(
            "{message}.{}",
            URL_SAFE_NO_PAD.encode_to_string(self.0.sign(&SystemRandom::new(), message.as_bytes()).unwrap())
        )
    }

    fn token(&self, claims: Value) -> String {
        self.sign(json!({}), claims)
    }
}

impl Rig {
    fn trusting(mut self, key: &Key) -> Rig {
        self.store = self.store.with_oidc(Some(OidcTokens::new(self.clock.clone(), "revgate".into(), 1)));
        self.set_up();
        let user = pb::AuthUserAddRequest {
            name: WEB.into(),
            options: Some(UserAddOptions { no_password: true }),
            ..Default::default()
        };
        self.store.user_add(&user).unwrap();
        self.grant_role(WEB, "reader").unwrap();
        assert_eq!(self.owner(&key.token(json!({}))), Err(ApiError::NoIssuerKeys));
        self.publish(json!([7, {"kty": "RSA"}, {"kty": "oct", "kid": "k", "k": "c2VjcmV0"}, key.1]));
        self
    }

    fn publish(&self, keys: Value) {
        self.store.oidc().unwrap().set_keys(0, KeySet::parse("issuer", &json!({"keys": keys}).to_string()).unwrap());
    }

    fn owner(&self, token: &str) -> Result<String, ApiError> {
        self.store.identify(Some(token), Some("root")).map(|identity| identity.user)
    }
}

#[test]
fn issuer_audience_subject_and_times_are_required() {
    let key = Key::new();
    let rig = Rig::new().trusting(&key);
    for claims in
        [json!({"aud": ["x", "revgate"]}), json!({"nbf": 60}), json!({"exp": -59}), json!({"x": "x".repeat(12_000)})]
    {
        assert_eq!(rig.owner(&key.token(claims)).unwrap(), WEB);
    }
    let wrong = json!({
        "iss": [null, "issuer/", ["issuer"]], "aud": [null, [], "revgate2"], "sub": [null, "", 7],
        "exp": [null, "600", -60], "nbf": [61, "0"], "x": ["x".repeat(13_000)],
    });
    for (name, values) in wrong.as_object().unwrap() {
        for value in values.as_array().unwrap() {
            assert_eq!(rig.owner(&key.token(json!({name: value}))), Err(ApiError::InvalidAuthToken), "{name}: {value}");
        }
    }
}

#[test]
fn only_a_published_key_verifies_and_only_with_its_algorithm() {
    for key in [Key::new(), Key::on("P-521", "ES512", &signature::ECDSA_P521_SHA512_FIXED_SIGNING)] {
        let (rig, other) = (Rig::new().trusting(&key), Key::new());
        assert_eq!(rig.owner(&key.sign(json!({"kid": null}), json!({}))).unwrap(), WEB);
        let [none, hmac, critical] = [json!({"alg": "none"}), json!({"alg": "HS256"}), json!({"crit": ["x"]})]
            .map(|header| key.sign(header, json!({})));
        let (message, secret) =
            (hmac.rsplit_once('.').unwrap().0, aws_lc_rs::hmac::Key::new(aws_lc_rs::hmac::HMAC_SHA256, b"secret"));
        let hmac = format!(
            "{message}.{}",
            URL_SAFE_NO_PAD.encode_to_string(aws_lc_rs::hmac::sign(&secret, message.as_bytes()))
        );
        for token in
            [none, hmac, critical, other.sign(json!({"jwk": other.1}), json!({})), "..".into(), "Nw.Nw.".into()]
        {
            assert_eq!(rig.owner(&token), Err(ApiError::InvalidAuthToken), "{token}");
        }
    }
}

#[test]
fn a_cached_token_ends_with_its_expiry_its_key_and_its_binding() {
    let ends: [fn(&mut Rig); 4] = [
        |rig| rig.clock.advance(Duration::from_secs(660)),
        |rig| rig.publish(json!([Key::new().1])),
        |rig| rig.delete_user(WEB).unwrap(),
        |rig| rig.delete_role("reader").unwrap(),
    ];
    for end in ends {
        let key = Key::new();
        let (mut rig, token) = (Rig::new().trusting(&key), key.token(json!({})));
        assert_eq!(rig.owner(&token).unwrap(), WEB);
        end(&mut rig);
        assert!(rig.owner(&token).is_err());
    }
}

#[test]
fn bindings_and_local_users_never_stand_for_each_other() {
    let (key, clock) = (Key::new(), Arc::new(ManualClock::default()));
    let signer = || JwtTokens::new(clock.clone(), "HS256", None, Some(&[7; 40]), TTL).unwrap();
    let mut rig = Rig::with(Tokens::Jwt(Box::new(signer())), clock.clone()).trusting(&key);
    rig.add_user("oidc:default:sub:local").unwrap();
    rig.grant_role("oidc:default:sub:local", "root").unwrap();
    assert_eq!(rig.owner(&signer().sign("ann", 99).unwrap()).unwrap(), "ann");
    assert_eq!(rig.owner(&key.token(json!({"username": "root", "revision": 99}))).unwrap(), WEB);
    for token in
        [key.token(json!({"sub": "root"})), key.token(json!({"sub": "local"})), signer().sign(WEB, 99).unwrap()]
    {
        assert_eq!(rig.owner(&token), Err(ApiError::PermissionDenied));
    }
    assert_eq!(rig.store.identify(None, Some(WEB)), Err(ApiError::PermissionDenied));
}

#[test]
fn keys_work_in_the_forms_that_issuers_publish() {
    let key = Key::new();
    let (rig, x) = (Rig::new().trusting(&key), URL_SAFE_NO_PAD.decode_to_vec(key.1["x"].as_str().unwrap()).unwrap());
    let plain = base64_simd::STANDARD.encode_to_string([&[0, 0], &x[..]].concat());
    for (name, value) in [("kid", json!(null)), ("kid", json!("")), ("x", json!(plain)), ("x5c", json!("text"))] {
        let mut published = key.1.clone();
        published[name] = value;
        rig.publish(json!([published]));
        assert_eq!(rig.owner(&key.token(json!({}))).unwrap(), WEB, "{published}");
        assert_eq!(rig.owner(&Key::new().token(json!({}))), Err(ApiError::InvalidAuthToken), "{published}");
    }
}

#[test]
fn unusable_keys_are_named() {
    let short = json!({"kty": "RSA", "kid": "old", "e": "AQAB", "n": URL_SAFE_NO_PAD.encode_to_string([255; 128])});
    let set = KeySet::parse("issuer", &json!({"keys": [Key::new().1, short, {"kty": "RSA"}]}).to_string()).unwrap();
    let named = [r#"key "old" has 1024 bits, but RSA needs 2,048 to 8,192"#, "key number 3 has no valid `n`"];
    assert_eq!((set.len(), set.unusable), (1, named.map(String::from).into()));
}

#[test]
fn only_the_keys_of_the_api_server_sign_for_other_names() {
    let key = Key::new();
    let (rig, set) = (Rig::new().trusting(&key), json!({"keys": [key.1]}).to_string());
    let former = key.token(json!({"iss": "former"}));
    assert_eq!(rig.owner(&former), Err(ApiError::InvalidAuthToken));
    rig.store.oidc().unwrap().set_keys(0, KeySet::parse("issuer", &set).unwrap().with_other_names(true));
    assert_eq!(rig.owner(&former).unwrap(), WEB);
    for claims in [json!({"iss": null}), json!({"iss": "revgate"}), json!({"aud": "former"}), json!({"exp": null})] {
        assert_eq!(rig.owner(&key.token(claims.clone())), Err(ApiError::InvalidAuthToken), "{claims}");
    }
    assert_eq!(rig.owner(&Key::new().token(json!({"iss": "former"}))), Err(ApiError::InvalidAuthToken));
}

#[test]
fn refusals_are_reported_only_while_no_token_passes() {
    let key = Key::new();
    let (rig, wrong) = (Rig::new().trusting(&key), key.token(json!({"aud": "other"})));
    let is_reported_after = |secs, token: &str| {
        rig.clock.advance(Duration::from_secs(secs));
        drop(rig.owner(token));
        rig.store.oidc().unwrap().lasting_refusal().is_some()
    };
    let right = key.token(json!({}));
    let steps =
        [(0, &wrong), (0, &right), (20, &wrong), (9, &wrong), (1, &wrong), (0, &right), (0, &wrong), (10, &wrong)];
    assert_eq!(steps.map(|(secs, token)| is_reported_after(secs, token)), [1, 0, 0, 0, 1, 0, 0, 1].map(|it| it == 1));
    assert!(!is_reported_after(300, "no token of the issuer"));
}

#[test]
fn the_cache_of_tokens_begins_again_at_its_limit() {
    let key = Key::new();
    let (rig, filler) = (Rig::new().trusting(&key), "x".repeat(11_000));
    let cached = (0..600).map(|_| {
        assert_eq!(rig.owner(&key.token(json!({"x": filler}))).unwrap(), WEB);
        rig.store.oidc().unwrap().cached_bytes()
    });
    let cached = Vec::from_iter(cached);
    assert!(cached.iter().all(|bytes| *bytes <= 8 << 20) && !cached.is_sorted());
}

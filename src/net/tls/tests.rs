//! Tests of the rules for certificates. The suite `certificates` compares many more cases with etcd.

#![allow(clippy::unwrap_used, reason = "tests")]

use rcgen::{
    BasicConstraints, CertificateParams, CertifiedIssuer, CidrSubnet, CustomExtension, DnType, ExtendedKeyUsagePurpose,
    GeneralSubtree, IsCa, KeyPair, KeyUsagePurpose, NameConstraints, SanType, date_time_ymd,
};
use tokio_rustls::rustls::{CertificateError, crypto::aws_lc_rs, pki_types::UnixTime};

use super::{
    certificate,
    defect::Defect,
    path::{Authorities, Purpose},
};

type Signed = CertifiedIssuer<'static, KeyPair>;
type Change = fn(&mut CertificateParams);

fn issue(name: &str, issuer: Option<&Signed>, change: impl FnOnce(&mut CertificateParams)) -> Signed {
    let mut params = CertificateParams::default();
    params.distinguished_name.push(DnType::CommonName, name);
    if name != "leaf" {
        params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
    }
    change(&mut params);
    let key = KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256).unwrap();
    match issuer {
        Some(issuer) => CertifiedIssuer::signed_by(params, key, issuer).unwrap(),
        None => CertifiedIssuer::self_signed(params, key).unwrap(),
    }
}

fn host(name: &str) -> SanType {
    SanType::DnsName(name.try_into().unwrap())
}

/// Returns "accepted", or the reason for the refusal.
fn verdict(trusted: &Signed, leaf: &[u8], others: &[&Signed]) -> String {
    let mut authorities = Authorities::default();
    assert!(authorities.add(trusted.der().clone()));
    let algorithms = aws_lc_rs::default_provider().signature_verification_algorithms;
    let others: Vec<_> = others.iter().map(|other| certificate::parse(other.der()).unwrap()).collect();
    let validate = |leaf| authorities.validate((&leaf, &others), Purpose::Client, algorithms, UnixTime::now());
    let explain = |error: CertificateError| Defect::of(&error).map_or_else(|| format!("{error:?}"), Defect::to_string);
    certificate::parse(leaf).and_then(validate).map_or_else(explain, |()| "accepted".to_owned())
}

#[test]
fn checks_trusted_and_intermediate_issuers_alike() {
    let cases: [(Change, &str); 9] = [
        (|_| {}, "accepted"),
        (|ca| ca.not_after = date_time_ymd(2001, 1, 1), "which has expired"),
        (|ca| ca.not_before = date_time_ymd(3001, 1, 1), "which is not valid yet"),
        (|ca| ca.is_ca = IsCa::ExplicitNoCa, "which is not a CA"),
        (|ca| (ca.is_ca, ca.subject_alt_names) = (IsCa::NoCa, vec![host("ca")]), "which is not a CA"),
        (|ca| ca.key_usages = vec![KeyUsagePurpose::DigitalSignature], "may not sign certificates"),
        (|ca| ca.extended_key_usages = vec![ExtendedKeyUsagePurpose::ServerAuth], "InvalidPurpose"),
        (|ca| ca.extended_key_usages = vec![ExtendedKeyUsagePurpose::Any], "accepted"),
        (|ca| ca.custom_extensions = vec![critical(&[1, 2, 3], &[5, 0])], "unsupported extension 1.2.3"),
    ];
    let root = issue("root", None, |_| {});
    for (change, expected) in cases {
        let issuer = issue("issuer", Some(&root), change);
        let leaf = issue("leaf", Some(&issuer), |_| {});
        for found in [verdict(&issuer, leaf.der(), &[]), verdict(&root, leaf.der(), &[&issuer])] {
            assert!(found.contains(expected), "{expected}: {found}");
        }
    }
}

fn critical(oid: &[u64], content: &[u8]) -> CustomExtension {
    let mut extension = CustomExtension::from_oid_content(oid, content.to_vec());
    extension.set_criticality(true);
    extension
}

#[test]
fn checks_leaves() {
    const POLICY: &[u8] = &[0x30, 6, 0x30, 4, 6, 2, 42, 3];
    let cases: [(Change, &str); 8] = [
        (|leaf| leaf.is_ca = IsCa::Ca(BasicConstraints::Constrained(0)), "accepted"),
        (|leaf| leaf.extended_key_usages = vec![ExtendedKeyUsagePurpose::Any], "accepted"),
        (|leaf| leaf.custom_extensions = vec![critical(&[2, 5, 29, 32], POLICY)], "accepted"),
        (|leaf| leaf.custom_extensions = vec![critical(&[2, 5, 29, 32], POLICY); 2], "repeated extension"),
        (|leaf| leaf.custom_extensions = vec![critical(&[2, 5, 29, 36], &[0x30, 3, 0x80, 1, 0])], "policyConstraints"),
        (|leaf| leaf.custom_extensions = vec![critical(&[2, 5, 29, 37], &[5, 0])], "invalid or repeated extension"),
        (|leaf| leaf.extended_key_usages = vec![ExtendedKeyUsagePurpose::ServerAuth], "InvalidPurpose"),
        (|leaf| leaf.not_after = date_time_ymd(2001, 1, 1), "Expired"),
    ];
    let root = issue("root", None, |_| {});
    for (change, expected) in cases {
        let found = verdict(&root, issue("leaf", Some(&root), change).der(), &[]);
        assert!(found.contains(expected), "{expected}: {found}");
    }
}

#[test]
fn a_self_signed_certificate_must_itself_be_trusted() {
    let [trusted, other] = [(); 2].map(|()| issue("leaf", None, |_| {}));
    assert_eq!(verdict(&trusted, trusted.der(), &[]), "accepted");
    assert_eq!(verdict(&trusted, other.der(), &[&other, &trusted]), "UnknownIssuer");
}

#[test]
fn limits_the_length_of_a_path() {
    let root = issue("root", None, |ca| ca.is_ca = IsCa::Ca(BasicConstraints::Constrained(1)));
    let first = issue("first", Some(&root), |_| {});
    let second = issue("second", Some(&first), |_| {});
    assert_eq!(verdict(&root, issue("leaf", Some(&first), |_| {}).der(), &[&first]), "accepted");
    assert!(verdict(&root, issue("leaf", Some(&second), |_| {}).der(), &[&first, &second]).contains("pathlen"));
}

#[test]
fn enforces_name_constraints() {
    let root = issue("root", None, |ca| {
        ca.name_constraints = Some(NameConstraints {
            permitted_subtrees: vec![
                GeneralSubtree::DnsName("a.example".into()),
                GeneralSubtree::Rfc822Name("a.example".into()),
                GeneralSubtree::IpAddress(CidrSubnet::from_v4_prefix([192, 0, 2, 0], 25)),
            ],
            excluded_subtrees: vec![GeneralSubtree::DnsName("secret.a.example".into())],
        });
    });
    let address = |text: &str| SanType::IpAddress(text.parse().unwrap());
    let mailbox = |text: &str| SanType::Rfc822Name(text.try_into().unwrap());
    for (name, is_allowed) in [
        (host("a.example"), true),
        (host("*.B.A.example"), true),
        (host("xa.example"), false),
        (host("x.SECRET.a.example"), false),
        (host("*.a.example"), false),
        (host("secret.a.example."), false),
        (address("192.0.2.127"), true),
        (address("192.0.2.128"), false),
        (address("::1"), false),
        (mailbox("ann@a.example"), true),
        (mailbox("ann@b.example"), false),
    ] {
        let leaf = issue("leaf", Some(&root), |leaf| leaf.subject_alt_names = vec![name.clone()]);
        assert_eq!(verdict(&root, leaf.der(), &[]) == "accepted", is_allowed, "{name:?}");
    }
}

#[test]
fn matches_hosts_against_alternative_names_only() {
    let names =
        vec![host("A.example"), host("*.b.example"), host("192.0.2.2"), SanType::IpAddress([192, 0, 2, 1].into())];
    let leaf = issue("leaf", None, |leaf| leaf.subject_alt_names = names);
    let leaf = certificate::parse(leaf.der()).unwrap();
    for host in ["a.example", "a.example.", "x.b.example", "*.b.example", "192.0.2.1", "[::ffff:192.0.2.1]"] {
        assert!(certificate::is_valid_for(&leaf, host), "{host}");
    }
    for host in ["leaf", "", "x.a.example", "b.example", ".b.example", "x.y.b.example", "192.0.2.2"] {
        assert!(!certificate::is_valid_for(&leaf, host), "{host}");
    }
}

#[test]
fn the_search_ends_among_cas_that_all_sign_each_other() {
    let (root, key) =
        (issue("root", None, |_| {}), KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256).unwrap().serialize_der());
    let with_same_key = |number| {
        let mut params = CertificateParams::new([format!("ca{number}")]).unwrap();
        params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
        CertifiedIssuer::self_signed(params, KeyPair::try_from(&key[..]).unwrap()).unwrap()
    };
    // These certificates form 30! paths.
    let cas: Vec<Signed> = (0..30).map(with_same_key).collect();
    let leaf = issue("leaf", Some(&cas[0]), |_| {});
    assert_eq!(verdict(&root, leaf.der(), &cas.iter().collect::<Vec<_>>()), "UnknownIssuer");
}

#[test]
fn refuses_damaged_certificates_without_a_panic() {
    let root = issue("root", None, |_| {});
    let leaf = issue("leaf", Some(&root), |leaf| {
        leaf.subject_alt_names = vec![host("a.example"), SanType::URI("spiffe://a.example/b".try_into().unwrap())];
        leaf.extended_key_usages = vec![ExtendedKeyUsagePurpose::ClientAuth];
        leaf.is_ca = IsCa::ExplicitNoCa;
    });
    let whole = leaf.der().to_vec();
    assert_eq!(verdict(&root, &whole, &[]), "accepted");
    for index in 0..whole.len() {
        assert_ne!(verdict(&root, &whole[..index], &[]), "accepted");
        for bit in [0x01, 0x20, 0x80] {
            let mut damaged = whole.clone();
            damaged[index] ^= bit;
            assert_ne!(verdict(&root, &damaged, &[]), "accepted", "byte {index}, bit {bit:#x}");
        }
    }
}

#[test]
fn does_not_convert_a_huge_identifier_for_a_message() {
    let root = issue("root", None, |_| {});
    let leaf = issue("leaf", Some(&root), |leaf| leaf.custom_extensions = vec![critical(&[1; 50_000], &[5, 0])]);
    assert!(verdict(&root, leaf.der(), &[]).contains("extension with a long identifier"));
}

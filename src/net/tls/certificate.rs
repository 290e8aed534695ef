//! Parses one certificate, and reads its names.
//!
//! x509-parser tolerates mistakes that etcd refuses, such as duplicate extensions. [`parse`] refuses them too.

use std::{collections::HashSet, net::IpAddr};

use tokio_rustls::rustls::CertificateError;
use x509_parser::{
    asn1_rs::{Any, Oid, Tag},
    oid_registry as oids,
    prelude::{FromDer as _, GeneralName, ParsedExtension, X509Certificate, X509Extension, X509Version},
    public_key::PublicKey,
};

use super::defect::Defect;

/// Extensions that etcd knows, and that may be critical.
pub(super) const CRITICAL_EXTENSIONS: [Oid<'static>; 10] = [
    oids::OID_X509_EXT_KEY_USAGE,
    oids::OID_X509_EXT_BASIC_CONSTRAINTS,
    oids::OID_X509_EXT_SUBJECT_ALT_NAME,
    oids::OID_X509_EXT_NAME_CONSTRAINTS,
    oids::OID_X509_EXT_CRL_DISTRIBUTION_POINTS,
    oids::OID_X509_EXT_POLICY_CONSTRAINTS,
    oids::OID_X509_EXT_EXTENDED_KEY_USAGE,
    oids::OID_X509_EXT_CERTIFICATE_POLICIES,
    oids::OID_X509_EXT_POLICY_MAPPINGS,
    oids::OID_X509_EXT_INHIBIT_ANY_POLICY,
];
/// Extensions that etcd knows, and that must not be critical.
const NONCRITICAL_EXTENSIONS: [Oid<'static>; 3] = [
    oids::OID_X509_EXT_SUBJECT_KEY_IDENTIFIER,
    oids::OID_X509_EXT_AUTHORITY_KEY_IDENTIFIER,
    oids::OID_PKIX_AUTHORITY_INFO_ACCESS,
];
/// First byte of an elliptic-curve point that is not compressed.
const UNCOMPRESSED_POINT: u8 = 4;
const ED25519_KEY_BYTES: usize = 32;
const SHOWN_OID_BYTES_MAX: usize = 32;

/// Parses a certificate in DER.
pub(crate) fn parse(der: &[u8]) -> Result<X509Certificate<'_>, CertificateError> {
    check_envelope(der).ok_or(CertificateError::BadEncoding)?;
    let (_, certificate) = X509Certificate::from_der(der).map_err(|_| CertificateError::BadEncoding)?;
    match mistake(&certificate) {
        Some(mistake) => Err(Defect::invalid(format!("is malformed: {} has {mistake}", describe(&certificate)))),
        None => Ok(certificate),
    }
}

/// Checks the encoding of the parts that the signature does not cover. The algorithm must equal its signed copy.
fn check_envelope(der: &[u8]) -> Option<()> {
    const SEQUENCE: u8 = 0x30;
    const VERSION: u8 = 0xa0;
    const INTEGER: u8 = 2;
    const BIT_STRING: u8 = 3;

    let (envelope, []) = split_element(der, SEQUENCE)? else { return None };
    let (signed, rest) = split_element(envelope, SEQUENCE)?;
    let (algorithm, rest) = split_element(rest, SEQUENCE)?;
    let ([0, ..], []) = split_element(rest, BIT_STRING)? else { return None };
    let rest = split_element(signed, VERSION).map_or(signed, |(_, rest)| rest);
    let (signed_algorithm, _) = split_element(split_element(rest, INTEGER)?.1, SEQUENCE)?;
    (algorithm == signed_algorithm).then_some(())
}

/// Returns the content of the first element and the bytes after it, if it has this tag and the shortest header.
fn split_element(der: &[u8], tag: u8) -> Option<(&[u8], &[u8])> {
    let (rest, Any { data, .. }) = Any::from_der(der).ok()?;
    let header_bytes = if data.len() < 128 { 2 } else { 3 + data.len().ilog(256) as usize };
    (der.first() == Some(&tag) && der.len() == header_bytes + data.len() + rest.len()).then_some((data, rest))
}

fn mistake(certificate: &X509Certificate<'_>) -> Option<String> {
    let extensions = certificate.extensions();
    let mut seen = HashSet::new();
    let is_invalid =
        |extension: &&X509Extension<'_>| !seen.insert(extension.oid.clone().to_owned()) || !is_valid(extension);
    if let Some(extension) = extensions.iter().find(is_invalid) {
        return Some(format!("an invalid or repeated extension {}", describe_extension(extension)));
    }
    let mut attributes = certificate.subject().iter_attributes().chain(certificate.issuer().iter_attributes());
    let version = certificate.version();
    let mistake = if version.0 > X509Version::V3.0 || (version != X509Version::V3 && !extensions.is_empty()) {
        "a wrong version"
    } else if matches!(certificate.raw_serial(), [] | [0x80..=0xff, ..] | [0, 0..0x80, ..]) {
        "a negative or padded serial number"
    } else if attributes.any(|attribute| text(attribute.attr_value()).is_none()) {
        "a name with invalid characters"
    } else if !has_valid_key(certificate) {
        "a public key in an unsupported encoding"
    } else {
        return None;
    };
    Some(mistake.to_owned())
}

fn is_valid(extension: &X509Extension<'_>) -> bool {
    let is_noncritical = NONCRITICAL_EXTENSIONS.contains(&extension.oid);
    match extension.parsed_extension() {
        _ if is_noncritical && extension.critical => false,
        ParsedExtension::ParseError { .. } => !is_noncritical && !CRITICAL_EXTENSIONS.contains(&extension.oid),
        ParsedExtension::SubjectAlternativeName(names) => names.general_names.iter().all(|name| match name {
            GeneralName::DNSName(text) | GeneralName::RFC822Name(text) => text.is_ascii(),
            GeneralName::URI(uri) => uri_host(uri).is_some(),
            GeneralName::IPAddress(bytes) => ip_address(bytes).is_some(),
            name => !matches!(name, GeneralName::Invalid(..)),
        }),
        ParsedExtension::CertificatePolicies(policies) => {
            let mut seen = HashSet::new();
            policies.iter().all(|policy| seen.insert(&policy.policy_id))
        }
        _ => true,
    }
}

fn has_valid_key(certificate: &X509Certificate<'_>) -> bool {
    let info = certificate.public_key();
    let (kind, key) = (&info.algorithm.algorithm, &*info.subject_public_key.data);
    if *kind == oids::OID_PKCS1_RSAENCRYPTION {
        let is_small = |exponent| i32::try_from(exponent).is_ok();
        return matches!(info.parsed(), Ok(PublicKey::RSA(key)) if key.try_exponent().is_ok_and(is_small));
    }
    (*kind != oids::OID_KEY_TYPE_EC_PUBLIC_KEY || key.first() == Some(&UNCOMPRESSED_POINT))
        && (*kind != oids::OID_SIG_ED25519 || key.len() == ED25519_KEY_BYTES)
}

/// Decodes a string in a subject or an issuer.
fn text(value: &Any<'_>) -> Option<String> {
    let bytes = value.data;
    let latin1 = |is_allowed: fn(&u8) -> bool| {
        bytes.iter().all(is_allowed).then(|| bytes.iter().copied().map(char::from).collect())
    };
    match value.tag() {
        Tag::Utf8String => String::from_utf8(bytes.to_vec()).ok(),
        Tag::PrintableString => latin1(|byte| byte.is_ascii_alphanumeric() || b" '()+,-./:=?*&".contains(byte)),
        Tag::Ia5String => latin1(u8::is_ascii),
        Tag::NumericString => latin1(|byte| byte.is_ascii_digit() || *byte == b' '),
        Tag::T61String => latin1(|_| true),
        Tag::BmpString => {
            let (units, []) = bytes.strip_suffix(&[0, 0]).unwrap_or(bytes).as_chunks() else { return None };
            let is_character = |unit: &u16| !matches!(unit, 0xfdd0..=0xfdef | 0xfffe..);
            let decode = |unit| char::from_u32(Some(u16::from_be_bytes(unit)).filter(is_character)?.into());
            units.iter().copied().map(decode).collect()
        }
        _ => None,
    }
}

/// Returns the common name in the subject. If there are several, the last one counts, as in Go.
pub(crate) fn common_name(certificate: &X509Certificate<'_>) -> Option<String> {
    text(certificate.subject().iter_common_name().last()?.attr_value()).filter(|name| !name.is_empty())
}

/// Returns a short name of the certificate for messages. The name is escaped, because it can come from the network.
pub(crate) fn describe(certificate: &X509Certificate<'_>) -> String {
    format!("{:?}", format!("CN={:.64}", common_name(certificate).unwrap_or_default()))
}

/// Returns the identifier of an extension for messages. Converting a long one would take quadratic time.
pub(super) fn describe_extension(extension: &X509Extension<'_>) -> String {
    if extension.oid.as_bytes().len() <= SHOWN_OID_BYTES_MAX {
        extension.oid.to_id_string()
    } else {
        "with a long identifier".to_owned()
    }
}

/// Returns the subject alternative names.
pub(crate) fn names<'a>(certificate: &'a X509Certificate<'_>) -> &'a [GeneralName<'a>] {
    certificate.subject_alternative_name().ok().flatten().map_or(&[], |names| &names.value.general_names)
}

pub(crate) fn ip_address(bytes: &[u8]) -> Option<IpAddr> {
    <[u8; 4]>::try_from(bytes).map(IpAddr::from).or_else(|_| <[u8; 16]>::try_from(bytes).map(IpAddr::from)).ok()
}

/// Returns the host of a URI, which is empty if the URI has none. Returns `None` if the URI is malformed.
pub(super) fn uri_host(uri: &str) -> Option<&str> {
    let is_escape =
        |rest: &str| rest.get(..2).is_some_and(|digits| digits.bytes().all(|byte| byte.is_ascii_hexdigit()));
    if !uri.bytes().all(|byte| byte.is_ascii_graphic() || byte == b' ') || !uri.split('%').skip(1).all(is_escape) {
        return None;
    }
    let Some((scheme, rest)) = uri.split_once(':') else { return Some("") };
    let consists_of = |text: &str, signs: &str| text.chars().all(|c| c.is_ascii_alphanumeric() || signs.contains(c));
    if !scheme.starts_with(|c: char| c.is_ascii_alphabetic()) || !consists_of(scheme, "+-.") {
        return None;
    }
    let Some(rest) = rest.strip_prefix("//") else { return Some("") };
    let authority = rest.split(['/', '?', '#']).next()?;
    let (user, address) = authority.rsplit_once('@').unwrap_or(("", authority));
    let (host, port) = address.rsplit_once(':').filter(|_| !address.ends_with(']')).unwrap_or((address, ""));
    let is_host = match host.strip_prefix('[').and_then(|host| host.strip_suffix(']')) {
        Some(address) => address.parse::<std::net::Ipv6Addr>().is_ok(),
        None => host.is_empty() || (consists_of(host, "-._~*") && !host.split('.').any(str::is_empty)),
    };
    (is_host && consists_of(user, "-._~:%") && port.bytes().all(|byte| byte.is_ascii_digit())).then_some(host)
}

/// Returns true if the certificate is valid for a host name or an IP address. The common name does not count.
pub(crate) fn is_valid_for(certificate: &X509Certificate<'_>, host: &str) -> bool {
    let address = host.trim_matches(['[', ']']).parse::<IpAddr>().ok().map(|address| address.to_canonical());
    names(certificate).iter().any(|name| match (name, address) {
        (GeneralName::IPAddress(bytes), Some(_)) => ip_address(bytes).map(|own| own.to_canonical()) == address,
        (GeneralName::DNSName(pattern), None) => pattern.eq_ignore_ascii_case(host) || matches_host(pattern, host),
        _ => false,
    })
}

/// Returns true if `pattern` matches a valid host name. Its first label can be `*`, which stands for one label.
fn matches_host(pattern: &str, host: &str) -> bool {
    let host = host.strip_suffix('.').unwrap_or(host);
    let is_label = |label: &str| {
        !label.is_empty()
            && !label.starts_with('-')
            && label.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"-_".contains(&byte))
    };
    host.split('.').all(is_label)
        && match pattern.strip_prefix("*.") {
            Some(domain) => host.split_once('.').is_some_and(|(_, parent)| parent.eq_ignore_ascii_case(domain)),
            None => pattern.eq_ignore_ascii_case(host),
        }
}

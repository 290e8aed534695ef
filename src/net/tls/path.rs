//! Validates a certificate against trusted CAs, with the rules of etcd.
//!
//! x509-validator searches for paths. webpki, the verifier of rustls, does not fit: it refuses X.509 version 1 and
//! leaves with `CA:TRUE`, and it trusts a CA that has expired or is no CA. The rules in this file apply to every
//! certificate of a path, including the trusted one.

use std::{cell::OnceCell, time::Duration};

use tokio_rustls::rustls::{
    CertificateError, DistinguishedName,
    crypto::WebPkiSupportedAlgorithms,
    pki_types::{CertificateDer, UnixTime},
};
use x509_parser::{
    asn1_rs::{Oid, oid},
    nom::Parser as _,
    prelude::{GeneralName, ParsedExtension, X509Certificate, X509CertificateParser, X509Version},
};
use x509_validator::{
    EkuPolicy, PolicyEvaluationResult, PolicyFailureReason, ValidationPolicy, Validator, eku_oids,
    unverified_chain::UnverifiedCertificateChain,
};

use super::{
    certificate::{self, CRITICAL_EXTENSIONS, describe},
    defect::{Defect, Reason},
    name_constraints,
    signatures::{self, PathSignatures},
};

const ANY_POLICY: Oid<'static> = oid!(2.5.29.32.0);
const SUPPORTED_KEYS: &str = "RSA with 2048 to 8192 bits, P-256, P-384, P-521 or Ed25519";

/// Side of a connection that presents a certificate.
#[derive(Clone, Copy, Debug)]
pub(super) enum Purpose {
    Client,
    Server,
}

/// Trusted certificates.
#[derive(Clone, Debug, Default)]
pub(crate) struct Authorities {
    certificates: Vec<CertificateDer<'static>>,
    /// Subject of each certificate.
    subjects: Vec<DistinguishedName>,
}

impl Authorities {
    /// Adds a certificate. Returns false if it cannot be parsed.
    pub(crate) fn add(&mut self, der: CertificateDer<'static>) -> bool {
        let mut parser = X509CertificateParser::new().with_deep_parse_extensions(false);
        let Ok((_, parsed)) = parser.parse(&der) else { return false };
        self.subjects.push(parsed.subject().as_raw().to_vec().into());
        self.certificates.push(der);
        true
    }

    /// Adds the readable certificates of the operating system. Returns the first error.
    pub(crate) fn add_system_roots(&mut self) -> Option<String> {
        let found = rustls_native_certs::load_native_certs();
        found.certs.into_iter().for_each(|der| _ = self.add(der));
        found.errors.first().map(ToString::to_string)
    }

    pub(crate) fn subjects(&self) -> &[DistinguishedName] {
        &self.subjects
    }

    /// Checks that a valid path leads from `leaf`, through any of `others`, to a trusted certificate.
    pub(super) fn validate<'a>(
        &'a self,
        (leaf, others): (&X509Certificate<'a>, &[X509Certificate<'a>]),
        purpose: Purpose,
        algorithms: WebPkiSupportedAlgorithms,
        now: UnixTime,
    ) -> Result<(), CertificateError> {
        check_validity(leaf, now)?;
        check_extensions(leaf)?;
        if !signatures::is_supported(algorithms, leaf.public_key()) {
            return Err(Defect::invalid(format!("has an unsupported key: use {SUPPORTED_KEYS}")));
        }
        let issuers = others.iter().chain([leaf]).map(|certificate| certificate.issuer().as_raw());
        let wanted: Vec<_> = issuers.chain([leaf.subject().as_raw()]).collect();
        let named =
            self.subjects.iter().zip(&self.certificates).filter(|(subject, _)| wanted.contains(&subject.as_ref()));
        let roots: Vec<_> = named.map(|(_, der)| certificate::parse(der)).collect();

        let (defect, signatures) = (OnceCell::new(), PathSignatures::new(algorithms));
        let rules = Rules { purpose, now, defect: &defect };
        let validator =
            Validator::with_policy_and_backend(roots.iter().flatten().cloned().collect(), rules, &signatures);
        if validator.validate(leaf, &others.iter().cloned().collect()).is_ok() {
            return Ok(());
        }
        if let Some(defect) = defect.get() {
            return Err(defect.clone());
        }
        // The search skips these certificates without a reason.
        for root in &roots {
            check_extensions(root.as_ref().map_err(Clone::clone)?)?;
        }
        others.iter().try_for_each(check_extensions)?;
        if signatures.met_unsupported() {
            let advice = format!("use SHA-256, SHA-384 or SHA-512, and {SUPPORTED_KEYS}");
            return Err(Defect::invalid(format!("depends on a weak or unsupported signature: {advice}")));
        }
        Err(CertificateError::UnknownIssuer)
    }
}

/// Rules for a path whose signatures are valid.
struct Rules<'a> {
    purpose: Purpose,
    now: UnixTime,
    /// Reason why the first path was refused.
    defect: &'a OnceCell<CertificateError>,
}

impl ValidationPolicy for Rules<'_> {
    fn verifying_critical_extensions(&self) -> Vec<Oid<'static>> {
        CRITICAL_EXTENSIONS.to_vec()
    }

    fn chain_meets_policy_requirements(&self, path: &UnverifiedCertificateChain<'_>) -> PolicyEvaluationResult {
        self.check(path).map_err(|defect| PolicyFailureReason::new(self.defect.get_or_init(|| defect).to_string()))
    }
}

impl Rules<'_> {
    fn check(&self, path: &UnverifiedCertificateChain<'_>) -> Result<(), CertificateError> {
        for (depth, issuer) in path.iter().enumerate().skip(1) {
            let refuse = |reason, problem: &str| {
                Err(Defect::error(reason, format!("depends on the issuer {}, which {problem}", describe(issuer))))
            };
            check_extensions(issuer)?;
            match check_validity(issuer, self.now) {
                Err(CertificateError::ExpiredContext { .. }) => return refuse(Reason::Expired, "has expired"),
                Err(_) => return refuse(Reason::Expired, "is not valid yet"),
                Ok(()) => {}
            }
            if let Some(problem) = issuer_problem(issuer, depth - 1, depth + 1 == path.len()) {
                return refuse(Reason::InvalidCertificate, problem);
            }
            if let Ok(Some(constraints)) = issuer.name_constraints() {
                let mut names = path.iter().take(depth).flat_map(certificate::names);
                if !names.all(|name| name_constraints::allow(constraints.value, name)) {
                    return refuse(Reason::InvalidCertificate, "excludes one of its names (nameConstraints)");
                }
            }
        }
        if path.iter().take(path.len() - 1).any(needs_policy_processing) {
            return Err(Defect::invalid("depends on policyConstraints or policyMappings, which are not supported"));
        }
        let purpose = match self.purpose {
            Purpose::Client => eku_oids::client_auth(),
            Purpose::Server => eku_oids::server_auth(),
        };
        EkuPolicy::key_purposes([purpose, eku_oids::any_extended_key_usage()])
            .chain_meets_policy_requirements(path)
            .map_err(|_| CertificateError::InvalidPurpose)
    }
}

/// Returns the reason why a certificate with `below` other CAs between it and the leaf may not sign.
fn issuer_problem(issuer: &X509Certificate<'_>, below: usize, is_trusted: bool) -> Option<&'static str> {
    let constraints = issuer.basic_constraints().ok().flatten().map(|extension| extension.value);
    let usage = issuer.key_usage().ok().flatten().map(|extension| extension.value);
    // Certificates before version 3 have no extensions, so only the operator can declare them a CA.
    if !constraints.map_or(is_trusted && issuer.version() != X509Version::V3, |constraints| constraints.ca) {
        Some("is not a CA (basicConstraints)")
    } else if usage.is_some_and(|usage| usage.flags != 0 && !usage.key_cert_sign()) {
        Some("may not sign certificates (keyUsage)")
    } else if constraints
        .and_then(|constraints| constraints.path_len_constraint)
        .is_some_and(|max| below > max as usize)
    {
        Some("allows fewer CAs below it (pathlen)")
    } else {
        None
    }
}

/// Returns true if the certificate could make a path invalid through its policies.
fn needs_policy_processing(certificate: &X509Certificate<'_>) -> bool {
    certificate.extensions().iter().any(|extension| match extension.parsed_extension() {
        ParsedExtension::PolicyConstraints(constraints) => constraints.require_explicit_policy.is_some(),
        ParsedExtension::PolicyMappings(list) => list
            .mappings
            .iter()
            .any(|pair| pair.issuer_domain_policy == ANY_POLICY || pair.subject_domain_policy == ANY_POLICY),
        _ => false,
    })
}

fn check_validity(certificate: &X509Certificate<'_>, time: UnixTime) -> Result<(), CertificateError> {
    let validity = certificate.validity();
    let [not_before, not_after] = [validity.not_before, validity.not_after]
        .map(|time| UnixTime::since_unix_epoch(Duration::from_secs(time.timestamp().try_into().unwrap_or(0))));
    if time < not_before {
        Err(CertificateError::NotValidYetContext { time, not_before })
    } else if time >= not_after {
        Err(CertificateError::ExpiredContext { time, not_after })
    } else {
        Ok(())
    }
}

/// Refuses critical extensions that are unknown, or whose content is.
fn check_extensions(certificate: &X509Certificate<'_>) -> Result<(), CertificateError> {
    use GeneralName::{DNSName, IPAddress, RFC822Name, URI};

    let unsupported = certificate.extensions().iter().find(|extension| match extension.parsed_extension() {
        ParsedExtension::NameConstraints(constraints) => !name_constraints::are_valid(constraints, extension.critical),
        ParsedExtension::SubjectAlternativeName(names) if extension.critical => {
            !names.general_names.iter().any(|name| matches!(name, DNSName(_) | IPAddress(_) | RFC822Name(_) | URI(_)))
        }
        _ => extension.critical && !CRITICAL_EXTENSIONS.contains(&extension.oid),
    });
    unsupported.map_or(Ok(()), |extension| {
        let (oid, owner) = (certificate::describe_extension(extension), describe(certificate));
        Err(Defect::invalid(format!("depends on the unsupported extension {oid} of {owner}")))
    })
}

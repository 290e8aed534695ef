//! A directory with a CA, and the certificates, keys and revocation lists that it signs.

use std::{fs, path::PathBuf};

use rcgen::{
    BasicConstraints, CertificateParams, CertificateRevocationListParams, CertifiedIssuer, DnType, IsCa, KeyIdMethod,
    KeyPair, PublicKeyData as _, RevokedCertParams, SerialNumber, SigningKey as _, date_time_ymd,
};
use tempfile::TempDir;

use crate::support::base64;

pub(super) type Signed = CertifiedIssuer<'static, KeyPair>;

pub(super) struct Pki {
    dir: TempDir,
    ca: Signed,
}

/// Returns the parameters of a certificate for the loopback address. Its name is also its serial number.
pub(super) fn params(name: &str) -> CertificateParams {
    let mut params = CertificateParams::new(["127.0.0.1".to_owned()]).unwrap();
    params.distinguished_name = rcgen::DistinguishedName::new();
    params.distinguished_name.push(DnType::CommonName, name);
    params.serial_number = Some(SerialNumber::from_slice(name.as_bytes()));
    params
}

pub(super) fn pem(label: &str, der: &[u8]) -> String {
    format!("-----BEGIN {label}-----\n{}\n-----END {label}-----\n", base64(der))
}

impl Pki {
    /// Creates `ca.crt`.
    pub(super) fn new() -> Pki {
        let mut params = params("ca");
        params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
        let ca = CertifiedIssuer::self_signed(params, KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256).unwrap())
            .unwrap();
        let pki = Pki { dir: tempfile::tempdir().unwrap(), ca };
        pki.write("ca.crt", pki.ca.pem());
        pki
    }

    pub(super) fn path(&self, file: &str) -> PathBuf {
        self.dir.path().join(file)
    }

    /// Splits a command line into its arguments, and replaces each `@` by the directory.
    pub(super) fn arguments(&self, line: &str) -> Vec<String> {
        line.split_whitespace().map(|word| word.replace('@', &format!("{}/", self.dir.path().display()))).collect()
    }

    /// Replaces a file atomically.
    pub(super) fn write(&self, file: &str, content: impl AsRef<[u8]>) {
        fs::write(self.path("new"), content).unwrap();
        fs::rename(self.path("new"), self.path(file)).unwrap();
    }

    /// Writes `NAME.crt` and `NAME.key`.
    pub(super) fn store(&self, name: &str, signed: &Signed) {
        self.write(&format!("{name}.crt"), signed.pem());
        self.write(&format!("{name}.key"), signed.key().serialize_pem());
    }

    /// Signs and stores a certificate.
    pub(super) fn issue(&self, name: &str, change: impl FnOnce(&mut CertificateParams)) -> Signed {
        self.issue_for(name, KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256).unwrap(), change)
    }

    pub(super) fn issue_for(&self, name: &str, key: KeyPair, change: impl FnOnce(&mut CertificateParams)) -> Signed {
        let mut params = params(name);
        change(&mut params);
        let signed = CertifiedIssuer::signed_by(params, key, &self.ca).unwrap();
        self.store(name, &signed);
        signed
    }

    /// Signs and stores a certificate of X.509 version 1, which rcgen cannot create.
    pub(super) fn issue_version_1(&self, name: &str) {
        fn tagged(tag: u8, parts: &[&[u8]]) -> Vec<u8> {
            let body = parts.concat();
            let length = match u16::try_from(body.len()).unwrap().to_be_bytes() {
                [0, short @ ..0x80] => vec![short],
                [0, low] => vec![0x81, low],
                [high, low] => vec![0x82, high, low],
            };
            [vec![tag], length, body].concat()
        }
        let sequence = |parts: &[&[u8]]| tagged(0x30, parts);
        let common_name = |name: &str| {
            sequence(&[&tagged(0x31, &[&sequence(&[&tagged(6, &[&[85, 4, 3]]), &tagged(12, &[name.as_bytes()])])])])
        };
        let ecdsa_with_sha256 = sequence(&[&tagged(6, &[&[42, 134, 72, 206, 61, 4, 3, 2]])]);
        let validity = sequence(&[&tagged(0x17, &[b"200101000000Z"]), &tagged(0x18, &[b"29990101000000Z"])]);
        let (key, serial) =
            (KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256).unwrap(), tagged(2, &[name.as_bytes()]));
        let (issuer, subject) = (common_name("ca"), common_name(name));
        let body =
            sequence(&[&serial, &ecdsa_with_sha256, &issuer, &validity, &subject, &key.subject_public_key_info()]);
        let signature = tagged(3, &[&[0], &self.ca.key().sign(&body).unwrap()]);
        self.write(&format!("{name}.crt"), pem("CERTIFICATE", &sequence(&[&body, &ecdsa_with_sha256, &signature])));
        self.write(&format!("{name}.key"), key.serialize_pem());
    }

    /// Returns a revocation list in DER.
    pub(super) fn revoking(&self, names: &[&str]) -> Vec<u8> {
        let entry = |name: &&str| RevokedCertParams {
            serial_number: SerialNumber::from_slice(name.as_bytes()),
            revocation_time: date_time_ymd(2020, 1, 1),
            reason_code: None,
            invalidity_date: None,
        };
        let list = CertificateRevocationListParams {
            this_update: date_time_ymd(2020, 1, 1),
            next_update: date_time_ymd(2020, 1, 2),
            crl_number: 1.into(),
            issuing_distribution_point: None,
            revoked_certs: names.iter().map(entry).collect(),
            key_identifier_method: KeyIdMethod::Sha256,
        };
        list.signed_by(&self.ca).unwrap().der().to_vec()
    }
}

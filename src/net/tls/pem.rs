//! Reads certificates, keys and revocation lists from files. If a file holds something else, the error says what.

use std::{fs::File, path::Path};

use tokio_rustls::rustls::pki_types::{
    CertificateDer, CertificateRevocationListDer, PrivateKeyDer,
    pem::{self, PemObject as _},
};

use super::{Authorities, TlsError};
use crate::base::input::text::{self, TextError};

/// Largest certificate or key file, in bytes.
const PEM_BYTES_MAX: u64 = 4 * 1024 * 1024;
/// Largest file of revocation lists, in bytes.
const CRL_BYTES_MAX: u64 = 64 * 1024 * 1024;
/// First byte of a certificate or key in DER.
const DER_SEQUENCE: u8 = 0x30;

/// Ends of the lines that begin PEM blocks, each with a description of the block.
const BLOCKS: [(&str, &str); 6] = [
    ("OPENSSH PRIVATE KEY-----", "a key in the format of OpenSSH"),
    ("PRIVATE KEY-----", "a private key: are the files of the certificate and the key swapped?"),
    ("BEGIN CERTIFICATE-----", "a certificate: are the files of the certificate and the key swapped?"),
    ("CERTIFICATE REQUEST-----", "a certificate request, which a CA must sign first"),
    ("PUBLIC KEY-----", "a public key"),
    ("PKCS7-----", "a PKCS #7 bundle: convert it with `openssl pkcs7 -print_certs`"),
];

pub(crate) fn certificates(path: &Path) -> Result<Vec<CertificateDer<'static>>, TlsError> {
    let text = read(path, "openssl x509 -inform der")?;
    let found = CertificateDer::pem_slice_iter(&text).collect::<Result<Vec<_>, _>>();
    let found = found.map_err(|error| malformed(path, &error))?;
    if found.is_empty() {
        return Err(missing(path, &text, "certificate"));
    }
    Ok(found)
}

pub(super) fn private_key(path: &Path) -> Result<PrivateKeyDer<'static>, TlsError> {
    let text = read_pem_key(path)?;
    let key = PrivateKeyDer::from_pem_slice(&text).map_err(|error| match error {
        pem::Error::NoItemsFound => missing(path, &text, "private key"),
        error => malformed(path, &error),
    })?;
    // As in etcd, the content decides the format. Some tools write a wrong label.
    Ok(PrivateKeyDer::try_from(key.secret_der()).map_or_else(|_| key.clone_key(), |detected| detected.clone_key()))
}

pub(crate) fn authorities(path: &Path) -> Result<Authorities, TlsError> {
    let mut authorities = Authorities::default();
    for (index, certificate) in certificates(path)?.into_iter().enumerate() {
        if !authorities.add(certificate) {
            return Err(content(path, format!("invalid certificate: number {} cannot be read", index + 1)));
        }
    }
    Ok(authorities)
}

/// Returns the revocation lists in a PEM file, or the whole content of a DER file.
pub(super) fn revocation_lists(path: &Path) -> Result<Vec<CertificateRevocationListDer<'static>>, TlsError> {
    let bytes = read_bytes(path, CRL_BYTES_MAX)?;
    if is_der(&bytes) {
        return Ok(vec![bytes.into()]);
    }
    let text = unindented(path, &bytes)?;
    let found = CertificateRevocationListDer::pem_slice_iter(&text).collect::<Result<Vec<_>, _>>();
    let found = found.map_err(|error| malformed(path, &error))?;
    if found.is_empty() {
        return Err(content(path, "holds no revocation list (DER, or a PEM block that says BEGIN X509 CRL)"));
    }
    Ok(found)
}

/// Returns the text of a PEM file with a public key, or with a private key that is not encrypted.
pub(crate) fn read_pem_key(path: &Path) -> Result<Vec<u8>, TlsError> {
    let text = read(path, "openssl pkey -inform der")?;
    if contains(&text, "BEGIN ENCRYPTED PRIVATE KEY") || contains(&text, "Proc-Type: 4,ENCRYPTED") {
        return Err(content(path, "the private key is encrypted: remove its passphrase with `openssl pkey`"));
    }
    Ok(text)
}

/// Returns the text of a PEM file. `converter` is the command that converts such a file from DER.
fn read(path: &Path, converter: &str) -> Result<Vec<u8>, TlsError> {
    let bytes = read_bytes(path, PEM_BYTES_MAX)?;
    if is_der(&bytes) {
        let advice = format!("convert it with `{converter}` or `openssl pkcs12`");
        return Err(content(path, format!("the file is binary (DER or PKCS #12), not PEM: {advice}")));
    }
    unindented(path, &bytes)
}

fn read_bytes(path: &Path, bytes_max: u64) -> Result<Vec<u8>, TlsError> {
    let bytes = File::open(path).map_err(TextError::Io).and_then(|file| text::read_bytes(file, bytes_max));
    bytes.map_err(|error| match error {
        TextError::Io(source) => TlsError::Read { path: path.to_owned(), source },
        error => content(path, error.to_string()),
    })
}

fn is_der(bytes: &[u8]) -> bool {
    bytes.first() == Some(&DER_SEQUENCE) && !bytes.is_ascii() && !contains(bytes, "-----BEGIN")
}

/// Returns the text without the indentation that a copy from YAML has.
fn unindented(path: &Path, bytes: &[u8]) -> Result<Vec<u8>, TlsError> {
    let text = text::normalize(bytes).map_err(|error| content(path, error.to_string()))?;
    // Each of the files that `cat` has joined can begin with a mark, which would hide its first block.
    let lines = text.split(|byte| b"\r\n".contains(byte)).map(|line| text::without_utf8_mark(line).trim_ascii());
    Ok(lines.filter(|line| !line.is_empty()).flat_map(|line| [line, b"\n"]).flatten().copied().collect())
}

fn contains(text: &[u8], part: &str) -> bool {
    memchr::memmem::find(text, part.as_bytes()).is_some()
}

/// Returns the error for a file without the `expected` kind of block.
fn missing(path: &Path, text: &[u8], expected: &str) -> TlsError {
    let found = match BLOCKS.iter().find(|(label, _)| contains(text, label)) {
        Some((_, description)) => format!(", but {description}"),
        None if text.trim_ascii().is_empty() => ": the file is empty".to_owned(),
        None => String::new(),
    };
    content(path, format!("holds no {expected} (a PEM block that says BEGIN {}){found}", expected.to_uppercase()))
}

fn malformed(path: &Path, error: &pem::Error) -> TlsError {
    let problem = match error {
        pem::Error::MissingSectionEnd { .. } => "a block has no END line, so the file is incomplete".to_owned(),
        pem::Error::IllegalSectionStart { .. } => "a BEGIN line does not end with ----- and a line break".to_owned(),
        error => error.to_string(),
    };
    content(path, format!("bad PEM: {problem}"))
}

pub(crate) fn content(path: &Path, what: impl Into<String>) -> TlsError {
    TlsError::Content { path: path.to_owned(), what: what.into() }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn finds_the_blocks_of_joined_files_from_windows() {
        let file = b"\xef\xbb\xbf-----BEGIN CERTIFICATE-----\r\nAAAA\r\n-----END CERTIFICATE-----\r\n# caf\xe9\r\n";
        let text = unindented(Path::new("ca.pem"), &file.repeat(2)).expect("text");
        assert_eq!(CertificateDer::pem_slice_iter(&text).flatten().count(), 2);
    }
}

//! Creates the self-signed certificates of `--auto-tls` and `--peer-auto-tls`.

use std::{
    fs::{self, DirBuilder, File, OpenOptions},
    io::{self, Write as _},
    os::unix::fs::{DirBuilderExt as _, OpenOptionsExt as _},
    path::Path,
    time::Duration,
};

use rcgen::{CertificateParams, DistinguishedName, DnType, IsCa, KeyPair};
use x509_parser::time::ASN1Time;

use crate::{
    base::config::TlsFiles,
    net::tls::{TlsError, certificate, pem, setup},
};

const YEAR: Duration = Duration::from_secs(365 * 24 * 3600);
/// Time by which the validity begins earlier, for clients whose clocks are behind.
const CLOCK_SKEW: Duration = Duration::from_secs(3600);

/// Creates the certificate and the key, unless both exist and the certificate has not expired.
pub(crate) fn ensure(files: &TlsFiles, hosts: Vec<String>, years: u16) -> Result<(), TlsError> {
    if files.cert.exists() && files.key.exists() && !has_expired(&files.cert)? {
        return Ok(());
    }
    let now = ASN1Time::now().to_datetime();
    let mut params = CertificateParams::new(hosts).map_err(setup)?;
    params.distinguished_name = DistinguishedName::new();
    params.distinguished_name.push(DnType::OrganizationName, "revgate");
    params.is_ca = IsCa::ExplicitNoCa;
    (params.not_before, params.not_after) = (now - CLOCK_SKEW, now + YEAR * years.into());
    // The default curve of rcgen changes between its releases.
    let key = KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256).map_err(setup)?;
    let certificate = params.self_signed(&key).map_err(setup)?;
    store(files, &certificate.pem(), &key.serialize_pem())
        .map_err(|error| pem::content(&files.cert, format!("cannot store a self-signed certificate: {error}")))?;
    tracing::info!(cert = %files.cert.display(), years, "created a self-signed certificate");
    Ok(())
}

fn has_expired(path: &Path) -> Result<bool, TlsError> {
    let chain = pem::certificates(path)?;
    let leaf = chain.first().and_then(|der| certificate::parse(der).ok());
    Ok(leaf.is_some_and(|leaf| leaf.validity().not_after <= ASN1Time::now()))
}

/// Writes both files. The certificate goes first and comes last, so a crash never leaves it beside another key.
fn store(files: &TlsFiles, certificate: &str, key: &str) -> io::Result<()> {
    let dir = files.cert.parent().ok_or(io::ErrorKind::InvalidInput)?;
    DirBuilder::new().recursive(true).mode(0o700).create(dir)?;
    if files.cert.exists() {
        fs::remove_file(&files.cert)?;
    }
    for (path, text) in [(&files.key, key), (&files.cert, certificate)] {
        let unfinished = path.with_extension("part");
        let mut file = OpenOptions::new().write(true).create(true).truncate(true).mode(0o600).open(&unfinished)?;
        file.write_all(text.as_bytes())?;
        file.sync_all()?;
        fs::rename(unfinished, path)?;
        File::open(dir)?.sync_all()?;
    }
    Ok(())
}

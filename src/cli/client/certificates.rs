//! The certificates of a client. They follow their files, which a renewal replaces while a command runs.

use std::path::{Path, PathBuf};

use parking_lot::Mutex;

use super::{error::ClientError, warnings::Warnings};
use crate::net::tls::{ClientTls, Stamp, stamp};

#[derive(Debug)]
pub(super) struct CertificateFiles {
    /// `None` for the authorities of the system.
    pub(super) ca: Option<PathBuf>,
    /// The certificate and its key.
    pub(super) identity: Option<(PathBuf, PathBuf)>,
}

impl CertificateFiles {
    fn load(&self) -> Result<ClientTls, ClientError> {
        let identity = self.identity.as_ref().map(|(cert, key)| (&**cert, &**key));
        let tls = match &self.ca {
            Some(ca) => ClientTls::load(ca, identity),
            None => ClientTls::with_system_roots(identity),
        };
        tls.map_err(|error| ClientError::Flags(error.to_string()))
    }

    fn paths(&self) -> impl Iterator<Item = &Path> {
        self.ca.iter().chain(self.identity.iter().flat_map(|(cert, key)| [cert, key])).map(PathBuf::as_path)
    }

    fn stamps(&self) -> Vec<Option<Stamp>> {
        self.paths().map(stamp).collect()
    }
}

#[derive(Debug)]
pub(super) struct Certificates {
    files: CertificateFiles,
    /// False if a file is a pipe, which has its content only once.
    is_renewable: bool,
    loaded: Mutex<Loaded>,
}

#[derive(Debug)]
struct Loaded {
    stamps: Vec<Option<Stamp>>,
    tls: ClientTls,
    warnings: Warnings,
}

impl Certificates {
    pub(super) fn load(files: CertificateFiles) -> Result<Certificates, ClientError> {
        let loaded = Loaded { stamps: files.stamps(), tls: files.load()?, warnings: Warnings::default() };
        let is_renewable = files.paths().all(Path::is_file);
        Ok(Certificates { files, is_renewable, loaded: Mutex::new(loaded) })
    }

    /// Returns the settings for a new connection. Keeps the previous ones while the files are invalid, because a renewal
    /// can replace them one at a time.
    pub(super) fn current(&self) -> ClientTls {
        let (stamps, loaded) = (self.files.stamps(), &mut *self.loaded.lock());
        if self.is_renewable && stamps != loaded.stamps {
            match self.files.load() {
                Ok(tls) => *loaded = Loaded { stamps, tls, warnings: Warnings::default() },
                Err(error) if loaded.warnings.is_due(&error) => {
                    tracing::warn!(%error, "failed to read the changed certificates, keeping the previous ones");
                }
                Err(_) => {}
            }
        }
        loaded.tls.clone()
    }
}

//! Certificate revocation lists, and connections that end when one of their certificates is revoked.
//!
//! As in etcd, only serial numbers count: the operator vouches for the file, so its issuer, signature and dates are not
//! checked. While the file is missing or invalid, new handshakes fail, and open connections follow the last valid list.

use std::{
    collections::HashSet,
    io::{self, IoSlice},
    path::{Path, PathBuf},
    pin::Pin,
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering},
    },
    task::{Context, Poll},
    thread,
};

use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio_rustls::rustls::{CertificateError, pki_types::CertificateDer};
use x509_parser::{
    num_bigint::BigUint,
    prelude::{CertificateRevocationList, FromDer as _, X509Certificate},
};

use super::{
    CHECK_INTERVAL, Stamp, TlsError, certificate,
    defect::{Defect, Reason},
    pem, setup, stamp,
};
use crate::base::sync::{Mutex, RwLock};

/// The serial numbers in a file of revocation lists. Follows changes of the file.
#[derive(Debug)]
pub(crate) struct RevocationList {
    path: PathBuf,
    /// Version of the file that was last read. Locked during a reload.
    stamp: Mutex<Option<Stamp>>,
    content: RwLock<Content>,
    /// Number of reloads. Connections look at the serial numbers only after it has changed.
    generation: AtomicU64,
}

#[derive(Debug)]
struct Content {
    serials: HashSet<BigUint>,
    /// Error of the last reload.
    error: Option<String>,
}

impl RevocationList {
    /// Reads the file, and starts a thread that reloads it until the list is dropped.
    pub(crate) fn open(path: &Path) -> Result<Arc<RevocationList>, TlsError> {
        let stamp = Mutex::new(stamp(path));
        let content = RwLock::new(Content { serials: read(path)?, error: None });
        let list = Arc::new(RevocationList { path: path.to_owned(), stamp, content, generation: AtomicU64::new(1) });
        let weak = Arc::downgrade(&list);
        let follow = move || {
            while weak.upgrade().map(|list| list.reload_if_changed()).is_some() {
                thread::sleep(CHECK_INTERVAL);
            }
        };
        thread::Builder::new().name("revgate-crl".into()).spawn(follow).map_err(setup)?;
        Ok(list)
    }

    /// Reloads the file if it has changed. Blocks.
    pub(crate) fn reload_if_changed(&self) {
        let mut known = self.stamp.lock();
        let found = stamp(&self.path);
        if *known == found {
            return;
        }
        match read(&self.path) {
            Ok(serials) => {
                tracing::info!(file = %self.path.display(), revoked = serials.len(), "reloaded the revocation list");
                *self.content.write() = Content { serials, error: None };
                self.generation.fetch_add(1, Ordering::Release);
                *known = found;
            }
            Err(error) => {
                // A read can fail for a passing reason, such as a lack of descriptors, so the next check repeats it.
                *known = found.filter(|_| !matches!(error, TlsError::Read { .. }));
                let error = error.to_string();
                if self.content.write().error.replace(error.clone()).as_ref() != Some(&error) {
                    tracing::error!(error, "failed to reload the revocation list, refusing all new connections");
                }
            }
        }
    }

    /// Checks the certificates of a handshake.
    pub(super) fn check<'a>(
        &self,
        mut certificates: impl Iterator<Item = &'a X509Certificate<'a>>,
    ) -> Result<(), CertificateError> {
        let content = self.content.read();
        if let Some(error) = &content.error {
            return Err(Defect::error(Reason::Revoked, format!("cannot be checked for revocation: {error}")));
        }
        if certificates.any(|certificate| content.serials.contains(&certificate.serial)) {
            return Err(CertificateError::Revoked);
        }
        Ok(())
    }
}

fn read(path: &Path) -> Result<HashSet<BigUint>, TlsError> {
    let mut serials = HashSet::new();
    for der in pem::revocation_lists(path)? {
        let mut rest = &der[..];
        loop {
            let (after, list) = CertificateRevocationList::from_der(rest)
                .map_err(|error| pem::content(path, format!("invalid revocation list: {error}")))?;
            serials.extend(list.iter_revoked_certificates().map(|entry| entry.user_certificate.clone()));
            rest = after;
            if rest.trim_ascii().is_empty() {
                break;
            }
        }
    }
    Ok(serials)
}

/// A stream that fails every read and write once a certificate of the other side is revoked.
#[derive(Debug)]
pub(crate) struct Revocable<S> {
    stream: S,
    list: Option<Arc<RevocationList>>,
    serials: Vec<BigUint>,
    /// Generation of the list that contained none of the serial numbers.
    cleared: u64,
    is_revoked: bool,
}

impl<S> Revocable<S> {
    /// Wraps a stream. `certificates` returns those of the other side.
    pub(crate) fn new(
        stream: S,
        list: Option<Arc<RevocationList>>,
        certificates: impl FnOnce(&S) -> Option<&[CertificateDer<'static>]>,
    ) -> Revocable<S> {
        let presented = certificates(&stream).filter(|_| list.is_some()).unwrap_or_default();
        let serials =
            presented.iter().flat_map(|der| certificate::parse(der)).map(|parsed| parsed.serial.clone()).collect();
        Revocable { stream, list, serials, cleared: 0, is_revoked: false }
    }

    pub(crate) fn get_ref(&self) -> &S {
        &self.stream
    }
}

impl<S: Unpin> Revocable<S> {
    fn checked(&mut self) -> io::Result<Pin<&mut S>> {
        if let Some(list) = &self.list {
            let generation = list.generation.load(Ordering::Acquire);
            if generation != self.cleared && !self.is_revoked {
                let content = list.content.read();
                if let Some(serial) = self.serials.iter().find(|serial| content.serials.contains(serial)) {
                    tracing::warn!(serial = format!("{serial:X}"), "closed a connection whose certificate was revoked");
                    self.is_revoked = true;
                }
                self.cleared = generation;
            }
        }
        if self.is_revoked {
            return Err(io::Error::new(io::ErrorKind::PermissionDenied, "the certificate was revoked"));
        }
        Ok(Pin::new(&mut self.stream))
    }
}

impl<S: AsyncRead + Unpin> AsyncRead for Revocable<S> {
    fn poll_read(self: Pin<&mut Self>, context: &mut Context<'_>, buffer: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        self.get_mut().checked()?.poll_read(context, buffer)
    }
}

impl<S: AsyncWrite + Unpin> AsyncWrite for Revocable<S> {
    fn poll_write(self: Pin<&mut Self>, context: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        self.get_mut().checked()?.poll_write(context, bytes)
    }

    fn poll_write_vectored(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
        slices: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        self.get_mut().checked()?.poll_write_vectored(context, slices)
    }

    fn is_write_vectored(&self) -> bool {
        self.stream.is_write_vectored()
    }

    fn poll_flush(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.get_mut().checked()?.poll_flush(context)
    }

    fn poll_shutdown(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.get_mut().checked()?.poll_shutdown(context)
    }
}

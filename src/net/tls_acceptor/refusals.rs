//! Counts failed handshakes, and logs them at a limited rate.

use std::{
    io,
    net::{IpAddr, SocketAddr},
    time::Duration,
};

use prometheus::IntCounterVec;
use tokio_rustls::rustls::{CertificateError, Error};

use crate::{
    base::{config::TlsFiles, metrics::Metrics},
    net::tls::{
        Port,
        defect::{Defect, LABELS, Reason},
        failure,
    },
    store::limits::LogLimit,
};

/// Period in which each host is logged once for each reason, so that a client that retries does not hide others.
const WINDOW: Duration = Duration::from_secs(10);

impl Reason {
    fn of(error: &io::Error) -> Reason {
        match failure::cause(error) {
            Some(Error::NoCertificatesPresented) => Reason::NoCertificate,
            Some(Error::InvalidCertificate(problem)) => match problem {
                CertificateError::UnknownIssuer => Reason::UnknownAuthority,
                CertificateError::ExpiredContext { .. } | CertificateError::NotValidYetContext { .. } => {
                    Reason::Expired
                }
                CertificateError::Revoked => Reason::Revoked,
                problem => Defect::of(problem).map_or(Reason::InvalidCertificate, |defect| defect.reason),
            },
            Some(Error::AlertReceived(_)) => Reason::RefusedByClient,
            None if error.kind() == io::ErrorKind::TimedOut => Reason::Timeout,
            _ => Reason::Protocol,
        }
    }
}

/// Record of the failed handshakes on one kind of port.
#[derive(Debug)]
pub(super) struct Refusals {
    port: Port,
    counters: IntCounterVec,
    log: LogLimit<(IpAddr, Reason)>,
}

impl Refusals {
    pub(super) fn new(port: Port, metrics: &Metrics) -> Refusals {
        let counters = metrics.tls_handshake_failures.clone();
        // A rate misses the first failure unless the series exists before it.
        LABELS.iter().for_each(|label| counters.with_label_values(&[port.name(), label]).inc_by(0));
        Refusals { port, counters, log: LogLimit::new(WINDOW) }
    }

    pub(super) fn record(&self, address: SocketAddr, error: &io::Error, files: &TlsFiles) {
        let (port, reason) = (self.port.name(), Reason::of(error));
        self.counters.with_label_values(&[port, LABELS[reason as usize]]).inc();
        let Some(omitted) = self.log.admit((address.ip(), reason)) else { return };
        let cause = failure::of_server(error, &files.cert, files.trusted_ca.as_deref());
        // The error of a defect only repeats the cause.
        let is_defect =
            matches!(failure::cause(error), Some(Error::InvalidCertificate(problem)) if Defect::of(problem).is_some());
        let error = (!is_defect).then_some(tracing::field::display(error));
        tracing::warn!(port, %address, cause, error, omitted, "TLS handshake failed");
    }
}

//! Counts failed handshakes, and logs them at a limited rate.

use std::{
    collections::HashSet,
    io,
    net::{IpAddr, SocketAddr},
    time::Duration,
};

use parking_lot::Mutex;
use prometheus::IntCounterVec;
use tokio::time::Instant;
use tokio_rustls::rustls::{CertificateError, Error};

use super::{
    Port,
    defect::{Defect, LABELS, Reason},
};
use crate::{api::net::tls_failure, config::TlsFiles, metrics::Metrics};

/// Period in which each host is logged once for each reason, so that a client that retries does not hide others.
const WINDOW: Duration = Duration::from_secs(10);
/// Maximum number of lines in one period.
const LINES_MAX: usize = 20;

impl Reason {
    fn of(error: &io::Error) -> Reason {
        match tls_failure::cause(error) {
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
    counters: Option<IntCounterVec>,
    window: Mutex<Window>,
}

#[derive(Debug)]
struct Window {
    begun: Instant,
    logged: HashSet<(IpAddr, Reason)>,
    /// Failures since the last line.
    omitted: u64,
}

impl Window {
    /// Returns the number of failures since the last line, if this failure gets a line.
    fn admit(&mut self, host: IpAddr, reason: Reason, now: Instant) -> Option<u64> {
        if now.duration_since(self.begun) >= WINDOW {
            self.begun = now;
            self.logged.clear();
        }
        if self.logged.len() < LINES_MAX && self.logged.insert((host, reason)) {
            return Some(std::mem::take(&mut self.omitted));
        }
        self.omitted += 1;
        None
    }
}

impl Refusals {
    pub(super) fn new(port: Port, metrics: Option<&Metrics>) -> Refusals {
        let counters = metrics.map(|metrics| metrics.tls_handshake_failures.clone());
        if let Some(counters) = &counters {
            // A rate misses the first failure unless the series exists before it.
            LABELS.iter().for_each(|label| counters.with_label_values(&[port.name(), label]).inc_by(0));
        }
        let window = Mutex::new(Window { begun: Instant::now(), logged: HashSet::new(), omitted: 0 });
        Refusals { port, counters, window }
    }

    pub(super) fn record(&self, address: SocketAddr, error: &io::Error, files: &TlsFiles) {
        let (port, reason) = (self.port.name(), Reason::of(error));
        if let Some(counters) = &self.counters {
            counters.with_label_values(&[port, LABELS[reason as usize]]).inc();
        }
        let Some(omitted) = self.window.lock().admit(address.ip(), reason, Instant::now()) else { return };
        let cause = tls_failure::of_server(error, &files.cert, files.trusted_ca.as_deref());
        // The error of a defect only repeats the cause.
        let is_defect = matches!(tls_failure::cause(error), Some(Error::InvalidCertificate(problem)) if Defect::of(problem).is_some());
        let error = (!is_defect).then_some(tracing::field::display(error));
        tracing::warn!(port, %address, cause, error, omitted, "TLS handshake failed");
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn logs_each_host_and_reason_once_in_a_window_up_to_a_limit() {
        let now = Instant::now();
        let mut window = Window { begun: now, logged: HashSet::new(), omitted: 0 };
        let host = |number| IpAddr::from([192, 0, 2, number]);
        assert_eq!(window.admit(host(0), Reason::Expired, now), Some(0));
        assert_eq!(window.admit(host(0), Reason::Expired, now), None);
        assert_eq!(window.admit(host(0), Reason::Revoked, now), Some(1));
        let logged = (1..=100).filter_map(|number| window.admit(host(number), Reason::Expired, now)).count();
        assert_eq!(logged, LINES_MAX - 2);
        assert_eq!(window.admit(host(0), Reason::Expired, now + WINDOW), Some(100 - logged as u64));
    }
}

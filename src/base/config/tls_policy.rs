//! Rules for TLS connections, in addition to the certificate files.

use std::path::PathBuf;

/// Rules for one kind of connection. The default adds none.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct TlsPolicy {
    /// File with revocation lists.
    pub(crate) crl: Option<PathBuf>,
    /// Common names that a certificate may have. An empty list allows all.
    pub(crate) allowed_names: Vec<String>,
    /// A certificate must be valid for one of these hosts. An empty list allows all.
    pub(crate) allowed_hosts: Vec<String>,
    /// IANA numbers of the allowed cipher suites of TLS 1.2. `None` allows all.
    pub(crate) tls12_suites: Option<Vec<u16>>,
    /// True if TLS 1.2 is the highest version.
    pub(crate) excludes_tls13: bool,
    /// Certificate and key for outgoing connections, in place of those of the listeners.
    pub(crate) dial_identity: Option<(PathBuf, PathBuf)>,
    /// Validity in years, if the member creates its own certificate.
    pub(crate) self_signed_years: Option<u16>,
    /// True if the common name of a certificate does not log a user in.
    pub(crate) ignores_common_name: bool,
    /// True if a certificate must name the address that the connection comes from.
    pub(crate) checks_source_address: bool,
}

//! Explanations of failed TLS handshakes. Each names the file that is wrong or missing, on this side or the other.

use std::{error::Error, io, path::Path};

use tokio_rustls::rustls::{self, AlertDescription as Alert, CertificateError};

use super::defect::Defect;

/// Returns the error of the TLS library among the causes of an error.
pub(crate) fn cause<'a>(mut error: &'a (dyn Error + 'static)) -> Option<&'a rustls::Error> {
    loop {
        if let Some(found) = error.downcast_ref() {
            return Some(found);
        }
        // `io::Error::source` skips the wrapped error.
        error = match error.downcast_ref::<io::Error>() {
            Some(wrapper) => wrapper.get_ref()?,
            None => error.source()?,
        };
    }
}

/// Returns true if the alert means that the other side did not accept a certificate.
fn is_about_certificate(alert: Alert) -> bool {
    matches!(
        alert,
        Alert::BadCertificate
            | Alert::UnknownCA
            | Alert::DecryptError
            | Alert::CertificateExpired
            | Alert::CertificateRevoked
            | Alert::CertificateUnknown
            | Alert::UnsupportedCertificate
    )
}

/// Explains an error of a client that trusts the file `ca`, or else the system's CAs, and presents the file `cert`.
/// Returns `None` if TLS is not the cause.
pub(super) fn of_client(error: &(dyn Error + 'static), ca: Option<&Path>, cert: Option<&Path>) -> Option<String> {
    let error = cause(error)?;
    let explanation = match (error, cert) {
        (rustls::Error::InvalidCertificate(CertificateError::UnknownIssuer), _) => match ca {
            Some(ca) => {
                format!("no CA in {} signed the server's certificate: use the file of its CA", ca.display())
            }
            None => {
                "no CA of this system signed the server's certificate: name its CA with --cacert, or on a member with \
 --peer-trusted-ca-file"
                    .to_owned()
            }
        },
        (
            rustls::Error::InvalidCertificate(
                CertificateError::NotValidForName | CertificateError::NotValidForNameContext { .. },
            ),
            _,
        ) => "the server's certificate is for another host name: connect to one of its names, or add this one to its \
              subjectAltName"
            .to_owned(),
        (rustls::Error::InvalidCertificate(problem), _) if Defect::of(problem).is_some() => {
            return Some(format!("the server's certificate {}", defect(problem)));
        }
        (rustls::Error::InvalidCertificate(problem), _) => format!("the server's certificate {}", defect(problem)),
        (rustls::Error::AlertReceived(Alert::CertificateRequired | Alert::BadCertificate), None) => {
            "the server requires a client certificate: set --cert and --key".to_owned()
        }
        (rustls::Error::AlertReceived(alert), Some(cert))
            if is_about_certificate(*alert) || *alert == Alert::CertificateRequired =>
        {
            format!(
                "the server refused the client certificate {}: it must be valid now, allow client authentication, and \
                 be signed by a CA that the server trusts",
                cert.display()
            )
        }
        (rustls::Error::InvalidMessage(_), _) => "the server does not use TLS on this port: use http://".to_owned(),
        _ => return Some(error.to_string()),
    };
    Some(format!("{explanation} ({error})"))
}

/// Explains an error of a server that presents the file `cert`, and trusts the file `ca`. Returns `None` if
/// there is nothing to add to the error.
pub(crate) fn of_server(error: &io::Error, cert: &Path, ca: Option<&Path>) -> Option<String> {
    Some(match (cause(error)?, ca.map(Path::display)) {
        (rustls::Error::NoCertificatesPresented, Some(ca)) => {
            format!("the client sent no certificate, but needs one from a CA in {ca}")
        }
        (rustls::Error::InvalidCertificate(CertificateError::UnknownIssuer), Some(ca)) => {
            format!("no CA in {ca} signed the client's certificate")
        }
        (rustls::Error::InvalidCertificate(problem), _) => format!("the client's certificate {}", defect(problem)),
        (rustls::Error::AlertReceived(alert), _) if is_about_certificate(*alert) => format!(
            "the client refused the certificate {}: it must be valid now, name the host, and be signed by a CA that \
             the client trusts",
            cert.display()
        ),
        (rustls::Error::PeerIncompatible(_), _) => {
            "the client supports none of the TLS versions, cipher suites or signature algorithms of this port"
                .to_owned()
        }
        _ => return None,
    })
}

fn defect(problem: &CertificateError) -> String {
    let text = match problem {
        CertificateError::Expired | CertificateError::ExpiredContext { .. } => "has expired: renew it",
        CertificateError::NotValidYet | CertificateError::NotValidYetContext { .. } => {
            "is not valid yet: check the clocks"
        }
        CertificateError::InvalidPurpose | CertificateError::InvalidPurposeContext { .. } => {
            "is for another purpose: check its extendedKeyUsage, and that of its CAs"
        }
        CertificateError::Revoked => "is revoked, or one of its CAs is",
        CertificateError::BadSignature => "does not belong to the key that signed the handshake",
        problem => return Defect::of(problem).map_or_else(|| "is invalid".to_owned(), ToString::to_string),
    };
    text.to_owned()
}

//! Credentials of clients.

use super::ClientKey;

/// Credentials of the client that sent a request.
#[derive(Clone, Default, PartialEq, Eq)]
pub(crate) struct Caller {
    /// Token from the request, without the authentication scheme.
    pub(crate) token: Option<String>,
    /// Common name in the client's certificate; `None` without a verified certificate.
    pub(crate) certificate_name: Option<String>,
    /// True if the request came through an address that only operators can reach. Operators may read reports on the
    /// member without a login.
    pub(crate) is_operator: bool,
    /// Identity of the client in the fair queues for heavy work.
    pub(crate) client_key: ClientKey,
}

impl Caller {
    /// Returns the user root, for requests that another check has authorized.
    pub(crate) fn root() -> Caller {
        Caller { certificate_name: Some(crate::store::auth::ROOT.into()), ..Caller::default() }
    }

    /// Returns the credentials of an operator who is not logged in.
    pub(crate) fn operator() -> Caller {
        Caller { is_operator: true, ..Caller::default() }
    }

    /// Returns the credentials of a client with a token and a certificate.
    pub(crate) fn new(token: Option<String>, certificate_name: Option<String>) -> Caller {
        Caller { token, certificate_name, ..Caller::default() }
    }
}

impl std::fmt::Debug for Caller {
    /// Hides the token, because it is as sensitive as a password.
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Caller")
            .field("token", &self.token.as_ref().map(|_| "…"))
            .field("certificate_name", &self.certificate_name)
            .field("is_operator", &self.is_operator)
            .finish()
    }
}

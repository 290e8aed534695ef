//! `Debug` for messages that contain passwords, hashes or tokens. The output omits these fields.

use std::fmt::{Debug, Formatter, Result};

use super::{authpb, etcdserverpb as pb, peerpb, revgatepb};

/// Implements `Debug` for a message, with only these fields.
macro_rules! debug_without_secrets {
    ($($module:ident::$message:ident: $($field:ident),*;)*) => {
        $(impl Debug for $module::$message {
            fn fmt(&self, f: &mut Formatter<'_>) -> Result {
                let mut shown = f.debug_struct(stringify!($message));
                $(shown.field(stringify!($field), &self.$field);)*
                shown.finish_non_exhaustive()
            }
        })*
    };
}

debug_without_secrets! {
    authpb::User: name, roles;
    pb::AuthenticateRequest: name;
    pb::AuthenticateResponse: header;
    pb::AuthUserAddRequest: name, options;
    pb::AuthUserChangePasswordRequest: name;
    peerpb::RenewalRequest: ids, certificate_name;
    revgatepb::InternalAuthenticateRequest: name;
}

#[cfg(test)]
mod tests {
    use super::*;

    /// CVE-2021-28235: debug output of a request must not contain its password.
    #[test]
    fn debug_output_contains_no_secrets() {
        const SECRET: &str = "sesame";
        let secret = || SECRET.to_owned();
        let name = || "ann".to_owned();
        let asked = pb::AuthenticateRequest { name: name(), password: secret() };
        let given = pb::AuthenticateResponse { header: None, token: secret() };
        let added = pb::AuthUserAddRequest {
            name: name(),
            password: secret(),
            hashed_password: secret(),
            ..Default::default()
        };
        let changed = pb::AuthUserChangePasswordRequest { name: name(), password: secret(), hashed_password: secret() };
        let proposed =
            revgatepb::InternalAuthenticateRequest { name: name(), password: secret(), simple_token: secret() };
        let stored = authpb::User { password: SECRET.into(), ..Default::default() };
        let command = revgatepb::Command {
            request: Some(revgatepb::command::Request::AuthUserAdd(added.clone())),
            ..Default::default()
        };
        let shown = format!("{asked:?} {given:?} {added:?} {changed:?} {proposed:?} {stored:?} {command:?}");
        assert!(shown.contains("ann"), "{shown}");
        assert!(!shown.contains(SECRET), "{shown}");
    }
}

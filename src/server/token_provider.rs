//! Creates the provider of authentication tokens. Reads the keys of signed tokens from their files.

use std::{fs, path::Path, sync::Arc};

use super::error::MemberError;
use crate::{
    base::{clock::Clock, config::AuthTokens},
    net::tls::pem::read_pem_key,
    store::auth::{JwtTokens, SimpleTokens, Tokens},
};

pub(super) fn token_provider(config: &AuthTokens, clock: Arc<dyn Clock>) -> Result<Tokens, MemberError> {
    let jwt = match config {
        AuthTokens::Simple { ttl } => return Ok(Tokens::Simple(SimpleTokens::new(clock, *ttl))),
        AuthTokens::Jwt(jwt) => jwt,
    };
    // An HMAC secret is not text: as in etcd, each of its bytes counts, including a final newline.
    let is_secret = jwt.sign_method.starts_with("HS");
    let read = |path: &Path| {
        let key = if is_secret {
            fs::read(path).map_err(|error| format!("{}: {error}", path.display()))
        } else {
            read_pem_key(path).map_err(|error| error.to_string())
        };
        key.map_err(MemberError::AuthTokens)
    };
    let public_key = jwt.public_key.as_deref().map(read).transpose()?;
    let private_key = jwt.private_key.as_deref().map(read).transpose()?;
    JwtTokens::new(clock, &jwt.sign_method, public_key.as_deref(), private_key.as_deref(), jwt.ttl)
        .map(|tokens| Tokens::Jwt(Box::new(tokens)))
        .map_err(MemberError::AuthTokens)
}

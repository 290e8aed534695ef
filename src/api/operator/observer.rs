//! Credentials for the endpoints that only observe the member.

use axum::{
    Extension,
    extract::{FromRequestParts, rejection::ExtensionRejection},
    http::request::Parts,
};

use crate::{
    api::{connection::exchange::Exchange, net::listener::Serves, pipeline::call::identify, request::FrontEnd},
    service::Caller,
};

/// The client of a report. Listeners for metrics require a user only for names of keys and users.
pub(super) struct Observer(pub(super) Caller);

impl<S: Send + Sync> FromRequestParts<S> for Observer {
    type Rejection = ExtensionRejection;

    async fn from_request_parts(parts: &mut Parts, state: &S) -> Result<Observer, ExtensionRejection> {
        let Extension(Exchange { connection, .. }) = Extension::from_request_parts(parts, state).await?;
        let caller = identify(&connection, FrontEnd::Json, &parts.headers).await;
        Ok(Observer(Caller { is_operator: matches!(connection.serves(), Serves::Metrics), ..caller }))
    }
}

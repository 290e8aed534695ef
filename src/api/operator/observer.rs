//! Credentials for the endpoints that only observe the member.

use std::sync::Arc;

use axum::{
    Extension,
    extract::{FromRequestParts, rejection::ExtensionRejection},
    http::request::Parts,
};

use crate::{
    api::{
        connection::{connections::Connection, exchange::Exchange},
        listen::listener::Serves,
        pipeline::call::identify,
        request::FrontEnd,
    },
    base::error::ApiError,
    service::{Caller, ClusterView, PipelineReport},
};

/// The client of a report. Listeners for metrics require credentials only for names of keys and users.
pub(super) struct Observer {
    caller: Caller,
    connection: Arc<Connection>,
}

impl Observer {
    /// Returns the credentials, unless the listener gives this client no reports.
    pub(super) fn caller(&self) -> Result<&Caller, ApiError> {
        if !self.caller.is_operator {
            self.connection.check_served()?;
        }
        Ok(&self.caller)
    }

    /// Returns true if the client must see no names although authentication is disabled. While it is enabled, the
    /// services decide.
    pub(super) fn lacks_names(&self) -> bool {
        self.caller.is_operator && self.connection.api().services.status.hides_names_from(self.connection.visitor())
    }

    /// Returns the metrics of prefixes that this client may see.
    pub(super) fn usage_metrics(&self) -> Result<Vec<u8>, prometheus::Error> {
        if !self.caller.is_operator && !self.connection.is_served() {
            return Ok(Vec::new());
        }
        self.connection.api().services.features.usage.metrics(&self.caller, self.lacks_names())
    }

    /// Returns the reports on this member and on its cluster, with the names that this client may see.
    pub(super) async fn cluster(&self) -> Result<(PipelineReport, ClusterView), ApiError> {
        let (report, mut view) = self.connection.api().services.status.cluster(self.caller()?).await?;
        if self.lacks_names() {
            view.members.iter_mut().for_each(|member| member.hide_names());
        }
        Ok((report, view))
    }
}

impl<S: Send + Sync> FromRequestParts<S> for Observer {
    type Rejection = ExtensionRejection;

    async fn from_request_parts(parts: &mut Parts, state: &S) -> Result<Observer, ExtensionRejection> {
        let Extension(Exchange { connection, .. }) = Extension::from_request_parts(parts, state).await?;
        let caller = identify(&connection, FrontEnd::Json, &parts.headers).await;
        let caller = Caller { is_operator: matches!(connection.serves(), Serves::Metrics), ..caller };
        Ok(Observer { caller, connection })
    }
}

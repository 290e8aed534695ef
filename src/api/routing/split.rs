//! Listeners that serve only gRPC, or everything else, as `--listen-client-http-urls` requests.

use axum::{Router, extract::Request};
use futures_util::future::{Either, ready};
use hyper::StatusCode;
use tower::{ServiceExt as _, service_fn};

use super::table::Routes;
use crate::api::{codec::reply, grpc};

/// The requests that a listener for clients serves.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum ClientRequests {
    All,
    GrpcOnly,
    HttpOnly,
}

impl ClientRequests {
    /// Returns routes that refuse all other requests, and name the flag of the right listener.
    pub(crate) fn restrict(self, routes: Routes) -> Routes {
        if self == ClientRequests::All {
            return routes;
        }
        let Routes { plain, router: all } = routes;
        let router = Router::new().fallback_service(service_fn(move |request: Request| {
            let refusal = match (self, grpc::is_grpc(&request)) {
                (ClientRequests::GrpcOnly, false) => {
                    let text = "this port serves only gRPC: use an address of --listen-client-http-urls\n";
                    reply::text(StatusCode::NOT_FOUND, text)
                }
                (ClientRequests::HttpOnly, true) => grpc::wrong_port(),
                _ => return Either::Left(all.clone().oneshot(request)),
            };
            Either::Right(ready(Ok(refusal)))
        }));
        Routes { plain: plain.filter(|_| self != ClientRequests::GrpcOnly), router }
    }
}

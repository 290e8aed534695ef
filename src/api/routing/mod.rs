//! The way of a request to its front end: the accept loop, the middleware, and the table of routes.

pub(crate) mod accept;
mod javascript;
pub(crate) mod middleware;
pub(crate) mod split;
pub(crate) mod start;
pub(crate) mod table;

#![allow(clippy::unwrap_used, reason = "tests")]

mod auth;
mod commands;
mod extensions;
mod follow;
mod limits;
mod refusals;
mod script;
mod txns;

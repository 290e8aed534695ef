//! Reads requests: their path, credentials, options and body. Also applies the rules for browsers.

pub(crate) mod access;
pub(crate) mod credentials;
pub(crate) mod digests;
pub(crate) mod headers;
pub(crate) mod limits;
pub(crate) mod login;
pub(crate) mod options;
pub(crate) mod path;
pub(crate) mod spelling;
pub(crate) mod writes;

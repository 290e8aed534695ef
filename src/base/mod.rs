//! What all layers use: messages, settings, errors, time, memory, metrics and parsers.

pub(crate) mod background;
pub(crate) mod clock;
pub(crate) mod compression;
pub(crate) mod config;
pub(crate) mod error;
pub(crate) mod input;
pub(crate) mod kubernetes;
pub(crate) mod memory;
pub(crate) mod metrics;
pub(crate) mod proto;
pub(crate) mod sha256;
pub(crate) mod shell;
pub(crate) mod sort;
pub(crate) mod sync;
pub(crate) mod task;
pub(crate) mod version;

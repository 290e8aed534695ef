//! Signals and processes of the commands that run programs.

pub(super) mod child;
pub(super) mod runner;
pub(super) mod signals;
pub(super) mod table;

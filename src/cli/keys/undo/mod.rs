//! Commands that compare a folder with another state, save it, or write that state: `diff`, `export`, `revert` and
//! `import`.
//!
//! `comparison` finds the keys that differ, `plan` turns them into steps, and `apply` writes the steps. `restore` runs
//! these stages for `revert` and `import`. They need only etcd's API, but write through `/kv` where they can.

mod apply;
mod comparison;
pub(super) mod diff;
pub(super) mod export;
mod formats;
pub(super) mod import;
mod lease_order;
mod past;
mod plan;
mod rescue;
mod restore;
pub(super) mod revert;
mod spool;
mod step;

//! Commands that compare a folder with another state, save it, or write that state: `diff`, `export`, `revert`,
//! `import`, `cp` and `mv`.
//!
//! `comparison` finds the keys that differ, and `plan` turns them into steps. `commit` writes the steps in one revision,
//! in one of the `forms`. With `--steps`, `batches` writes them in several. `dialog` runs these stages. They need only
//! etcd's API, but write through `/kv` where they can.

mod batches;
mod commit;
mod comparison;
pub(super) mod copy;
mod dialog;
pub(super) mod diff;
pub(super) mod export;
mod formats;
mod forms;
pub(super) mod import;
mod lease_order;
mod pair;
mod past;
mod plan;
mod report;
mod rescue;
mod restore;
pub(super) mod revert;
mod spool;
mod step;

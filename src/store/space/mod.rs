//! The account of a member's disk space. `docs/internals/space.md` states its invariants.
//!
//! The log and the data file each have a ledger, because they may be on different volumes. `wal` and `mvcc` report
//! what they have allocated, and what the file system has refused. A member claims the space of each entry before it
//! takes it. The ledgers turn these facts into a level, and one table decides. Everything else that depends on a
//! full disk reads [`Fullness`].
//!
//! This module does no I/O.

mod account;
mod data_ledger;
mod demand;
mod fullness;
mod log_ledger;
mod rule;
#[cfg(test)]
mod tests;

pub(crate) use self::{
    account::{Claim, Lack, SpaceAccount},
    data_ledger::FileSpace,
    demand::{Demand, Effect},
    fullness::Fullness,
    rule::{Role, Work},
};

//! Client connections, and the state that they share.

pub(crate) mod connections;
pub(crate) mod exchange;
pub(crate) mod limits;
pub(crate) mod shedding;
pub(crate) mod state;
mod uploads;

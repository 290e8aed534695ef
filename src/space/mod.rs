//! The rules for the disk space of a member.

mod rule;

pub(crate) use self::rule::{Decision, Level, Role, Work, decide};

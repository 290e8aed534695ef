#![allow(clippy::unwrap_used, reason = "tests")]

mod admission;
mod compression;
mod crash;
mod fixture;
mod log_suite;
mod member;
mod stage_times;
mod units;

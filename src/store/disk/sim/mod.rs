//! A simulated disk for tests, which wraps the real one. It can record every change, make any call fail, pause calls,
//! and simulate a killed process. From a recording it can compute the states that a power cut could leave.
//!
//! Calls use real files, because the tree maps its file into memory. They are executed one at a time, so that they are
//! recorded in the order in which they happened.
//!
//! Modules: `fault` (calls that fail), `recording` (changes made), `model` (which changes are durable), `states`
//! (possible states after a power cut), `expected_steps` (steps that the engine has confirmed), `inject` (a fault at
//! every call), `volume` (limited space), `workload` (the tests that all engines share). None of these modules knows
//! file formats: the tests of each engine check the content of the states.
#![allow(clippy::unwrap_used, reason = "tests")]

mod expected_steps;
mod fault;
mod inject;
mod model;
mod recording;
mod sim_disk;
mod states;
mod tests;
mod volume;
mod workload;

pub(crate) use self::{
    expected_steps::ExpectedSteps,
    fault::{Call, EIO, ENOSPC, Failure, Fault},
    recording::{FileId, Op},
    sim_disk::SimDisk,
    states::{CrashState, crash_states, explore, scratch},
    volume::Volume,
    workload::Workload,
};

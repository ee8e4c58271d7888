//! The commands that run a process, `start` and `dev`, and the wiring of its node, proxy and telemetry.

pub(crate) mod dev;
pub(crate) mod run;
pub(crate) mod start;

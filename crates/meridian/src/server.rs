//! The commands that run a process, `start` and `dev`, and the wiring of its node, proxy and telemetry.

pub(crate) mod dev;
pub(crate) mod logging;
pub(crate) mod run;
pub(crate) mod serve;
pub(crate) mod start;
pub(crate) mod telemetry;
pub(crate) mod wan;
mod webhook;

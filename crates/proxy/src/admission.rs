//! The checks that a command passes before it is executed.

pub(crate) mod audit;
pub(crate) mod gate;
pub(crate) mod pause;
pub(crate) mod paused;
pub(crate) mod quota;
pub(crate) mod redirect;
pub(crate) mod revocation;

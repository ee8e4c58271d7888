//! The commands that create, inspect and repair a cluster. These modules hold only flags and output; the logic is in
//! `meridian_admin`.

pub(crate) mod check;
pub(crate) mod endpoint;
pub(crate) mod events;
pub(crate) mod init;
pub(crate) mod mute;
pub(crate) mod name;
pub(crate) mod node;
pub(crate) mod profile;
pub(crate) mod recover;
pub(crate) mod scaling;
pub(crate) mod settings;
pub(crate) mod status;
pub(crate) mod target;
pub(crate) mod wait;

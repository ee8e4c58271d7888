//! The gRPC listener of a node: access control, its services, and the clients by which it calls other nodes.

pub(crate) mod access;
pub(crate) mod admin;
mod changes;
pub(crate) mod cluster_id;
pub mod exec;
pub(crate) mod export;
pub(crate) mod guard;
pub(crate) mod peers;
pub(crate) mod pubsub;
pub(crate) mod server;
pub(crate) mod slot_move;
pub(crate) mod spools;
pub(crate) mod window;

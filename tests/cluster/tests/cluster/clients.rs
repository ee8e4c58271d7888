//! Clients as people use them, unchanged: they connect, speak both protocols, pipeline, and come through a failover.

mod aware;
mod library;
mod rest;
mod rust;
mod sentinel;
mod tools;
mod writer;

pub(crate) use library::missing;

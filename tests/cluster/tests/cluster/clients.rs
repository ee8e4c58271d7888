//! Clients as people use them, unchanged: they connect, speak both protocols, pipeline, and come through a failover.

mod aware;
mod library;
mod predis;
mod rest;
mod rust;
mod sentinel;
mod sidekiq;
mod tools;
mod writer;

pub(crate) use library::{is_installed_for_full_tier, missing};

//! What clients speak to that know HTTP and no RESP: the REST protocol of Upstash Redis and Vercel KV.
//!
//! A request is read ([`request`]), its commands are executed by the proxy as those of any other client
//! ([`meridian_proxy::Caller`]), and their replies are written as JSON ([`json`]). The protocol is described in
//! `docs/reference/http-api.md`.

mod answer;
mod encoding;
mod events;
pub mod fuzzing;
mod hangup;
mod health;
mod json;
mod limits;
mod manage;
mod operators;
mod peer;
mod request;
mod server;
mod service;

pub use operators::{MonitoredProcess, serve_operators};
pub use server::Server;

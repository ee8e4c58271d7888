//! The HTTP listener: serves the REST protocol of Upstash Redis and Vercel KV to clients that do not speak RESP.
//!
//! A request is parsed into commands ([`request`]), the proxy executes them like those of any other client
//! ([`meridian_proxy::Caller`]), and their replies are converted to JSON ([`json`]). The protocol is described in
//! `docs/reference/http-api.md`.

mod answer;
mod attempt;
mod console;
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

pub use operators::{MonitoredProcess, serve_monitoring};
pub use server::HttpServer;

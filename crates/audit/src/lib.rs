//! The audit log: who has done what, when and from where, and whether it was allowed.
//!
//! A process has one log. Its records are lines of JSON, numbered from 1, and each has the hash of itself and of the one
//! before it ([`chain`]), so that a record that was changed, removed or added is found (`verify`). One thread writes them
//! ([`writer`]) to a file that is renamed when it is full (`file`); whoever has to wait for a record does so without a
//! thread ([`Audit`]).

mod chain;
mod file;
mod handle;
mod verify;
mod writer;

pub use file::OpenError;
pub use handle::{Audit, Scope, Unwritten};
pub use verify::{ChainError, VerifiedChain, verify};

use serde::Serialize;

/// What somebody wants to do. Values of arguments do not belong here: they may be secrets.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize)]
pub struct Event {
    /// Name of the user; empty if nobody has said who it is.
    pub user: String,
    /// Address and port; empty if they are not known.
    pub from: String,
    /// The protocol: `redis`, `http` or `grpc`.
    pub via: &'static str,
    /// Name of the database; empty if the command is about none.
    #[serde(skip_serializing_if = "String::is_empty")]
    pub database: String,
    /// Name of the command.
    pub command: String,
    /// The users, settings or nodes that it is about.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub names: Vec<String>,
    /// Whether it may do that.
    pub allowed: bool,
    /// How far the command has come.
    #[serde(flatten)]
    pub result: Outcome,
}

impl Event {
    /// The record of a command that is not allowed.
    #[must_use]
    pub fn denied(self) -> Event {
        Event { allowed: false, result: Outcome::Denied, ..self }
    }

    /// The record that follows this one when the command is over, with its error if it has failed.
    #[must_use]
    pub fn ended(self, error: Option<String>) -> Event {
        Event { result: error.map_or(Outcome::Ok, Outcome::Failed), ..self }
    }
}

/// How far a command has come.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize)]
#[serde(tag = "result", content = "error", rename_all = "lowercase")]
pub enum Outcome {
    /// It is about to be executed.
    #[default]
    Accepted,
    /// It is not executed for want of rights.
    Denied,
    /// It is over.
    Ok,
    /// It has ended with this error.
    Failed(String),
}

//! The tamper-evident audit log: records each command's user, time and origin, and whether the command was allowed.
//!
//! A process has one log. Its records are JSON lines, numbered from 1. Each has a hash over itself and the previous
//! record's hash ([`chain`]), so that `verify` detects a changed, removed or inserted record. One thread ([`writer`])
//! appends them to a file that is rotated when it is full (`file`). Callers await durability asynchronously, through
//! [`Audit`]. A process with a master key encrypts its records (`encryption`).
//!
//! Its growth is limited by the size of a record (`bounds`), a rate per database (`rate`) and a retention (`retention`).

mod bounds;
mod chain;
mod encryption;
mod file;
mod handle;
mod rate;
mod recent;
mod retention;
mod verify;
mod writer;

pub use encryption::{DecryptError, Decryptor};
pub use file::AuditOpenError;
pub use handle::{Audit, AuditLimits, Scope, Unwritten};
pub use recent::RecordFilter;
pub use verify::{ChainError, VerifiedChain, verify, verify_each};

use serde::Serialize;

/// A command that a client has requested. Values of arguments must not appear here, because they may be secrets.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize)]
pub struct Event {
    /// The name of the user; empty if the client has not identified itself.
    pub user: String,
    /// The client's address and port; empty if unknown.
    pub from: String,
    /// The protocol: `redis`, `http` or `grpc`; or `signal`.
    pub via: &'static str,
    /// The name of the database; empty if the command concerns none.
    #[serde(skip_serializing_if = "String::is_empty")]
    pub database: String,
    /// The name of the command.
    pub command: String,
    /// The users, settings or nodes that the command concerns.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub names: Vec<String>,
    /// Whether the user is authorized to run the command.
    pub allowed: bool,
    /// The state of the command at the time of this record.
    #[serde(flatten)]
    pub result: AuditOutcome,
    /// The command has failed, but may have been applied, wholly or in part.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub uncertain: bool,
}

impl Event {
    /// Turns this event into the record of a denied command.
    #[must_use]
    pub fn denied(self) -> Event {
        Event { allowed: false, result: AuditOutcome::Denied, ..self }
    }

    /// Turns this event into the record of the command's completion, with its error if it failed.
    #[must_use]
    pub fn ended(self, error: Option<String>) -> Event {
        Event { result: error.map_or(AuditOutcome::Ok, AuditOutcome::Failed), ..self }
    }
}

/// The state of a command at the time of a record.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize)]
#[serde(tag = "result", content = "error", rename_all = "lowercase")]
pub enum AuditOutcome {
    /// The command is about to be executed.
    #[default]
    Accepted,
    /// The command was rejected for lack of permission.
    Denied,
    /// The command succeeded.
    Ok,
    /// The command failed with this error.
    Failed(String),
}

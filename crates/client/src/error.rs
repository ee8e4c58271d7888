//! The errors of URLs, TLS settings and servers.

use std::fmt;

/// Why a server cannot be used.
#[derive(Debug, thiserror::Error)]
pub enum ServerError {
    /// A URL or a TLS setting cannot be used. No command was sent.
    #[error("{0}")]
    Invalid(String),
    /// The server is unreachable, or refuses a command.
    #[error("{address}: {reason}")]
    Failed { address: String, reason: String },
}

impl ServerError {
    pub(crate) fn invalid(reason: impl fmt::Display) -> ServerError {
        ServerError::Invalid(reason.to_string())
    }

    /// The failure of the server at `address`.
    pub fn failed(address: impl fmt::Display, reason: impl fmt::Display) -> ServerError {
        ServerError::Failed { address: address.to_string(), reason: reason.to_string() }
    }
}

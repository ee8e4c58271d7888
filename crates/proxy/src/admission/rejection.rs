//! The error replies that reject a client because of a limit or its address.
//!
//! RESP has no codes for them, and Upstash fixes some of the texts. This module both builds and recognizes them, so
//! that other protocols can map a reply to a status without knowing its text.

use meridian_command::ReplyError;
use strum::VariantArray as _;

/// Why a command or a connection was rejected.
#[derive(Clone, Copy, Debug, PartialEq, Eq, strum::VariantArray)]
pub enum Rejection {
    /// The database has used up its commands for the day.
    DailyLimit,
    /// The database has exceeded its rate limit.
    RateLimit,
    /// The database has reached its connection limit.
    ConnectionLimit,
    /// The client buffers of the database are full.
    BufferLimit,
    /// The database's administrative commands exceed its rate in the audit log.
    AuditRate,
    /// Too many logins from the client's address have failed.
    FailedLogins,
    /// The database or the node has reached its memory limit.
    OutOfMemory,
    /// The client's address is not in the database's allow-list.
    Address,
}

impl Rejection {
    /// The fixed start of the error line.
    pub const fn prefix(self) -> &'static str {
        match self {
            Rejection::DailyLimit => "ERR max daily request limit exceeded",
            Rejection::RateLimit => "ERR max requests per second exceeded",
            Rejection::ConnectionLimit => "ERR max concurrent connections exceeded",
            Rejection::BufferLimit => "ERR max client buffers of the database exceeded",
            Rejection::AuditRate => "ERR max audit rate of the database exceeded",
            Rejection::FailedLogins => "ERR max failed logins from this address exceeded",
            Rejection::OutOfMemory => "OOM ",
            Rejection::Address => {
                "NOPERM the address of this client is not in the allow-list of the database"
            }
        }
    }

    /// The error reply, with `details` as a second sentence.
    pub(crate) fn reply(self, details: std::fmt::Arguments<'_>) -> ReplyError {
        ReplyError::from_text(format!("{}. {details}", self.prefix()))
    }

    /// Classifies an error line, without its leading `-`.
    pub fn of(line: &[u8]) -> Option<Rejection> {
        Rejection::VARIANTS.iter().copied().find(|rejection| line.starts_with(rejection.prefix().as_bytes()))
    }
}

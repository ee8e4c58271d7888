//! Parses the arguments of WAIT and WAITAOF, for both connections and scripts.

use crate::{Args, ReplyError, number::parse_i64};

/// The arguments of WAIT or WAITAOF.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Wait {
    /// The number of replicas that must have the client's writes.
    pub replicas: i64,
    /// The timeout in milliseconds; 0 means no timeout.
    pub timeout_ms: u64,
}

impl Wait {
    /// Parses the arguments of WAIT: `numreplicas timeout`.
    ///
    /// # Errors
    /// Returns Redis' error if an argument is not an integer or the timeout is negative.
    pub fn of(args: &Args<'_>) -> Result<Wait, ReplyError> {
        let replicas = parse_i64(&args[0]).ok_or(ReplyError::NOT_AN_INTEGER)?;
        Ok(Wait { replicas, timeout_ms: timeout(&args[1])? })
    }

    /// Parses the arguments of WAITAOF: `numlocal numreplicas timeout`.
    ///
    /// # Errors
    /// Returns Redis' error if an argument is not an integer or is out of range.
    pub fn on_disk(args: &Args<'_>) -> Result<Wait, ReplyError> {
        let local = parse_i64(&args[0]).ok_or(ReplyError::NOT_AN_INTEGER)?;
        if !(0..=1).contains(&local) {
            return Err(ReplyError::new("ERR value is out of range, value must between 0 and 1"));
        }
        let replicas = parse_i64(&args[1]).ok_or(ReplyError::NOT_AN_INTEGER)?;
        if replicas < 0 {
            return Err(ReplyError::NOT_POSITIVE);
        }
        Ok(Wait { replicas, timeout_ms: timeout(&args[2])? })
    }
}

fn timeout(text: &[u8]) -> Result<u64, ReplyError> {
    let timeout = parse_i64(text).ok_or(ReplyError::TIMEOUT_NOT_AN_INTEGER)?;
    u64::try_from(timeout).map_err(|_| ReplyError::TIMEOUT_NEGATIVE)
}

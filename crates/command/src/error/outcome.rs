//! Error replies that tell whether a write was applied fully, in part, or not at all.

use crate::ReplyError;

/// Appends the suffix that [`ReplyError::is_not_applied`] looks for. The property is part of the text because errors are
/// also rebuilt from the bytes of a shard's reply, which may come from another version.
macro_rules! not_applied {
    ($line:literal) => {
        concat!($line, ", nothing was applied")
    };
}

/// The suffix of every error that guarantees that nothing was applied.
const NOTHING_APPLIED: &[u8] = not_applied!("").as_bytes();

impl ReplyError {
    /// A command for all shards has started, but not every shard has applied it before the deadline.
    pub const NOT_EVERYWHERE_YET: ReplyError = ReplyError::new(
        "TIMEOUT Not every shard has applied the command in time, it goes on until all of them have",
    );

    /// A transaction over several shards holds a lock, and the command cannot wait for it any longer.
    pub const LOCKED: ReplyError =
        ReplyError::new(not_applied!("CLUSTERDOWN A transaction over several shards has locked the keys"));

    /// Slots have moved since a step of a transaction over several shards was planned.
    pub const TRANSACTION_MOVED: ReplyError =
        ReplyError::new(not_applied!("CLUSTERDOWN The slots of the transaction have migrated"));

    /// The command is too large for a log entry.
    pub const TOO_LARGE: ReplyError =
        ReplyError::new(not_applied!("ERR the command is longer than 1 GB with all its arguments"));

    /// Whether the error guarantees that nothing was applied, so that a retry is safe.
    pub fn is_not_applied(&self) -> bool {
        self.line().ends_with(NOTHING_APPLIED)
    }

    /// Whether the error says that the command may have been applied.
    pub fn is_outcome_unknown(&self) -> bool {
        self.code() == "TIMEOUT"
    }

    /// CONFIG SET has set the password, but not the other settings of the same call.
    pub fn partly_set(reason: &ReplyError) -> ReplyError {
        let text = b"TIMEOUT Only the password is set, the other settings are not: ";
        ReplyError::from_bytes([text, reason.without_promise()].concat())
    }

    /// Only `applied` of `shards` shards are known to have applied their part of a command. `reason` is the error of
    /// one of the others.
    pub fn partly_applied(applied: usize, shards: usize, reason: &ReplyError) -> ReplyError {
        let text =
            format!("TIMEOUT Only {applied} of {shards} shards are known to have applied the command: ");
        ReplyError::from_bytes([text.as_bytes(), reason.without_promise()].concat())
    }

    fn without_promise(&self) -> &[u8] {
        self.line().strip_suffix(NOTHING_APPLIED).unwrap_or(self.line())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_not_applied_suffix_is_fixed_and_survives_the_wire() {
        assert_eq!(NOTHING_APPLIED, b", nothing was applied");
        let received = ReplyError::from_bytes([ReplyError::TOO_LARGE.line(), b"\r\n"].concat());
        assert!(received.is_not_applied());
    }

    #[test]
    fn only_errors_that_say_so_promise_that_nothing_was_applied() {
        for error in [
            ReplyError::NOT_APPLIED_NO_LEADER,
            ReplyError::DISK_FULL,
            ReplyError::NO_MAP,
            ReplyError::USERS_NOT_CHANGED,
        ] {
            assert!(error.is_not_applied(), "{error}");
            let partly = ReplyError::partly_applied(2, 3, &error);
            assert!(!partly.is_not_applied() && partly.code() == "TIMEOUT", "{partly}");
        }
        for error in [ReplyError::OUTCOME_UNKNOWN, ReplyError::NOT_EVERYWHERE_YET, ReplyError::WRONG_TYPE] {
            assert!(!error.is_not_applied(), "{error}");
        }
    }
}

//! Error replies of commands that exceed their budget. Each names the limit.

use crate::ReplyError;

const QUOTA_REACHED: &[u8] = b". The database has reached its memory quota.";

impl ReplyError {
    /// A pattern takes too many steps to match.
    pub const PATTERN_TOO_HARD: ReplyError =
        ReplyError::new("ERR the pattern exceeds the limit of steps for matching");

    /// A command would take more than `limit` units of work.
    pub fn too_much_work(limit: u64) -> ReplyError {
        ReplyError::from_text(format!(
            "ERR the command exceeds the limit of {limit} units of work (command-max-work): do less at a time"
        ))
    }

    /// The reply or the temporary memory of a command would take more than `limit` bytes.
    pub fn too_much_memory(limit: usize) -> ReplyError {
        ReplyError::from_text(format!(
            "ERR the command exceeds the limit of {limit} bytes for its reply and temporary memory \
             (command-max-memory): ask for less at a time"
        ))
    }

    /// The stored values that a command opens take more than `limit` bytes, besides the largest.
    pub fn too_much_opened(limit: usize) -> ReplyError {
        ReplyError::from_text(format!(
            "ERR the command exceeds the limit of {limit} bytes for the values that it opens \
             (an eighth of maxmemory or of the cache): name fewer keys at a time"
        ))
    }

    /// A command would add to a collection that takes more than `limit` bytes.
    pub fn collection_too_large(limit: usize) -> ReplyError {
        ReplyError::from_text(format!(
            "OOM the key has reached the limit of {limit} bytes for one collection \
             (an eighth of maxmemory or of the cache): remove elements, or divide it into several keys"
        ))
    }

    /// A string or a filter would grow beyond the size that a node can load.
    pub fn value_too_large(limit: usize) -> ReplyError {
        ReplyError::from_text(format!(
            "OOM the value would exceed the limit of {limit} bytes (an eighth of maxmemory or of the cache): divide \
             it into several keys"
        ))
    }

    /// The blocked commands of a database would keep more than `limit` bytes on a shard.
    pub fn too_much_blocked(limit: usize) -> ReplyError {
        ReplyError::from_text(format!(
            "OOM the blocked commands of this database would take more than {limit} bytes (command-max-memory)"
        ))
    }

    /// A command would add more than `limit` bytes of data. `origin` is a sentence that names the limit.
    pub fn too_much_growth(limit: usize, origin: &str) -> ReplyError {
        ReplyError::from_text(format!(
            "OOM command not allowed when it adds more than {limit} bytes, far beyond 'maxmemory'.{origin}"
        ))
    }

    /// A script has run into a limit, and has then ended without an error.
    pub const SCRIPT_CAUGHT_LIMIT: ReplyError =
        ReplyError::new("ERR script exceeded its limit, and caught the error");

    /// Wraps the error in Redis's `EXECABORT` message, as the reply to EXEC.
    #[must_use]
    pub fn aborting_transaction(&self) -> ReplyError {
        if self.code() == "EXECABORT" {
            return self.clone();
        }
        let text = self.line().strip_prefix(b"ERR ").unwrap_or(self.line());
        ReplyError::from_bytes([b"EXECABORT Transaction discarded because of: ", text].concat())
    }

    /// This `OOM` error for a database that has reached its own quota. Clients still recognize the start, which is Redis'.
    #[must_use]
    pub fn of_quota(&self) -> ReplyError {
        let line = self.line();
        ReplyError::from_bytes([line.strip_suffix(b".").unwrap_or(line), QUOTA_REACHED].concat())
    }

    /// Whether `line` is this `OOM` error, for either limit.
    pub fn is_for_any_limit(&self, line: &[u8]) -> bool {
        line == self.line() || line.ends_with(QUOTA_REACHED) && line == self.of_quota().line()
    }

    /// A whole transaction is rejected, because its commands alone would take more than `limit` units of work.
    pub fn transaction_too_large(limit: u64) -> ReplyError {
        ReplyError::from_text(format!(
            "EXECABORT Transaction discarded because of: it exceeds the limit of {limit} units of work (command-max-work)"
        ))
    }
}

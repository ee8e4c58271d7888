//! Error replies of the array commands.

use super::ReplyError;

impl ReplyError {
    /// The argument is not a valid array index.
    pub const ARRAY_INDEX: ReplyError = ReplyError::new("ERR invalid array index");
    /// The values of ARSET would extend past the largest index.
    pub const ARRAY_INDEX_OVERFLOW: ReplyError = ReplyError::new("ERR array index overflow");
    /// ARINSERT would insert past the largest index.
    pub const ARRAY_INSERT_OVERFLOW: ReplyError = ReplyError::new("ERR insert index overflow");
    /// The range of ARGETRANGE has too many indexes.
    pub const ARRAY_RANGE: ReplyError = ReplyError::new("ERR range exceeds maximum of 1000000 items");
    /// The count of ARLASTITEMS exceeds both the limit and the number of elements in the array.
    pub const ARRAY_COUNT_TOO_LARGE: ReplyError =
        ReplyError::new("ERR count exceeds maximum of 1000000 items");
    /// The count of ARLASTITEMS is not an integer.
    pub const ARRAY_COUNT: ReplyError = ReplyError::new("ERR invalid COUNT");
    /// LIMIT is not positive.
    pub const LIMIT_NOT_POSITIVE: ReplyError = ReplyError::new("ERR LIMIT must be positive");
    /// The size of ARRING is not an integer.
    pub const RING_SIZE: ReplyError = ReplyError::new("ERR invalid size");
    /// The size of ARRING is not positive.
    pub const RING_SIZE_NOT_POSITIVE: ReplyError = ReplyError::new("ERR size must be positive");
    /// AROP got an unknown operation.
    pub const ARRAY_OPERATION: ReplyError = ReplyError::new("ERR unknown operation");
    /// AROP MATCH without a value.
    pub const ARRAY_MATCH: ReplyError = ReplyError::new("ERR MATCH requires a value argument");
    /// ARGREP with too many predicates.
    pub const GREP_PREDICATES: ReplyError = ReplyError::new("ERR too many predicates, maximum is 250");
    /// ARGREP with too long a regular expression.
    pub const GREP_LENGTH: ReplyError =
        ReplyError::new("ERR regular expression is too long, maximum is 2048 bytes");
    /// ARGREP with an empty regular expression.
    pub const GREP_EMPTY: ReplyError = ReplyError::new("ERR regular expression is empty");
    /// ARGREP with a backreference such as `\1`.
    pub const GREP_BACK_REFERENCE: ReplyError =
        ReplyError::new("ERR regular expression backreferences are not supported");

    /// The regular expression is invalid.
    pub fn regular_expression(reason: &str) -> ReplyError {
        ReplyError::from_text(format!("ERR invalid regular expression: {reason}"))
    }
}

//! Error replies of the hash commands that take `FIELDS`.

use super::ReplyError;

impl ReplyError {
    /// `FIELDS` is given twice.
    pub const FIELDS_TWICE: ReplyError = ReplyError::new("ERR FIELDS keyword specified multiple times");
    /// `FIELDS` is missing.
    pub const FIELDS_ABSENT: ReplyError = ReplyError::new("ERR missing FIELDS argument");
    /// `FIELDS` is not followed by a count and a field.
    pub const FIELDS_EMPTY: ReplyError =
        ReplyError::new("ERR FIELDS requires at least numfields and one field argument");
    /// There are fewer fields than `numfields`.
    pub const FIELDS_TOO_FEW: ReplyError = ReplyError::new("ERR wrong number of arguments");
    /// An expiry option lacks its time.
    pub const FIELDS_NO_TIME: ReplyError = ReplyError::new("ERR missing expire time");
    /// More than one of NX, XX, GT and LT.
    pub const FIELDS_CONDITIONS: ReplyError = ReplyError::new("ERR Multiple condition flags specified");
    /// More than one expiry option of HGETEX.
    pub const HGETEX_EXPIRIES: ReplyError =
        ReplyError::new("ERR Only one of EX, PX, EXAT, PXAT or PERSIST arguments can be specified");
}

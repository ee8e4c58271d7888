//! Errors of INCREX.

use super::ReplyError;

impl ReplyError {
    /// The argument of this name is no number of the kind that the increment has.
    pub fn increx_number(name: &str, is_float: bool) -> ReplyError {
        let kind = if is_float { "a valid float" } else { "an integer or out of range" };
        ReplyError::from_text(format!("ERR {name} is not {kind}"))
    }

    /// An increment that is infinite.
    pub const INCREX_INFINITE: ReplyError = ReplyError::new("ERR BYFLOAT increment cannot be Infinity");
    /// A stored value that is infinite.
    pub const INCREX_VALUE_INFINITE: ReplyError = ReplyError::new("ERR value cannot be Infinity");
    /// Bounds in the wrong order.
    pub const INCREX_BOUNDS: ReplyError = ReplyError::new("ERR LBOUND can't be greater than UBOUND");
    /// ENX without a time.
    pub const INCREX_ENX: ReplyError = ReplyError::new("ERR ENX flag requires an expiration");
    /// The way to a bound is no integer of 64 bits.
    pub const INCREX_OVERFLOW: ReplyError = ReplyError::new("ERR applied increment would overflow");
    /// The way to a bound is no finite float.
    pub const INCREX_APPLIED_INFINITE: ReplyError =
        ReplyError::new("ERR applied increment would be Infinity");
}

//! Error replies of INCREX.

use super::ReplyError;

impl ReplyError {
    /// The argument `name` is not a number of the increment's type, float or integer.
    pub fn increx_number(name: &str, is_float: bool) -> ReplyError {
        let kind = if is_float { "a valid float" } else { "an integer or out of range" };
        ReplyError::from_text(format!("ERR {name} is not {kind}"))
    }

    /// The increment is infinite.
    pub const INCREX_INFINITE: ReplyError = ReplyError::new("ERR BYFLOAT increment cannot be Infinity");
    /// The stored value is infinite.
    pub const INCREX_VALUE_INFINITE: ReplyError = ReplyError::new("ERR value cannot be Infinity");
    /// LBOUND is greater than UBOUND.
    pub const INCREX_BOUNDS: ReplyError = ReplyError::new("ERR LBOUND can't be greater than UBOUND");
    /// ENX without an expiry option.
    pub const INCREX_ENX: ReplyError = ReplyError::new("ERR ENX flag requires an expiration");
    /// The distance from the value to the bound overflows a 64-bit integer.
    pub const INCREX_OVERFLOW: ReplyError = ReplyError::new("ERR applied increment would overflow");
    /// The distance from the value to the bound is not a finite float.
    pub const INCREX_APPLIED_INFINITE: ReplyError =
        ReplyError::new("ERR applied increment would be Infinity");
}

//! Parses the timeout of blocking commands that give it in milliseconds, with Redis' error messages.

use meridian_command::{ReplyError, number::parse_i64};

const OUT_OF_RANGE: ReplyError = ReplyError::new("ERR timeout is out of range");

/// Parses an integer timeout in milliseconds, as for XREAD. 0 means no timeout.
pub(crate) fn timeout_milliseconds(text: &[u8], now_ms: u64) -> Result<u64, ReplyError> {
    checked(parse_i64(text).ok_or(ReplyError::TIMEOUT_NOT_AN_INTEGER)?, now_ms)
}

fn checked(milliseconds: i64, now_ms: u64) -> Result<u64, ReplyError> {
    let milliseconds = u64::try_from(milliseconds).map_err(|_| ReplyError::TIMEOUT_NEGATIVE)?;
    match i64::try_from(milliseconds.saturating_add(now_ms)) {
        Ok(_) => Ok(milliseconds),
        Err(_) => Err(OUT_OF_RANGE),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn time_outs_are_checked() {
        assert_eq!(timeout_milliseconds(b"7", 5), Ok(7));
        assert_eq!(timeout_milliseconds(b"-1", 5), Err(ReplyError::TIMEOUT_NEGATIVE));
        assert_eq!(timeout_milliseconds(b"x", 5), Err(ReplyError::TIMEOUT_NOT_AN_INTEGER));
        assert_eq!(timeout_milliseconds(b"9223372036854775807", 5), Err(OUT_OF_RANGE));
    }
}

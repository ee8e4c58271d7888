//! What HSCAN, SSCAN and ZSCAN share: cursor, options and the frame of the reply.

use meridian_command::{Args, ReplyError, ReplyWriter};

use super::{generic::scan::parse_cursor, integer};
use crate::budget::Meter;

/// How many elements are looked at unless told.
const COUNT: usize = 10;

/// The cursor and options of HSCAN, SSCAN or ZSCAN.
#[derive(Debug)]
pub(crate) struct ScanOptions<'a> {
    pub(crate) count: usize,
    pattern: Option<&'a [u8]>,
    /// Only the fields of a hash.
    pub(crate) no_values: bool,
}

impl<'a> ScanOptions<'a> {
    /// Reads what stands behind the cursor.
    pub(crate) fn read(args: Args<'a>, of_a_hash: bool) -> Result<ScanOptions<'a>, ReplyError> {
        let mut options = ScanOptions { count: COUNT, pattern: None, no_values: false };
        let mut rest = args.as_slice();
        while let [option, after @ ..] = rest {
            let is = |name: &[u8]| option.eq_ignore_ascii_case(name);
            rest = match after {
                [count, after @ ..] if is(b"COUNT") => {
                    let count = integer(count)?;
                    let positive = usize::try_from(count).ok().filter(|count| *count > 0);
                    options.count = positive.ok_or(ReplyError::SYNTAX)?;
                    after
                }
                [pattern, after @ ..] if is(b"MATCH") => {
                    options.pattern = Some(pattern).copied().filter(|pattern| *pattern != b"*");
                    after
                }
                after if is(b"NOVALUES") => {
                    if !of_a_hash {
                        return Err(ReplyError::NOVALUES_OF_NO_HASH);
                    }
                    options.no_values = true;
                    after
                }
                _ => return Err(ReplyError::SYNTAX),
            };
        }
        Ok(options)
    }

    /// Keeps the elements whose text matches the pattern.
    pub(crate) fn retain<T>(
        &self,
        meter: &Meter,
        elements: &mut Vec<T>,
        text: impl Fn(&T) -> &[u8],
    ) -> Result<(), ReplyError> {
        let Some(pattern) = self.pattern else { return Ok(()) };
        let mut refused = Ok(());
        elements.retain(|element| {
            refused.is_ok()
                && meter.glob(pattern, text(element), false).map_err(|error| refused = Err(error)) == Ok(true)
        });
        refused
    }
}

/// The cursor of a call whose first argument is the key.
pub(crate) fn cursor(args: Args<'_>) -> Result<u64, ReplyError> {
    parse_cursor(&args[1])
}

/// Begins the reply: the cursor, and an array of so many elements that must follow.
pub(crate) fn begin_reply(reply: &mut ReplyWriter<'_>, next: u64, length: usize) {
    reply.array(2);
    reply.bulk(next.to_string().as_bytes());
    reply.array(length);
}

//! Code shared by HSCAN, SSCAN and ZSCAN: parsing of the cursor and options, and the start of the reply.

use meridian_command::{Args, ReplyError, ReplyWriter};

use super::{generic::scan::parse_cursor, integer};
use crate::budget::Meter;

/// The default COUNT: the number of elements to examine per call.
const COUNT: usize = 10;

/// The options of HSCAN, SSCAN or ZSCAN.
#[derive(Debug)]
pub(crate) struct ScanOptions<'a> {
    pub(crate) count: usize,
    pattern: Option<&'a [u8]>,
    /// NOVALUES or NOSCORES: return only the names.
    pub(crate) no_values: bool,
}

impl<'a> ScanOptions<'a> {
    /// Parses the options after the cursor. `names_only` is the command's option that omits the values, if it has one.
    pub(crate) fn read(args: Args<'a>, names_only: Option<&[u8]>) -> Result<ScanOptions<'a>, ReplyError> {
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
                after if names_only.is_some_and(is) => {
                    options.no_values = true;
                    after
                }
                _ if is(b"NOVALUES") => return Err(ReplyError::NOVALUES_OF_NO_HASH),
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

/// Parses the cursor argument, which follows the key.
pub(crate) fn cursor(args: Args<'_>) -> Result<u64, ReplyError> {
    parse_cursor(&args[1])
}

/// Writes the start of the reply: the next cursor and an array header. The caller must then write `length` elements.
pub(crate) fn begin_reply(reply: &mut ReplyWriter<'_>, next: u64, length: usize) {
    reply.array(2);
    reply.bulk(next.to_string().as_bytes());
    reply.array(length);
}

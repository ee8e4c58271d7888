//! Parses the expiry options of SET, GETEX and related string commands.

use meridian_command::{EngineCommand, ReplyError};

use crate::{family::integer, real_time::ShardTime};

/// The unit and base of an expiry argument.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Unit {
    /// `EX`: seconds from now.
    Seconds,
    /// `PX`: milliseconds from now.
    Milliseconds,
    /// `EXAT`: seconds since 1970.
    SecondsAt,
    /// `PXAT`: milliseconds since 1970.
    MillisecondsAt,
}

impl Unit {
    /// Returns the unit that an option names, or `None` if it is not an expiry option.
    pub(super) fn of(option: &[u8]) -> Option<Unit> {
        const NAMES: [(&[u8], Unit); 4] = [
            (b"EX", Unit::Seconds),
            (b"PX", Unit::Milliseconds),
            (b"EXAT", Unit::SecondsAt),
            (b"PXAT", Unit::MillisecondsAt),
        ];
        NAMES.iter().find(|(name, _)| name.eq_ignore_ascii_case(option)).map(|(_, unit)| *unit)
    }

    /// Parses an expiry argument, and converts it to the shard's time in milliseconds.
    pub(super) fn at_ms(
        self,
        text: &[u8],
        time: ShardTime,
        command: EngineCommand,
    ) -> Result<u64, ReplyError> {
        let invalid = || ReplyError::invalid_expire(command.spec());
        let number = integer(text)?;
        if number <= 0 {
            return Err(invalid());
        }
        let ms = match self {
            Unit::Seconds | Unit::SecondsAt => number.checked_mul(1000).ok_or_else(invalid)?,
            Unit::Milliseconds | Unit::MillisecondsAt => number,
        };
        time.at_ms(ms, matches!(self, Unit::Seconds | Unit::Milliseconds))
            .map(i64::unsigned_abs)
            .ok_or_else(invalid)
    }
}

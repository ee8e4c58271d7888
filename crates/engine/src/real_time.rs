//! Converts between a shard's time and the real time.
//!
//! A shard's time never goes back. After a fast clock was corrected, it therefore has a *lead*, which shrinks by 1 ms in
//! 100 ms of real time. Expiries are stored in the shard's time, and every one that enters or leaves the shard is converted.
//!
//! The conversion uses the lead that the shard will have *at the converted time*. It therefore stays the same while the lead
//! shrinks: a key expires at the time that was set, and reports that time. Times after the lead's end are not changed.

use crate::{rdb::Plain, value::FIELD_EXPIRY_MAX_MS};

/// The lead shrinks by one millisecond in this many. The clocks of the nodes must slew at the same rate.
const SLEW_RATE_DIVISOR: u64 = 100;

/// The relation of a shard's time to the real time. The default is that of a shard without a lead.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct RealTime {
    /// The time at which the two meet, divided by [`SLEW_RATE_DIVISOR`]. That is also the lead extrapolated to 1970.
    meeting: u64,
}

impl RealTime {
    /// Times that differ by at most this many milliseconds count as equal, so that measurements of healthy clocks change
    /// nothing.
    pub const TOLERANCE_MS: u64 = 1000;

    /// The relation of a shard whose time is `shard_ms` at the real time `real_ms`.
    pub fn of(shard_ms: u64, real_ms: u64) -> RealTime {
        match shard_ms.saturating_sub(real_ms) {
            0 => RealTime::default(),
            lead_ms => RealTime::from_bits(lead_ms.saturating_add(real_ms / SLEW_RATE_DIVISOR)),
        }
    }

    /// Reads the result of [`RealTime::to_bits`]. Any number is valid, and no conversion exceeds the limits of an expiry.
    pub fn from_bits(bits: u64) -> RealTime {
        RealTime { meeting: bits.min(FIELD_EXPIRY_MAX_MS / SLEW_RATE_DIVISOR) }
    }

    /// The stored form, which is 0 for the default.
    pub fn to_bits(self) -> u64 {
        self.meeting
    }

    /// Appends the stored form, or nothing for the default.
    pub(crate) fn encode(self, out: &mut Vec<u8>) {
        if self != RealTime::default() {
            out.extend(self.meeting.to_le_bytes());
        }
    }

    /// The shard's time at a real time. 0 stays 0, because commands give it a meaning of its own.
    #[inline]
    pub fn to_shard(self, real_ms: u64) -> u64 {
        if real_ms == 0 { 0 } else { real_ms + self.meeting.saturating_sub(real_ms / SLEW_RATE_DIVISOR) }
    }

    /// The real time at a time of the shard. One in 99 of those lasts for two real milliseconds, and gives the later.
    #[inline]
    pub fn to_real(self, shard_ms: u64) -> u64 {
        if shard_ms >= self.meeting * SLEW_RATE_DIVISOR || shard_ms == 0 {
            return shard_ms;
        }
        let slowed_ms = shard_ms.saturating_sub(self.meeting).max(1);
        slowed_ms + slowed_ms / (SLEW_RATE_DIVISOR - 1)
    }

    /// The lead at a time of the shard, in milliseconds.
    pub fn lead_ms(self, shard_ms: u64) -> u64 {
        shard_ms - self.to_real(shard_ms)
    }
}

/// A shard's time with its relation to the real time.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct ShardTime {
    pub(crate) now_ms: u64,
    pub(crate) real_time: RealTime,
}

impl ShardTime {
    /// The shard's time for an argument in milliseconds, which counts from now or else from 1970.
    #[inline]
    pub(crate) fn at_ms(self, ms: i64, is_relative: bool) -> Option<i64> {
        match u64::try_from(ms) {
            _ if is_relative => ms.checked_add_unsigned(self.now_ms),
            Ok(real_ms) => i64::try_from(self.real_time.to_shard(real_ms)).ok(),
            Err(_) => Some(ms),
        }
    }

    /// The reverse of [`ShardTime::at_ms`], for a reply.
    #[inline]
    pub(crate) fn reply_ms(self, at_ms: u64, is_relative: bool) -> u64 {
        if is_relative { at_ms.saturating_sub(self.now_ms) } else { self.real_time.to_real(at_ms) }
    }

    fn lead_ms(self) -> i128 {
        self.real_time.lead_ms(self.now_ms).into()
    }
}

/// Converts the times of one shard to those of another.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Translation {
    from: RealTime,
    to: RealTime,
}

impl Translation {
    /// Translates through the real time, if the leads explain how the two times differ. Otherwise the shards have the same
    /// time, and only one has logged a correction so far. A delay since `from` was read can only make expiries later.
    pub(crate) fn between(from: ShardTime, to: ShardTime) -> Translation {
        let difference = i128::from(to.now_ms) - i128::from(from.now_ms);
        let expected = to.lead_ms() - from.lead_ms();
        let is_explained = expected.abs() <= RealTime::TOLERANCE_MS.into()
            || (difference - expected).abs() < difference.abs();
        if is_explained && from.real_time != to.real_time {
            Translation { from: from.real_time, to: to.real_time }
        } else {
            Translation::default()
        }
    }

    pub(crate) fn is_identity(self) -> bool {
        self.from == self.to
    }

    pub(crate) fn of(self, at_ms: u64) -> u64 {
        self.to.to_shard(self.from.to_real(at_ms))
    }
}

impl Plain {
    /// Converts the expiries of a hash's fields or a set's members.
    pub(crate) fn map_expiries(mut self, convert: impl Fn(u64) -> u64) -> Plain {
        match &mut self {
            Plain::Hash(fields) => fields.iter_mut().for_each(|(.., expiry)| *expiry = expiry.map(&convert)),
            Plain::ExpiringSet(members) => {
                for (_, expiry) in members.iter_mut() {
                    *expiry = expiry.map(&convert);
                }
            }
            _ => {}
        }
        self
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const NOW_MS: u64 = 1_790_000_000_000;
    const HOUR_MS: u64 = 3_600_000;

    #[test]
    fn a_time_reads_back_up_to_the_end_of_the_lead_and_beyond() {
        let real_time = RealTime::of(NOW_MS + HOUR_MS, NOW_MS);
        assert_eq!(real_time.to_shard(NOW_MS), NOW_MS + HOUR_MS);
        assert_eq!(real_time.to_shard(NOW_MS + 100 * HOUR_MS), NOW_MS + 100 * HOUR_MS);
        for first in [1, NOW_MS, NOW_MS + 100 * HOUR_MS - 500, u64::MAX - 1000] {
            for real_ms in first..first + 1000 {
                let shard_ms = real_time.to_shard(real_ms);
                let is_shared = real_time.to_shard(real_ms + 1) == shard_ms;
                assert!(!is_shared || real_ms % 100 == 99);
                assert_eq!(real_time.to_real(shard_ms), real_ms + u64::from(is_shared));
                assert_eq!(RealTime::default().to_shard(real_ms), real_ms);
                assert_eq!(RealTime::default().to_real(real_ms), real_ms);
            }
        }
    }

    #[test]
    fn shards_with_the_same_time_need_no_translation_while_one_has_not_logged_the_correction() {
        let knows = ShardTime { now_ms: NOW_MS + HOUR_MS, real_time: RealTime::of(NOW_MS + HOUR_MS, NOW_MS) };
        let lags = ShardTime { real_time: RealTime::default(), ..knows };
        assert!(Translation::between(knows, lags).is_identity());
        assert!(Translation::between(lags, knows).is_identity());
        let punctual = ShardTime { now_ms: NOW_MS, ..lags };
        assert_eq!(Translation::between(knows, punctual).of(knows.now_ms), NOW_MS);
        assert_eq!(Translation::between(punctual, knows).of(NOW_MS), knows.now_ms);
    }
}

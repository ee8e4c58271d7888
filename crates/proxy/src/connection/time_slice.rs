//! Detects when a connection has occupied its thread long enough and should yield.

use std::time::Duration;

use meridian_rt::clock::Instant;

const LENGTH: Duration = Duration::from_millis(5);
/// A slice ends with the input of one read, and the runtime forces a yield only after about a hundred reads.
const READ_LENGTH: Duration = Duration::from_micros(500);
/// Commands for the shards are cheap here, so the clock is read only once per this many.
const STRIDE: u32 = 8;

/// The time since a connection has last yielded.
#[derive(Default)]
pub(super) struct TimeSlice {
    commands: u32,
    since: Option<Instant>,
}

impl TimeSlice {
    /// Counts a command, before it runs.
    #[inline]
    pub(super) fn is_over(&mut self) -> bool {
        self.commands += 1;
        self.commands.is_multiple_of(STRIDE) && self.since.get_or_insert_with(Instant::now).elapsed() > LENGTH
    }

    /// Whether the connection should yield before it reads more input.
    #[inline]
    pub(super) fn was_long(&self) -> bool {
        self.since.is_some_and(|since| since.elapsed() > READ_LENGTH)
    }

    /// Times the command that is about to run on this thread: a single one may use up the slice.
    pub(super) fn time_command(&mut self) {
        self.since.get_or_insert_with(Instant::now);
        self.commands = STRIDE - 1;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn one_slow_command_ends_the_slice() {
        let mut slice = TimeSlice::default();
        for (took, is_over) in [(LENGTH / 2, false), (LENGTH, true)] {
            slice.time_command();
            tokio::time::advance(took).await;
            assert_eq!(slice.is_over(), is_over);
        }
    }
}

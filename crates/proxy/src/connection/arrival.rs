//! Remembers when a connection read its commands, from which the deadlines of their writes count.
//!
//! Every wait counts, except those that the client or an administrator has asked for: a blocked command, `WAIT`,
//! `CLIENT PAUSE`, and replies that the client leaves unread. The clock of the commands behind such a wait stops until its end.

use std::collections::VecDeque;

use meridian_rt::clock::Instant;

/// The most reads that are told apart. Further ones count from an earlier read, which only shortens their time.
const READS_AHEAD_MAX: usize = 1024;

/// The times at which the buffered input was read.
#[derive(Debug)]
pub(super) struct Arrivals {
    /// When the current command was read.
    current: Instant,
    /// The reads that were made while an earlier command ran: the offset of their first byte, and their time.
    ahead: VecDeque<(usize, Instant)>,
}

impl Arrivals {
    pub(super) fn new() -> Arrivals {
        Arrivals { current: Instant::now(), ahead: VecDeque::new() }
    }

    /// When the current command was read.
    pub(super) fn current(&self) -> Instant {
        self.current
    }

    /// Dates all buffered input to `at`.
    #[inline]
    pub(super) fn restart(&mut self, at: Instant) {
        self.current = at;
        self.ahead.clear();
    }

    /// Takes the time from `began` to `now` out of the age of all buffered input. `arrival` corrects the time of a read.
    pub(super) fn skip(&mut self, began: Instant, now: Instant, arrival: impl Fn(Instant) -> Instant) {
        for at in self.ahead.iter_mut().map(|(_, at)| at).chain([&mut self.current]) {
            *at = arrival(*at).min(began) + (now - began);
        }
    }

    /// Records that the input from `offset` on was read at `at`.
    pub(super) fn read_ahead(&mut self, offset: usize, at: Instant) {
        if self.ahead.len() < READS_AHEAD_MAX {
            self.ahead.push_back((offset, at));
        }
    }

    /// Records that the first `bytes` of the buffered input were freed.
    pub(super) fn forget(&mut self, bytes: usize) {
        self.ahead.iter_mut().for_each(|(offset, _)| *offset = offset.saturating_sub(bytes));
    }

    /// Moves on to the command at the offset that `next` returns. No unsent command may be left before it.
    pub(super) fn advance(&mut self, next: impl FnOnce() -> usize) {
        if self.ahead.is_empty() {
            return;
        }
        let next = next();
        while let Some((_, at)) = self.ahead.pop_front_if(|(offset, _)| *offset <= next) {
            self.current = at;
        }
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    #[test]
    fn a_command_keeps_the_time_of_its_own_read() {
        let start = Instant::now();
        let at = |seconds| start + Duration::from_secs(seconds);
        let mut arrivals = Arrivals::new();
        arrivals.restart(at(0));
        arrivals.read_ahead(100, at(4));
        arrivals.read_ahead(200, at(8));
        let times = [50, 100, 150, 250].map(|offset| {
            arrivals.advance(|| offset);
            arrivals.current()
        });
        assert_eq!(times, [0, 4, 4, 8].map(at));
    }

    #[test]
    fn a_wait_adds_no_age_and_removes_none() {
        let start = Instant::now();
        let at = |seconds| start + Duration::from_secs(seconds);
        let mut arrivals = Arrivals::new();
        arrivals.restart(at(9));
        arrivals.read_ahead(100, at(15));
        // The first read has followed a freeze that began at 1.
        arrivals.skip(at(10), at(30), |read_at| if read_at == at(9) { at(1) } else { read_at });
        assert_eq!(arrivals.current(), at(21));
        arrivals.advance(|| 100);
        assert_eq!(arrivals.current(), at(30));
    }
}

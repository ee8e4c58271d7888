//! The internal reply by which a shard defers a command: it was not executed, and the proxy must resend it.
//!
//! A shard defers the rest of a batch when the budget of a log entry or read batch is used up. Clients never see this
//! reply.

use super::{ChannelCounts, Replies};

/// The reply with its length prefix (u32, little endian). No other reply consists of this single byte.
const DEFERRED: [u8; 5] = [1, 0, 0, 0, 5];

/// Like [`DEFERRED`], for a script that has asked for a trial and turns out to need another shard.
const STRAYS: [u8; 5] = [1, 0, 0, 0, 6];

/// Like [`DEFERRED`], for a command that has met the lock of a transaction.
const LOCKED: [u8; 5] = [1, 0, 0, 0, 7];

/// Begins the reply of a script that needs the numbers of receivers. Their channels follow, and then the bytes of
/// [`DEFERRED`].
const UNCOUNTED: u8 = 16;

/// The reason why a command was deferred.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Reason {
    /// A budget is used up, or an earlier command was deferred.
    Budget,
    /// It needs several shards.
    Strays,
    /// It has met a lock.
    Locked,
    /// It uses the reply of `PUBLISH` for [channels](uncounted) whose receivers were not counted.
    Uncounted,
}

const MARKS: [([u8; 5], Reason); 3] =
    [(DEFERRED, Reason::Budget), (STRAYS, Reason::Strays), (LOCKED, Reason::Locked)];

/// Appends the reply of a command that has met a lock.
pub fn put_locked(replies: &mut Vec<u8>) {
    replies.extend(LOCKED);
}

/// Appends the reply of a command that the proxy must run as a transaction over several shards.
pub fn put_stray(replies: &mut Vec<u8>) {
    replies.extend(STRAYS);
}

/// Appends the reply of a command that the proxy must send again with the receivers of these channels.
pub fn put_uncounted(replies: &mut Vec<u8>, channels: &ChannelCounts) {
    Replies::put(replies, &[&[UNCOUNTED][..], &channels.encode(), &DEFERRED].concat());
}

/// The channels of the first reply, if [`put_uncounted`] has written it.
pub fn uncounted(replies: &[u8]) -> Option<ChannelCounts> {
    ChannelCounts::decode(Replies::new(replies).next()?.strip_prefix(&[UNCOUNTED])?.strip_suffix(&DEFERRED)?)
}

/// Appends the replies of `count` deferred commands.
pub fn put(replies: &mut Vec<u8>, count: usize) {
    replies.extend(std::iter::repeat_n(DEFERRED, count).flatten());
}

/// The commands of a batch that were executed before the first deferred one.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Executed {
    /// The number of executed commands.
    pub count: u32,
    /// The total bytes of their replies, including length prefixes.
    pub bytes: usize,
    /// The reason of the first deferred command.
    pub reason: Reason,
}

/// Finds the first deferred command among the replies to a batch; `None` if all were executed.
pub fn find(replies: &[u8]) -> Option<Executed> {
    // Deferred commands are always at the end of a batch. The reply of a blocked command may end in the same bytes, so
    // a match must be confirmed by iterating over the replies.
    if !MARKS.iter().any(|(mark, _)| replies.ends_with(mark)) {
        return None;
    }
    let mut executed = Executed { count: 0, bytes: 0, reason: Reason::Budget };
    loop {
        let rest = replies.get(executed.bytes..)?;
        if let Some((_, reason)) = MARKS.into_iter().find(|(mark, _)| rest.starts_with(mark)) {
            return Some(Executed { reason, ..executed });
        }
        let reply = Replies::new(rest).next()?;
        if reply.first() == Some(&UNCOUNTED) {
            return Some(Executed { reason: Reason::Uncounted, ..executed });
        }
        executed.bytes += 4 + reply.len();
        executed.count += 1;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn deferred_commands_are_found_and_lookalikes_are_not() {
        let mut replies = [&[5, 0, 0, 0][..], &DEFERRED].concat();
        assert_eq!(find(&replies), None);
        let mut stray = replies.clone();
        put(&mut replies, 2);
        assert_eq!(find(&replies), Some(Executed { count: 1, bytes: 9, reason: Reason::Budget }));
        put_stray(&mut stray);
        assert_eq!(find(&stray), Some(Executed { count: 1, bytes: 9, reason: Reason::Strays }));
        stray.truncate(9);
        put_uncounted(&mut stray, &ChannelCounts::default());
        assert_eq!(find(&stray), Some(Executed { count: 1, bytes: 9, reason: Reason::Uncounted }));
        assert_eq!((uncounted(&stray), uncounted(&stray[9..])), (None, Some(ChannelCounts::default())));
    }
}

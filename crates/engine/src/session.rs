//! Provides exactly-once execution between proxies and the shard.
//!
//! A proxy that gets no reply cannot know whether its command was executed, so it retries. A session's commands carry
//! contiguous sequence numbers from 1 on. The shard stores the last sequence number that it executed, and caches the
//! replies that the proxy may not have received yet, so a retry is answered from the cache instead of being executed
//! again. Replies are cached in the blocks in which they were produced, with one allocation per section. All of this
//! is replicated state: it depends only on the log, and is part of snapshots.

use std::collections::{BTreeMap, VecDeque};

use bytes::Bytes;
use meridian_command::ReplyError;
use meridian_topology::{Feature, Format};

use crate::entry::SectionHead;

/// A session expires after being idle for this long, in log time.
const IDLE_MS_MAX: u64 = 15 * 60 * 1000;

/// Number of most recently expired sessions that leave a tombstone, so that a retry of a session's first command does
/// not start it again. Time may have jumped since the first attempt, or the proxy may have been paused.
const TRACES: usize = 1000;

/// The last sequence number of an expired session's tombstone. No real session reaches it.
const FORGOTTEN: u64 = u64::MAX;

/// Idle sessions are swept whenever log time crosses a multiple of this.
const SWEEP_MS: u64 = 60 * 1000;

/// The reply to a retried command whose reply the proxy had already acknowledged.
const REPLY_FORGOTTEN: ReplyError =
    ReplyError::new("ERR the reply was already acknowledged and is forgotten");

/// The replies of commands `first..first + count`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Block {
    pub(crate) first: u64,
    pub(crate) count: u32,
    pub(crate) replies: Bytes,
}

impl ShardSession {
    /// Whether the session has expired, and is only a tombstone.
    fn is_forgotten(&self) -> bool {
        self.last == FORGOTTEN
    }
}

impl Block {
    fn end(&self) -> u64 {
        self.first + u64::from(self.count)
    }

    /// The reply to `sequence`, with its length prefix.
    fn reply(&self, sequence: u64) -> Option<&[u8]> {
        let mut rest = &self.replies[..];
        for _ in self.first..sequence {
            rest = &rest[framed_len(rest)?..];
        }
        rest.get(..framed_len(rest)?)
    }
}

/// The size of the first reply in `replies`, including its four-byte length prefix.
fn framed_len(replies: &[u8]) -> Option<usize> {
    let length = u32::from_le_bytes(*replies.first_chunk::<4>()?) as usize;
    Some(length.checked_add(4)?).filter(|framed| *framed <= replies.len())
}

/// The state of one session.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct ShardSession {
    /// The last executed sequence number.
    pub(crate) last: u64,
    /// The log time at which the session was last used.
    pub(crate) used_ms: u64,
    /// Replies not yet acknowledged, in order.
    pub(crate) blocks: VecDeque<Block>,
}

/// How a section is to be treated.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum SectionAdmission {
    /// Answer the first `remembered` commands from the reply cache, and execute the others.
    Execute { remembered: u32 },
    /// Earlier commands are missing.
    Gap { expected: u64 },
    /// The session has expired, or is unknown and this is not its first command.
    Expired,
    /// A command that had to follow this section has already been executed.
    Overtaken,
}

/// All sessions of the shard.
#[derive(Debug, Default, PartialEq, Eq)]
pub(crate) struct Sessions {
    known: BTreeMap<u64, ShardSession>,
}

impl Sessions {
    /// Expires idle sessions whenever log time crosses a sweep boundary. `format` is that of the current entry.
    pub(crate) fn sweep(&mut self, last_ms: u64, now_ms: u64, format: Format) {
        if last_ms / SWEEP_MS == now_ms / SWEEP_MS {
            return;
        }
        let is_idle = |session: &ShardSession| now_ms.saturating_sub(session.used_ms) > IDLE_MS_MAX;
        if !format.has(Feature::SessionTombstones) {
            return self.known.retain(|_, session| !is_idle(session));
        }
        for session in self.known.values_mut().filter(|session| !session.is_forgotten() && is_idle(session)) {
            *session = ShardSession { last: FORGOTTEN, used_ms: now_ms, blocks: VecDeque::new() };
        }
        let traces = self.known.iter().filter(|(_, session)| session.is_forgotten());
        let mut traces: Vec<(u64, u64)> = traces.map(|(id, session)| (session.used_ms, *id)).collect();
        traces.sort_unstable();
        traces.truncate(traces.len().saturating_sub(TRACES));
        for (_, id) in traces {
            self.known.remove(&id);
        }
    }

    /// Decides how to treat a section, drops the replies that its watermark acknowledges, and marks the session as
    /// used.
    pub(crate) fn admit(&mut self, head: &SectionHead, now_ms: u64) -> SectionAdmission {
        if head.session == 0 {
            // The progress of an expired session is unknown, so its tombstone counts as having overtaken the read.
            let before = if head.first_sequence != 0 { self.known.get(&head.watermark) } else { None };
            let overtaken = before.is_some_and(|session| session.last >= head.first_sequence);
            return if overtaken {
                SectionAdmission::Overtaken
            } else {
                SectionAdmission::Execute { remembered: 0 }
            };
        }
        if head.first_sequence == 1 {
            self.known.entry(head.session).or_default();
        }
        let known = self.known.get_mut(&head.session).filter(|session| !session.is_forgotten());
        let Some(session) = known else { return SectionAdmission::Expired };
        session.used_ms = now_ms;
        while session.blocks.front().is_some_and(|block| block.end() <= head.watermark.saturating_add(1)) {
            session.blocks.pop_front();
        }
        let expected = session.last.saturating_add(1);
        if head.first_sequence > expected || head.first_sequence == 0 {
            return SectionAdmission::Gap { expected };
        }
        let remembered = u32::try_from(expected - head.first_sequence).unwrap_or(u32::MAX).min(head.count);
        SectionAdmission::Execute { remembered }
    }

    /// Appends the cached reply, with its length prefix, for an already executed sequence number.
    pub(crate) fn answer(&self, session: u64, sequence: u64, replies: &mut Vec<u8>) {
        let found = self.known.get(&session).and_then(|session| {
            let at = session.blocks.partition_point(|block| block.end() <= sequence);
            session.blocks.get(at).filter(|block| block.first <= sequence)?.reply(sequence)
        });
        match found {
            Some(reply) => replies.extend_from_slice(reply),
            None => {
                let start = replies.len();
                replies.extend_from_slice(&[0; 4]);
                REPLY_FORGOTTEN.write(replies);
                let length = (replies.len() - start - 4) as u32;
                replies[start..start + 4].copy_from_slice(&length.to_le_bytes());
            }
        }
    }

    /// Caches the replies of a section that was executed from sequence number `first` on.
    pub(crate) fn remember(&mut self, session: u64, block: Block) {
        if let Some(session) = self.known.get_mut(&session)
            && block.count > 0
        {
            session.last = block.end() - 1;
            session.blocks.push_back(block);
        }
    }

    /// The last executed sequence number of a session.
    pub(crate) fn last(&self, session: u64) -> Option<u64> {
        self.known.get(&session).filter(|session| !session.is_forgotten()).map(|session| session.last)
    }

    pub(crate) fn len(&self) -> usize {
        self.known.values().filter(|session| !session.is_forgotten()).count()
    }

    /// Bytes of all cached replies.
    pub(crate) fn remembered_bytes(&self) -> usize {
        self.known.values().flat_map(|session| &session.blocks).map(|block| block.replies.len()).sum()
    }

    /// All sessions in id order, including the tombstones of expired ones.
    pub(crate) fn iter(&self) -> impl ExactSizeIterator<Item = (u64, &ShardSession)> {
        self.known.iter().map(|(id, session)| (*id, session))
    }

    /// Inserts a session from a snapshot.
    pub(crate) fn restore(&mut self, id: u64, session: ShardSession) {
        self.known.insert(id, session);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn head(first_sequence: u64, count: u32, watermark: u64) -> SectionHead {
        SectionHead { session: 7, first_sequence, count, watermark, ..SectionHead::default() }
    }

    fn framed(texts: &[&str]) -> Bytes {
        let mut bytes = Vec::new();
        for text in texts {
            bytes.extend_from_slice(&(text.len() as u32).to_le_bytes());
            bytes.extend_from_slice(text.as_bytes());
        }
        bytes.into()
    }

    fn answer(sessions: &Sessions, sequence: u64) -> Vec<u8> {
        let mut replies = Vec::new();
        sessions.answer(7, sequence, &mut replies);
        replies
    }

    #[test]
    fn sequences_are_executed_once_and_answered_again() {
        let mut sessions = Sessions::default();
        assert_eq!(sessions.admit(&head(2, 1, 0), 0), SectionAdmission::Expired);
        assert_eq!(sessions.admit(&head(1, 2, 0), 0), SectionAdmission::Execute { remembered: 0 });
        sessions.remember(7, Block { first: 1, count: 2, replies: framed(&["a", "bb"]) });
        assert_eq!(sessions.admit(&head(4, 1, 0), 0), SectionAdmission::Gap { expected: 3 });
        assert_eq!(sessions.admit(&head(2, 3, 0), 0), SectionAdmission::Execute { remembered: 1 });
        sessions.remember(7, Block { first: 3, count: 2, replies: framed(&["c", "d"]) });
        assert_eq!(sessions.admit(&head(1, 2, 0), 0), SectionAdmission::Execute { remembered: 2 });
        assert_eq!(answer(&sessions, 2), framed(&["bb"]));
        assert_eq!(answer(&sessions, 4), framed(&["d"]));
        assert_eq!(sessions.last(7), Some(4));
    }

    #[test]
    fn a_read_overtaken_by_a_later_command_is_refused() {
        let mut sessions = Sessions::default();
        let read = SectionHead { first_sequence: 2, watermark: 7, count: 1, ..SectionHead::default() };
        assert_eq!(sessions.admit(&read, 0), SectionAdmission::Execute { remembered: 0 });
        for sequence in 1..=2 {
            assert_eq!(sessions.admit(&read, 0), SectionAdmission::Execute { remembered: 0 });
            sessions.admit(&head(sequence, 1, 0), 0);
            sessions.remember(7, Block { first: sequence, count: 1, replies: framed(&["a"]) });
        }
        assert_eq!(sessions.admit(&read, 0), SectionAdmission::Overtaken);
    }

    #[test]
    fn a_watermark_forgets_and_says_so() {
        let mut sessions = Sessions::default();
        sessions.admit(&head(1, 1, 0), 0);
        sessions.remember(7, Block { first: 1, count: 1, replies: framed(&["a"]) });
        sessions.admit(&head(2, 1, 1), 0);
        sessions.remember(7, Block { first: 2, count: 1, replies: framed(&["b"]) });
        assert_eq!(sessions.remembered_bytes(), 5);
        assert!(answer(&sessions, 1)[4..].starts_with(b"-ERR "));
        assert_eq!(answer(&sessions, 2), framed(&["b"]));
    }

    #[test]
    fn an_idle_session_is_forgotten() {
        let mut sessions = Sessions::default();
        sessions.admit(&head(1, 1, 0), 1000);
        sessions.sweep(1000, IDLE_MS_MAX, Feature::SessionTombstones.format());
        assert_eq!(sessions.len(), 1);
        sessions.sweep(IDLE_MS_MAX, IDLE_MS_MAX + SWEEP_MS, Feature::SessionTombstones.format());
        assert_eq!((sessions.last(7), sessions.len()), (None, 0));
        // A retry of the first command must not start the session again.
        assert_eq!(sessions.admit(&head(1, 1, 0), IDLE_MS_MAX), SectionAdmission::Expired);
        let read = SectionHead { first_sequence: 2, watermark: 7, count: 1, ..SectionHead::default() };
        assert_eq!(sessions.admit(&read, IDLE_MS_MAX), SectionAdmission::Overtaken);
    }

    #[test]
    fn the_last_forgotten_sessions_leave_traces() {
        let mut sessions = Sessions::default();
        let begin = |id| SectionHead { session: id, ..head(1, 1, 0) };
        let count = TRACES as u64 + 5;
        for id in 1..=count {
            sessions.admit(&begin(id), id * SWEEP_MS);
            sessions.sweep(id * SWEEP_MS, (id + 1) * SWEEP_MS, Feature::SessionTombstones.format());
        }
        let later = (count + 100) * SWEEP_MS;
        sessions.sweep(0, later, Feature::SessionTombstones.format());
        assert_eq!((sessions.known.len(), sessions.len()), (TRACES, 0));
        assert_eq!(sessions.admit(&begin(count), later), SectionAdmission::Expired);
        assert_eq!(sessions.admit(&begin(1), later), SectionAdmission::Execute { remembered: 0 });
    }
}

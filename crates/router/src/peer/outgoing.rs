//! Schedules the requests of a stream: small ones are batched into one message, and large ones are sent in pieces so
//! that others can overtake them.

use std::collections::{BTreeMap, VecDeque};

use meridian_proto::exec::ExecRequest;

use crate::limits::{ENTRY_ROOM, PIECE_BYTES};

/// A message holds at most this many bytes of commands, unless it is a single request.
const MESSAGE_CLOSED_AT: usize = ENTRY_ROOM;
/// A message holds at most this many whole requests.
const MESSAGE_REQUESTS: usize = 1024;

/// Requests that are waiting to be sent to one node.
#[derive(Debug, Default)]
pub(super) struct OutgoingRequests {
    /// Requests in the order of submission.
    waiting: VecDeque<ExecRequest>,
    /// The unsent remainders of large requests, at most one per shard. Their pieces are sent round-robin.
    large: VecDeque<ExecRequest>,
    /// By shard, the requests that must not overtake its large request.
    behind: BTreeMap<u32, BlockedRequests>,
}

/// Requests that wait until the large request of their shard has been sent.
#[derive(Debug, Default)]
struct BlockedRequests {
    requests: VecDeque<ExecRequest>,
    /// At least one of the requests is a read.
    reads: bool,
}

impl OutgoingRequests {
    pub(super) fn push(&mut self, request: ExecRequest) {
        self.waiting.push_back(request);
    }

    pub(super) fn is_empty(&self) -> bool {
        self.waiting.is_empty() && self.large.is_empty()
    }

    /// Whether more requests may join the next message.
    pub(super) fn has_room(&self) -> bool {
        self.waiting.len() < MESSAGE_REQUESTS
    }

    /// Builds the next message, which is empty only if no request is left.
    pub(super) fn message(&mut self) -> Vec<ExecRequest> {
        let mut message = Vec::with_capacity(self.waiting.len().min(MESSAGE_REQUESTS));
        let mut bytes = 0;
        while message.len() < MESSAGE_REQUESTS
            && let Some(request) = self.next_whole()
        {
            bytes += request.commands.len();
            if bytes > MESSAGE_CLOSED_AT && !message.is_empty() {
                self.waiting.push_front(request);
                break;
            }
            message.push(request);
        }
        message.extend(self.next_piece());
        message
    }

    /// Takes the next request that is sent in one piece and need not wait for a large one.
    fn next_whole(&mut self) -> Option<ExecRequest> {
        loop {
            let request = self.waiting.pop_front()?;
            let is_cut = request.commands.len() > PIECE_BYTES;
            let large = self.large.iter().position(|large| large.shard == request.shard);
            if let Some(at) = large {
                let overtakes =
                    !is_cut && may_overtake(&request, &self.large[at], self.behind.get(&request.shard));
                if request.attempt > self.large[at].attempt {
                    // Responses to the earlier attempt would be ignored, so drop its requests.
                    self.large.remove(at);
                    self.behind.remove(&request.shard);
                } else if !overtakes {
                    let behind = self.behind.entry(request.shard).or_default();
                    behind.reads |= request.session == 0;
                    behind.requests.push_back(request);
                    continue;
                }
            }
            if !is_cut {
                return Some(request);
            }
            self.large.push_back(request);
        }
    }

    fn next_piece(&mut self) -> Option<ExecRequest> {
        let mut large = self.large.pop_front()?;
        let commands = large.commands.split_to(large.commands.len().min(PIECE_BYTES));
        let rest = large.commands.len() as u64;
        let offset = large.offset;
        large.offset += commands.len() as u64;
        let piece = ExecRequest { commands, offset, rest, ..large.clone() };
        if rest > 0 {
            self.large.push_back(large);
        } else {
            let behind = self.behind.remove(&large.shard).unwrap_or_default();
            behind.requests.into_iter().rev().for_each(|request| self.waiting.push_front(request));
        }
        Some(piece)
    }
}

/// Whether a request may be executed before an earlier, large request of its shard. A read that must see a write is
/// either logged after it or has a position in the session's order (`first_sequence`), so other reads may overtake
/// writes. No command overtakes a read, whether that is the large request or waits behind it: the same client may have
/// sent both.
fn may_overtake(request: &ExecRequest, large: &ExecRequest, behind: Option<&BlockedRequests>) -> bool {
    let has_no_place = request.session == 0 && request.first_sequence == 0;
    let passes_a_read = large.session == 0 || behind.is_some_and(|behind| behind.reads);
    request.count == 0 || has_no_place && !passes_a_read
}

#[cfg(test)]
mod tests {
    use super::*;

    fn request(ticket: u64, shard: u32, session: u64, length: usize) -> ExecRequest {
        ExecRequest {
            ticket,
            shard,
            session,
            attempt: 1,
            count: 1,
            commands: vec![ticket as u8; length].into(),
            ..ExecRequest::default()
        }
    }

    fn outgoing(requests: impl IntoIterator<Item = ExecRequest>) -> OutgoingRequests {
        let mut outgoing = OutgoingRequests::default();
        requests.into_iter().for_each(|request| outgoing.push(request));
        outgoing
    }

    /// Drains all messages. Returns the ticket of each request in them, and whether more pieces of it follow.
    fn messages(outgoing: &mut OutgoingRequests) -> Vec<Vec<(u64, bool)>> {
        let next = || (!outgoing.is_empty()).then(|| outgoing.message());
        let short = |message: Vec<ExecRequest>| {
            message.iter().map(|request| (request.ticket, request.rest > 0)).collect()
        };
        std::iter::from_fn(next).map(short).collect()
    }

    #[test]
    fn a_large_request_lets_other_shards_and_reads_pass_and_no_write() {
        let mut outgoing = outgoing([
            request(1, 1, 7, 2 * PIECE_BYTES + 1),
            request(2, 1, 7, 10),
            request(3, 1, 0, 10),
            request(4, 2, 7, 10),
            request(5, 2, 7, PIECE_BYTES + 1),
        ]);
        assert_eq!(
            messages(&mut outgoing),
            [
                vec![(3, false), (4, false), (1, true)],
                vec![(5, true)],
                vec![(1, true)],
                vec![(5, false)],
                vec![(1, false)],
                vec![(2, false)],
            ]
        );
    }

    #[test]
    fn nothing_but_questions_passes_a_large_read() {
        let probe = ExecRequest { count: 0, ..request(4, 1, 0, 0) };
        let mut outgoing =
            outgoing([request(1, 1, 0, PIECE_BYTES + 1), request(2, 1, 0, 10), request(3, 1, 7, 10), probe]);
        assert_eq!(
            messages(&mut outgoing),
            [vec![(4, false), (1, true)], vec![(1, false)], vec![(2, false), (3, false)]]
        );
    }

    #[test]
    fn a_read_that_has_its_place_among_the_writes_passes_no_large_one() {
        let script = ExecRequest { first_sequence: 2, watermark: 7, ..request(2, 1, 0, 10) };
        let mut outgoing = outgoing([request(1, 1, 7, PIECE_BYTES + 1), script]);
        assert_eq!(messages(&mut outgoing), [vec![(1, true)], vec![(1, false)], vec![(2, false)]]);
    }

    #[test]
    fn a_large_read_waits_for_the_large_write_of_its_shard_and_later_reads_for_both() {
        let mut outgoing = outgoing([
            request(1, 1, 7, 2 * PIECE_BYTES + 1),
            request(2, 1, 0, PIECE_BYTES + 1),
            request(3, 1, 0, 10),
        ]);
        assert_eq!(
            messages(&mut outgoing),
            [
                vec![(1, true)],
                vec![(1, true)],
                vec![(1, false)],
                vec![(2, true)],
                vec![(2, false)],
                vec![(3, false)],
            ]
        );
    }

    #[test]
    fn a_piece_says_how_much_comes_before_and_after_it() {
        const PIECE: u64 = PIECE_BYTES as u64;
        let mut outgoing = outgoing([request(1, 1, 7, 2 * PIECE_BYTES + 1)]);
        let pieces: Vec<_> = (0..3)
            .flat_map(|_| outgoing.message())
            .map(|piece| (piece.offset, piece.commands.len() as u64, piece.rest))
            .collect();
        assert_eq!(pieces, [(0, PIECE, PIECE + 1), (PIECE, PIECE, 1), (2 * PIECE, 1, 0)]);
        assert!(outgoing.is_empty());
    }

    #[test]
    fn a_retry_replaces_the_unsent_rest_of_the_earlier_attempt() {
        let mut outgoing = outgoing([request(1, 1, 7, 3 * PIECE_BYTES), request(2, 1, 7, 10)]);
        assert_eq!(outgoing.message().len(), 1);
        for ticket in [3, 4] {
            outgoing.push(ExecRequest { attempt: 2, ..request(ticket, 1, 7, 10) });
        }
        assert_eq!(messages(&mut outgoing), [vec![(3, false), (4, false)]]);
    }

    #[test]
    fn a_message_is_closed_by_its_size() {
        let fitting = MESSAGE_CLOSED_AT / PIECE_BYTES;
        let mut outgoing = outgoing((0..=fitting as u64).map(|ticket| request(ticket, 1, 7, PIECE_BYTES)));
        assert_eq!(messages(&mut outgoing).iter().map(Vec::len).collect::<Vec<_>>(), [fitting, 1]);
    }
}

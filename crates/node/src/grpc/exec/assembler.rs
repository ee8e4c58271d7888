//! Reassembles large requests that arrive in pieces.

use std::collections::BTreeMap;

use bytes::{Bytes, BytesMut};
use meridian_proto::exec::ExecRequest;
use meridian_router::limits::PART_BYTES;

/// The incomplete requests of one stream, by shard. A proxy sends at most one large request per shard at a time.
#[derive(Debug, Default)]
pub(super) struct RequestAssembler(BTreeMap<u32, PartialRequest>);

#[derive(Debug)]
struct PartialRequest {
    ticket: u64,
    attempt: u64,
    commands: BytesMut,
}

impl RequestAssembler {
    /// Adds a piece, and returns the request once it is complete. If the request exceeds `PART_BYTES` or an earlier
    /// piece is missing, returns it without commands so that it is refused.
    pub(super) fn join(&mut self, mut request: ExecRequest) -> Option<ExecRequest> {
        let begun = self.0.get(&request.shard);
        if request.offset > 0 {
            let continues = |begun: &PartialRequest| {
                begun.ticket == request.ticket && begun.commands.len() as u64 == request.offset
            };
            if !begun.is_some_and(continues) {
                request.commands = Bytes::new();
                return Some(request);
            }
        } else if request.rest == 0 && begun.is_none_or(|begun| begun.attempt >= request.attempt) {
            // An unsplit request. If a large one is incomplete, this is a read or a probe that overtakes it.
            return Some(request);
        }
        // Unless this piece is a continuation, the proxy has started a new attempt: discard the incomplete request.
        let removed = self.0.remove(&request.shard);
        let begun = if request.offset > 0 { removed } else { None };
        let mut commands = begun.map(|begun| begun.commands).unwrap_or_default();
        let length = commands.len().saturating_add(request.commands.len());
        let rest = usize::try_from(request.rest).unwrap_or(usize::MAX);
        if length.saturating_add(rest) > PART_BYTES {
            request.commands = Bytes::new();
            return Some(request);
        }
        // Allocate only for the bytes received, not for the announced remainder.
        commands.extend_from_slice(&request.commands);
        if rest > 0 {
            let partial = PartialRequest { ticket: request.ticket, attempt: request.attempt, commands };
            self.0.insert(request.shard, partial);
            return None;
        }
        request.commands = commands.freeze();
        Some(request)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn piece(ticket: u64, attempt: u64, commands: &'static [u8], rest: u64) -> ExecRequest {
        ExecRequest { ticket, attempt, shard: 1, commands: commands.into(), rest, ..ExecRequest::default() }
    }

    fn after(offset: u64, piece: ExecRequest) -> ExecRequest {
        ExecRequest { offset, ..piece }
    }

    fn joined(arriving: &mut RequestAssembler, request: ExecRequest) -> Option<(u64, Bytes)> {
        arriving.join(request).map(|request| (request.ticket, request.commands))
    }

    #[test]
    fn pieces_make_a_request_and_others_pass_it_by() {
        let mut arriving = RequestAssembler::default();
        assert_eq!(joined(&mut arriving, piece(1, 1, b"abc", 5)), None);
        assert_eq!(joined(&mut arriving, piece(2, 1, b"read", 0)), Some((2, "read".into())));
        let elsewhere = ExecRequest { shard: 2, ..piece(1, 1, b"else", 0) };
        assert_eq!(joined(&mut arriving, elsewhere), Some((1, "else".into())));
        assert_eq!(joined(&mut arriving, after(3, piece(1, 1, b"def", 2))), None);
        assert_eq!(joined(&mut arriving, after(6, piece(1, 1, b"gh", 0))), Some((1, "abcdefgh".into())));
        assert!(arriving.0.is_empty());
    }

    #[test]
    fn another_attempt_takes_the_place_of_one_that_broke_off() {
        let mut arriving = RequestAssembler::default();
        assert_eq!(joined(&mut arriving, piece(1, 1, b"abc", 5)), None);
        assert_eq!(joined(&mut arriving, piece(9, 2, b"xy", 1)), None);
        assert_eq!(joined(&mut arriving, after(2, piece(9, 2, b"z", 0))), Some((9, "xyz".into())));
        assert_eq!(joined(&mut arriving, piece(10, 2, b"abc", 5)), None);
        assert_eq!(joined(&mut arriving, piece(11, 3, b"small", 0)), Some((11, "small".into())));
        assert!(arriving.0.is_empty());
    }

    #[test]
    fn more_than_a_part_may_hold_is_not_gathered() {
        let mut arriving = RequestAssembler::default();
        let refused = joined(&mut arriving, piece(1, 1, b"abc", u64::MAX));
        assert_eq!(refused, Some((1, Bytes::new())));
        assert!(arriving.0.is_empty());
    }

    #[test]
    fn a_piece_whose_beginning_is_missing_is_refused() {
        let mut arriving = RequestAssembler::default();
        assert_eq!(joined(&mut arriving, after(3, piece(1, 1, b"def", 0))), Some((1, Bytes::new())));
        assert_eq!(joined(&mut arriving, piece(2, 1, b"abc", 5)), None);
        for (ticket, offset) in [(1, 3), (2, 4)] {
            let refused = joined(&mut arriving, after(offset, piece(ticket, 1, b"d", 1)));
            assert_eq!(refused, Some((ticket, Bytes::new())));
        }
        assert_eq!(joined(&mut arriving, after(3, piece(2, 1, b"defgh", 0))), Some((2, "abcdefgh".into())));
        assert!(arriving.0.is_empty());
    }

    #[test]
    fn a_small_piece_allocates_little_regardless_of_the_announced_length() {
        let mut arriving = RequestAssembler::default();
        assert_eq!(joined(&mut arriving, piece(1, 1, b"abc", PART_BYTES as u64 - 3)), None);
        assert!(arriving.0[&1].commands.capacity() < 1024);
    }
}

//! Bounds the commands that a connection has in flight, by one window of bytes.
//!
//! The window limits the memory of requests and replies. It also keeps a bulk load waiting in its socket, because a write's
//! deadline counts from its read. A command therefore counts with the bytes of its request, and with its expected reply or the
//! price of its place, whichever is more.

use meridian_command::{CommandSpec, Flags};

/// A connection reads no further while its unanswered batches count this many bytes.
pub(super) const WINDOW_BYTES: usize = 8 << 20;
/// The place of a command whose work is about constant. A batch holds some thousands of them.
const FAST_PLACE_BYTES: usize = 1 << 10;
/// The place of a command whose work may grow with the data, and of a batch.
const SLOW_PLACE_BYTES: usize = 8 << 10;
/// The place of a query, which no shard can defer when its replies are not read.
pub(super) const QUERY_PLACE_BYTES: usize = 64 << 10;

/// The price of a command's place.
#[inline]
pub(super) fn place_bytes(spec: &CommandSpec) -> usize {
    let is_fast = spec.flags.contains(Flags::FAST) || spec.docs.complexity.starts_with("O(1)");
    if is_fast { FAST_PLACE_BYTES } else { SLOW_PLACE_BYTES }
}

/// The bytes with which a batch counts.
#[inline]
pub(super) fn batch_bytes(requests: usize, expected_replies: usize, places: usize) -> usize {
    SLOW_PLACE_BYTES + requests + expected_replies.max(places)
}

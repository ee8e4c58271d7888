//! The interface through which a connection reads a client's commands, independent of the transport.

use meridian_command::ReplyError;
use meridian_resp::RequestLimits;

use crate::{DatabaseState, idempotency::ScopedIdempotencyKey, session::Session};

/// The used and free space of an input buffer, in bytes.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct InputFill {
    pub(crate) bytes: usize,
    pub(crate) free: usize,
}

/// The ordered requests of one client. A [`Connection`](super::Connection) reads commands from it without knowing the
/// transport.
pub(crate) trait Requests: Send {
    /// Advances to the next command. Returns false if no complete one has arrived yet.
    ///
    /// # Errors
    /// Fails on a protocol error, which the client gets as its last reply.
    fn advance(&mut self, limits: &RequestLimits) -> Result<bool, ReplyError>;

    /// The words of the current command.
    fn words(&self) -> impl ExactSizeIterator<Item = &[u8]>;

    /// Whether the current command closes the connection without a reply. `limit` is the maximum size of a request in
    /// bytes.
    fn is_turned_away(&self, words: &[&[u8]], limit: u64, session: &Session, db: &DatabaseState) -> bool;

    /// The idempotency key of the current command, if it has one.
    fn key(&self) -> Option<ScopedIdempotencyKey> {
        None
    }

    /// Saves the position before the next command, so that [`Requests::back`] can return to it.
    fn mark(&mut self);

    /// Rewinds to before the current command, which will be read again.
    fn back(&mut self);

    /// Frees the input of the commands that have been consumed.
    fn forget(&mut self);

    /// The offset of the next command among the buffered input bytes.
    fn position(&self) -> usize {
        0
    }

    /// The number of buffered input bytes, and the free space in the buffer.
    fn buffered(&self) -> InputFill;

    /// Waits for more input and returns the number of bytes received; 0 at the end of input. The future is
    /// cancellation safe.
    fn more(&mut self) -> impl Future<Output = usize> + Send;

    /// Whether further commands may arrive.
    fn is_stream(&self) -> bool {
        false
    }
}

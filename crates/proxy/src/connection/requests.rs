//! Where the commands of a client come from.

use meridian_command::ReplyError;
use meridian_resp::Limits;

use crate::{DatabaseState, idempotency::IdempotencyKey, session::Session};

/// The fill of an input buffer, in bytes.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct InputFill {
    pub(crate) bytes: usize,
    pub(crate) free: usize,
}

/// The requests of one client, in their order. A [`Connection`](super::Connection) takes commands from here and does not
/// know how they came.
pub(crate) trait Requests: Send {
    /// Goes on to the next command; false if there is none yet.
    ///
    /// # Errors
    /// If what has come is no command. The client gets the error as its last reply.
    fn advance(&mut self, limits: &Limits) -> Result<bool, ReplyError>;

    /// The words of the command at hand.
    fn words(&self) -> impl ExactSizeIterator<Item = &[u8]>;

    /// Whether the command at hand ends the connection without an answer.
    fn is_turned_away(&self, words: &[&[u8]], session: &Session, db: &DatabaseState) -> bool;

    /// The idempotency key of the command at hand, if it comes with one.
    fn key(&self) -> Option<IdempotencyKey> {
        None
    }

    /// Notes that [`Requests::back`] may be called once the next command is at hand.
    fn mark(&mut self);

    /// Goes back to before the command at hand: it will come again.
    fn back(&mut self);

    /// Lets go of the commands that were taken.
    fn forget(&mut self);

    /// How many bytes wait to be taken, and how many more there is room for.
    fn buffered(&self) -> InputFill;

    /// Waits for more, and answers how many bytes came; 0 if the client sends nothing more. Nothing is lost when the
    /// future is dropped.
    fn more(&mut self) -> impl Future<Output = usize> + Send;
}

//! Parses RESP requests and replies. The crate is sans-IO: the caller owns the buffers and the sockets.
//!
//! The server side is [`RequestParser`], which is hand-written because it runs for every command. It resumes where it
//! stopped, yields ranges instead of copies, never allocates based on a declared length, and does not recurse. The
//! client side is [`Value`]. [`ReplyScanner`] first checks that a reply is complete, and `redis-protocol` then decodes
//! only its leaves, because that library's decoder recurses and would overflow the stack on a hostile reply. Replies
//! are written by [`meridian_command::ReplyWriter`].

mod number;
mod reply;
mod request;
mod value;

pub use reply::{Elements, Malformed, ReplyScanner, elements, reply_length};
pub use request::{Progress, ProtocolError, RequestLimits, RequestParser};
pub use value::{Value, decode, write_command};

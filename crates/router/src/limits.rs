//! Size limits of commands, log entries and messages. The limits are derived from each other, so that data accepted at
//! one stage fits into the next.

/// The most databases in one request for the positions of copies.
pub const POSITIONS_MAX: usize = 1000;
/// The maximum size of a log entry, including headers. The log rejects larger ones.
pub const ENTRY_BYTES: usize = 1 << 30;
/// The space that an entry or a message reserves in addition to the commands of its largest part.
pub const ENTRY_ROOM: usize = 1 << 20;
/// The maximum size of the encoded commands of one part. Larger parts are rejected before they are sent.
pub const PART_BYTES: usize = ENTRY_BYTES - ENTRY_ROOM;
/// Larger requests and responses are sent in pieces of this size, so that small ones can overtake them.
pub const PIECE_BYTES: usize = 256 << 10;
/// The maximum size of a message that a process accepts from another. Requests stay below half of it; responses may
/// also list all keys that an entry has changed.
pub const MESSAGE_BYTES: usize = 2 * ENTRY_BYTES;

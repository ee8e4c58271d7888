//! Encodes the arguments and replies with which a live migration writes to a database that follows its source.
//!
//! A *group* is one command of the source, or one of its transactions. A shard applies a group together with the
//! position after it. Numbers are little endian.

/// The maximum length of [`FollowPosition::replication_id`], in bytes.
pub const REPLICATION_ID_BYTES_MAX: usize = 128;

const COPYING: u8 = 1;
const RESTARTS: u8 = 2;
const DAMAGED: u8 = 4;

/// A place in the replication stream of a source.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct FollowPosition {
    /// The replication id that the offset belongs to.
    pub replication_id: String,
    /// The replication offset of the last byte that is applied. `PSYNC` asks for the next one.
    pub offset: u64,
    /// The numbered database that the stream has selected there.
    pub db_index: u8,
}

/// A shard's progress in the stream of one source.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct FollowState {
    /// The id of the only writer that may send groups.
    pub session: u64,
    /// The number of that session's groups that are applied.
    pub groups: u64,
    /// The position after the last group.
    pub position: FollowPosition,
    /// Whether the shard has all keys that the source had at the position.
    pub is_complete: bool,
    /// Whether a group was applied in part. Only a new copy clears this.
    pub is_damaged: bool,
}

impl FollowState {
    /// Encodes the state: `session u64 | groups u64 | offset u64 | db_index u8 | flags u8 | replication_id`.
    pub fn encode(&self) -> Vec<u8> {
        let numbers = [self.session, self.groups, self.position.offset].map(u64::to_le_bytes);
        let flags = if self.is_complete { 0 } else { COPYING } | if self.is_damaged { DAMAGED } else { 0 };
        [numbers.as_flattened(), &[self.position.db_index, flags], self.position.replication_id.as_bytes()]
            .concat()
    }

    /// Decodes the output of [`FollowState::encode`]; `None` if it is malformed.
    pub fn decode(mut bytes: &[u8]) -> Option<FollowState> {
        let session = number(&mut bytes)?;
        let groups = number(&mut bytes)?;
        let offset = number(&mut bytes)?;
        let [db_index, flags] = take(&mut bytes)?;
        let position = FollowPosition { replication_id: replication_id(bytes)?.to_owned(), offset, db_index };
        let is_complete = flags & COPYING == 0;
        let is_damaged = flags & DAMAGED != 0;
        Some(FollowState { session, groups, position, is_complete, is_damaged })
    }
}

/// The first argument of `FOLLOW` and of `FOLLOW-BEGIN`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct FollowHead<'a> {
    /// The number of the source's server.
    pub source: u16,
    /// See [`FollowState::session`].
    pub session: u64,
    /// The number of the session's groups before the first one of this command.
    pub from: u64,
    /// The replication id of all groups of this command.
    pub replication_id: &'a str,
}

impl<'a> FollowHead<'a> {
    /// Encodes the head: `source u16 | session u64 | from u64 | replication_id`.
    pub fn encode(&self) -> Vec<u8> {
        let numbers = [self.session, self.from].map(u64::to_le_bytes);
        [&self.source.to_le_bytes(), numbers.as_flattened(), self.replication_id.as_bytes()].concat()
    }

    /// Decodes the output of [`FollowHead::encode`]; `None` if it is malformed.
    pub fn decode(mut bytes: &'a [u8]) -> Option<FollowHead<'a>> {
        let source = u16::from_le_bytes(take(&mut bytes)?);
        let session = number(&mut bytes)?;
        let from = number(&mut bytes)?;
        Some(FollowHead { source, session, from, replication_id: replication_id(bytes)? })
    }
}

/// Describes one group of a `FOLLOW`.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct FollowGroup {
    /// The offset after the group.
    pub offset: u64,
    /// The numbered database that is selected after the group.
    pub db_index: u8,
    /// Whether the copy is still incomplete after the group.
    pub is_copying: bool,
    /// Whether the group removes all keys of the source, for a new copy.
    pub restarts: bool,
    /// The length of the group's records in bytes; 0 for a group that only moves the position.
    pub bytes: u32,
}

impl FollowGroup {
    /// The length of an encoded group.
    pub const BYTES: usize = 14;

    /// Encodes the group: `offset u64 | bytes u32 | db_index u8 | flags u8`.
    pub fn encode(&self) -> [u8; FollowGroup::BYTES] {
        let mut out = [0; FollowGroup::BYTES];
        out[..8].copy_from_slice(&self.offset.to_le_bytes());
        out[8..12].copy_from_slice(&self.bytes.to_le_bytes());
        out[12] = self.db_index;
        out[13] = if self.is_copying { COPYING } else { 0 } | if self.restarts { RESTARTS } else { 0 };
        out
    }

    /// Decodes the output of [`FollowGroup::encode`].
    pub fn decode(encoded: &[u8; FollowGroup::BYTES]) -> FollowGroup {
        let [offset @ .., a, b, c, d, db_index, flags] = *encoded;
        FollowGroup {
            offset: u64::from_le_bytes(offset),
            db_index,
            is_copying: flags & COPYING != 0,
            restarts: flags & RESTARTS != 0,
            bytes: u32::from_le_bytes([a, b, c, d]),
        }
    }
}

fn take<const N: usize>(bytes: &mut &[u8]) -> Option<[u8; N]> {
    let (first, rest) = bytes.split_first_chunk()?;
    *bytes = rest;
    Some(*first)
}

fn number(bytes: &mut &[u8]) -> Option<u64> {
    take(bytes).map(u64::from_le_bytes)
}

fn replication_id(bytes: &[u8]) -> Option<&str> {
    std::str::from_utf8(bytes).ok().filter(|replication_id| replication_id.len() <= REPLICATION_ID_BYTES_MAX)
}

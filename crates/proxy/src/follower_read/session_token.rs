//! Tracks the log index that a client has seen on each shard, and encodes these positions as a session token.
//!
//! HTTP clients have no connection that could hold the positions, so they pass the token from one request to the next.
//! Redis clients can carry it to another connection.
//!
//! **Invariant.** A reply is never older than the client's earlier reads and writes. Each of those has come from a shard
//! that owned the key by the session's slot version, at a log index up to the session's position on that shard. So a
//! follower may answer if it is chosen by routes of at least that version, has applied the move that brought it the slots,
//! and has reached the position. Positions therefore stay valid when slots move.
//!
//! A position is 0 on a shard that the client has not used, unless [`SessionPositions::has_more`] makes it unknown. Then the
//! leader has to answer: it has applied everything that was ever acknowledged. Only its reply makes the position known again.
//!
//! A position is the shard's log index at the time the reply was sent. It may be a few entries later than the state in
//! the reply, and also covers replies to other clients of this process. It is never earlier.

use std::time::Duration;

use meridian_topology::{ClusterId, DatabaseId, ShardId};

/// Version of the token format, stored in the first byte.
const VERSION: u8 = 1;
/// Flags in the second byte.
const HAS_MORE: u8 = 1;
const IS_RELIABLE: u8 = 2;
/// The slot version of a database whose slots have never moved.
const FIRST_SLOT_VERSION: u64 = 1;
/// Maximum size of a token in bytes: 256 characters in base64.
pub const TOKEN_BYTES: usize = 192;

/// The cluster and database that a token is valid for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct TokenScope {
    pub(crate) cluster: ClusterId,
    pub(crate) database: DatabaseId,
}

/// Identifies the tokens that a session had followed when it sent a command.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct FollowedTokens(u64);

/// The log index that one client has seen on each shard.
#[derive(Debug, Default)]
pub(crate) struct SessionPositions {
    /// Shards and their log indexes, most recently used first.
    known: Vec<(ShardId, u64)>,
    /// The client may also have seen shards that are missing from `known`.
    has_more: bool,
    followed: FollowedTokens,
    /// Number of tokens issued so far. Wraps around.
    made: u16,
    /// Upper bound on the staleness of the client's last read.
    age: Duration,
    /// The highest slot version by which a command of the client may have been routed; 0: none yet.
    slot_version: u64,
}

impl SessionPositions {
    /// Routes of an earlier slot version may lead to a former owner of keys that the client has seen.
    pub(crate) fn slot_version(&self) -> u64 {
        self.slot_version
    }

    /// Records that a command may have been routed by this slot version.
    pub(crate) fn note_routes(&mut self, slot_version: u64) {
        self.slot_version = self.slot_version.max(slot_version);
    }

    /// The log index that a replica of the shard must have applied to serve this client. `None`: the index is unknown,
    /// so the leader has to answer.
    pub(crate) fn of(&self, shard: ShardId) -> Option<u64> {
        let known = self.known.iter().find(|(known, _)| *known == shard).map(|(_, index)| *index);
        known.or((!self.has_more).then_some(0))
    }

    /// The value to pass to [`SessionPositions::advance_to_leader`] for a command that is sent now.
    pub(crate) fn followed(&self) -> FollowedTokens {
        self.followed
    }

    /// Forgets all shards but the `owners` at a slot version, unless the client has seen a later one. If the positions on
    /// all owners are known, none is unknown any more.
    pub(crate) fn keep_only(
        &mut self,
        slot_version: u64,
        owners: impl ExactSizeIterator<Item = ShardId> + Clone,
    ) {
        if slot_version >= self.slot_version && (self.has_more || self.known.len() > owners.len()) {
            self.slot_version = slot_version;
            self.known.retain(|(shard, _)| owners.clone().any(|owner| owner == *shard));
            self.has_more &= self.known.len() < owners.len();
        }
    }

    /// Records an upper bound on the staleness of the current read.
    pub(crate) fn note_age(&mut self, age: Duration) {
        self.age = age;
    }

    /// The staleness last recorded by [`SessionPositions::note_age`].
    pub(crate) fn age(&self) -> Duration {
        self.age
    }

    /// Issues the token that the client should send with its next request. `client` is the client's id. Tokens always
    /// differ, because clients take an unchanged token to mean that nothing was written.
    ///
    /// If not all positions fit, the token keeps the most recently used shards and sets its `has_more` flag.
    pub(crate) fn token(&mut self, scope: TokenScope, client: u64) -> Vec<u8> {
        self.made = self.made.wrapping_add(1);
        let mut token = Vec::with_capacity(TOKEN_BYTES);
        token.extend([VERSION, 0]);
        token.extend(origin(scope));
        token.extend((client as u32).to_le_bytes());
        token.extend(self.made.to_le_bytes());
        if self.slot_version > FIRST_SLOT_VERSION {
            // The meta group holds no keys, so its id is free to mark the slot version.
            put_varint(&mut token, u64::from(ShardId::META.0));
            put_varint(&mut token, self.slot_version);
        }
        let mut fit = 0;
        for (shard, index) in &self.known {
            let before = token.len();
            put_varint(&mut token, u64::from(shard.0));
            put_varint(&mut token, *index);
            if token.len() > TOKEN_BYTES {
                token.truncate(before);
                break;
            }
            fit += 1;
        }
        self.has_more |= fit < self.known.len();
        // Drop the positions that did not fit, so that this process keeps no more than the token carries.
        self.known.truncate(fit);
        token[1] = IS_RELIABLE | if self.has_more { HAS_MORE } else { 0 };
        token
    }

    /// Merges a token that the client obtained elsewhere. A malformed token, or one of another cluster or database, is
    /// ignored.
    pub(crate) fn follow(&mut self, scope: TokenScope, token: &[u8]) {
        if let Some(other) = SessionPositions::of_token(scope, token) {
            self.merge(&other);
        }
    }

    /// Like [`SessionPositions::follow`], for a client whose session is only its token. Positions that an earlier token has
    /// left unknown would otherwise spread to the tokens of all clients that share the connection.
    pub(crate) fn resume(&mut self, scope: TokenScope, token: &[u8]) {
        let Some(other) = SessionPositions::of_token(scope, token) else { return };
        if std::mem::take(&mut self.has_more) {
            self.known.clear();
        }
        self.merge(&other);
    }

    fn of_token(scope: TokenScope, token: &[u8]) -> Option<SessionPositions> {
        let token = SessionToken::parse(token).filter(|token| token.origin == origin(scope))?;
        let SessionToken { has_more, is_reliable, positions: mut known, .. } = token;
        let versions = known.extract_if(.., |(shard, _)| *shard == ShardId::META).map(|(_, version)| version);
        let slot_version = versions.max().unwrap_or_default();
        if !is_reliable {
            known.clear();
        }
        let has_more = has_more || !is_reliable;
        Some(SessionPositions { known, has_more, slot_version, ..SessionPositions::default() })
    }

    /// A position stays known only if both sessions know it.
    fn merge(&mut self, other: &SessionPositions) {
        self.followed.0 += 1;
        self.note_routes(other.slot_version);
        for (shard, index) in &other.known {
            match self.known.iter_mut().find(|(known, _)| known == shard) {
                Some((_, known)) => *known = (*index).max(*known),
                None if self.has_more => {}
                None => self.known.push((*shard, *index)),
            }
        }
        if other.has_more {
            self.known.retain(|(shard, _)| other.of(*shard).is_some());
            self.has_more = true;
        }
    }

    /// Records that a reply to the client may reflect the shard's log up to `index`. An unknown position stays unknown.
    pub(crate) fn advance(&mut self, shard: ShardId, index: u64) {
        match self.known.iter().position(|(known, _)| *known == shard) {
            Some(at) => {
                self.known[at].1 = index.max(self.known[at].1);
                self.known[..=at].rotate_right(1);
            }
            None if self.has_more || index == 0 => {}
            None => self.known.insert(0, (shard, index)),
        }
    }

    /// Like [`SessionPositions::advance`], for a reply of the shard's leader. It covers all that the client had seen when the
    /// command was sent, but not a token that it has followed since.
    pub(crate) fn advance_to_leader(&mut self, shard: ShardId, index: u64, when_sent: FollowedTokens) {
        if index == 0 {
            // Without an index, only the leader is known to have the reply's state.
            self.has_more = true;
        } else if self.has_more && when_sent == self.followed && self.of(shard).is_none() {
            self.known.insert(0, (shard, index));
        } else {
            self.advance(shard, index);
        }
    }
}

/// The bytes that bind a token to its cluster and database.
fn origin(scope: TokenScope) -> [u8; 8] {
    let [cluster, database] = [scope.cluster.0 as u32, scope.database.0].map(u32::to_le_bytes);
    let mut origin = [0; 8];
    origin[..4].copy_from_slice(&cluster);
    origin[4..].copy_from_slice(&database);
    origin
}

/// The contents of a session token.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SessionToken {
    /// The low half of the cluster id and the database id, as little-endian bytes.
    pub origin: [u8; 8],
    /// The bearer may have seen shards that `positions` does not name.
    pub has_more: bool,
    /// False for tokens of versions before 0.7, whose positions may be too low.
    pub is_reliable: bool,
    /// The log index seen of each shard. The entry of [`ShardId::META`] holds the slot version instead.
    pub positions: Vec<(ShardId, u64)>,
}

impl SessionToken {
    /// Parses untrusted bytes. `None` if they are malformed, of another version, or longer than [`TOKEN_BYTES`].
    pub fn parse(token: &[u8]) -> Option<SessionToken> {
        if token.len() > TOKEN_BYTES {
            return None;
        }
        let rest = token.strip_prefix(&[VERSION])?;
        let (flags, rest) = rest.split_first()?;
        let (origin, rest) = rest.split_first_chunk()?;
        // Skip the client id and the token's serial number.
        let mut rest = rest.get(6..)?;
        let mut positions = Vec::new();
        while !rest.is_empty() {
            let shard = u32::try_from(take_varint(&mut rest)?).ok()?;
            positions.push((ShardId(shard), take_varint(&mut rest)?));
        }
        let has_more = flags & HAS_MORE != 0;
        let is_reliable = flags & IS_RELIABLE != 0;
        Some(SessionToken { origin: *origin, has_more, is_reliable, positions })
    }
}

fn put_varint(buffer: &mut Vec<u8>, mut value: u64) {
    while value >= 0x80 {
        buffer.push(value as u8 | 0x80);
        value >>= 7;
    }
    buffer.push(value as u8);
}

fn take_varint(rest: &mut &[u8]) -> Option<u64> {
    let mut value = 0_u64;
    for shift in (0..u64::BITS).step_by(7) {
        let (byte, behind) = rest.split_first()?;
        *rest = behind;
        let part = u64::from(byte & 0x7f);
        if part << shift >> shift != part {
            return None;
        }
        value |= part << shift;
        if byte & 0x80 == 0 {
            return Some(value);
        }
    }
    None
}

#[cfg(test)]
mod tests {
    use super::*;

    const SCOPE: TokenScope = TokenScope { cluster: ClusterId(7), database: DatabaseId(1) };

    fn seen(shards: &[(u32, u64)]) -> SessionPositions {
        let mut positions = SessionPositions::default();
        for (shard, index) in shards.iter() {
            positions.advance(ShardId(*shard), *index);
        }
        positions
    }

    fn known(positions: &SessionPositions) -> Vec<(u32, u64)> {
        positions.known.iter().map(|(shard, index)| (shard.0, *index)).collect()
    }

    #[test]
    fn a_token_carries_positions_to_another_process() {
        let mut first = seen(&[(1, 5), (2, u64::MAX), (1, 300)]);
        let token = first.token(SCOPE, 9);
        assert_ne!(token, first.token(SCOPE, 9), "no two are equal");
        let mut second = seen(&[(3, 1), (2, 4)]);
        second.follow(SCOPE, &token);
        assert_eq!(known(&second), [(2, u64::MAX), (3, 1), (1, 300)]);
        second.advance(ShardId(1), 299);
        assert_eq!((known(&second)[0], second.has_more), ((1, 300), false), "it never goes back");
    }

    #[test]
    fn foreign_and_malformed_tokens_are_ignored() {
        let token = seen(&[(1, 300)]).token(SCOPE, 9);
        let mut positions = SessionPositions::default();
        for other in [
            TokenScope { cluster: ClusterId(8), ..SCOPE },
            TokenScope { database: DatabaseId::DEFAULT, ..SCOPE },
        ] {
            positions.follow(other, &token);
        }
        for cut in 0..token.len() {
            // A truncated token is either malformed or has no positions.
            positions.follow(SCOPE, &token[..cut]);
        }
        let later = [&[VERSION + 1][..], &token[1..]].concat();
        let endless = [&token[..], &[0xff; 30]].concat();
        for garbage in [&b""[..], b"my-new-sync-token", &later, &endless, &[1; 4000]] {
            positions.follow(SCOPE, garbage);
        }
        assert_eq!((known(&positions), positions.has_more), (Vec::new(), false));
    }

    #[test]
    fn with_more_shards_than_fit_a_token_says_that_there_are_others() {
        let shards: Vec<(u32, u64)> = (1..=64).map(|shard| (shard, 1 << 40)).collect();
        let mut positions = seen(&shards);
        let token = positions.token(SCOPE, 9);
        assert!(token.len() <= TOKEN_BYTES && token.len() > TOKEN_BYTES - 8, "{}", token.len());
        let mut next = SessionPositions::default();
        next.follow(SCOPE, &token);
        assert!(next.has_more);
        let named = known(&next);
        assert!(named.len() > 20 && named[0] == (64, 1 << 40) && named[1].0 == 63, "{named:?}");
    }

    #[test]
    fn a_shard_that_reports_no_index_is_untracked() {
        let mut positions = seen(&[(1, 0)]);
        assert_eq!(positions.of(ShardId(1)), Some(0), "it has not answered");
        positions.advance_to_leader(ShardId(1), 0, positions.followed());
        assert_eq!(positions.of(ShardId(1)), None);
    }

    #[test]
    fn positions_stay_valid_when_slots_move() {
        let mut moved = seen(&[(2, 5)]);
        moved.note_routes(3);
        let mut client = seen(&[(1, 10)]);
        client.follow(SCOPE, &moved.token(SCOPE, 1));
        client.follow(SCOPE, &seen(&[(1, 12)]).token(SCOPE, 1));
        assert_eq!((client.slot_version(), of_three(&client)), (3, [Some(12), Some(5), Some(0)]));
    }

    #[test]
    fn a_position_that_either_session_lacks_is_unknown_after_a_merge() {
        let partial = || SessionPositions { has_more: true, ..seen(&[(1, 10)]) };
        let whole = || seen(&[(1, 20), (2, 5)]);
        for (mut own, mut other) in [(partial(), whole()), (whole(), partial())] {
            own.follow(SCOPE, &other.token(SCOPE, 1));
            assert_eq!(of_three(&own), [Some(20), None, None]);
        }
        let mut shared = partial();
        shared.resume(SCOPE, &whole().token(SCOPE, 1));
        assert_eq!(of_three(&shared), [Some(20), Some(5), Some(0)]);
    }

    #[test]
    fn after_a_token_of_an_older_version_only_later_replies_of_leaders_count() {
        let mut old = seen(&[(1, 10)]).token(SCOPE, 1);
        old[1] = 0;
        let mut client = seen(&[(1, 7), (2, 7)]);
        let before = client.followed();
        client.follow(SCOPE, &old);
        client.advance(ShardId(1), 8);
        client.advance_to_leader(ShardId(2), 8, before);
        assert_eq!(of_three(&client), [None; 3]);
        client.advance_to_leader(ShardId(2), 9, client.followed());
        assert_eq!(of_three(&client), [None, Some(9), None]);
    }

    #[test]
    fn former_owners_are_forgotten_with_the_routes_that_lead_to_them() {
        let mut client = SessionPositions { has_more: true, slot_version: 2, ..seen(&[(1, 10), (2, 5)]) };
        client.keep_only(1, [ShardId(1)].into_iter());
        assert_eq!(of_three(&client), [Some(10), Some(5), None]);
        client.keep_only(3, [ShardId(2), ShardId(3)].into_iter());
        assert_eq!((client.slot_version(), of_three(&client)), (3, [None, Some(5), None]));
        client.keep_only(4, [ShardId(2)].into_iter());
        assert_eq!((client.slot_version(), of_three(&client)), (4, [Some(0), Some(5), Some(0)]));
    }

    fn of_three(positions: &SessionPositions) -> [Option<u64>; 3] {
        [1, 2, 3].map(|shard| positions.of(ShardId(shard)))
    }
}

//! Tracks the log index that a client has seen on each shard, and encodes these positions as a session token.
//!
//! HTTP clients have no connection that could hold the positions, so they pass the token from one request to the next.
//! Redis clients can carry it to another connection.
//!
//! **Invariant.** A reply is never older than the client's earlier reads and writes. A leader has applied everything
//! that was ever acknowledged. A follower may answer only after it has applied the log up to the client's position on
//! that shard. If there is no position and [`SessionPositions::has_more`] is set, the leader has to answer. A position
//! refers to one shard's log, so a slot move in the database discards all positions, and the next read goes to
//! the leader.
//!
//! A position is the shard's log index at the time the reply was sent. It may be a few entries later than the state in
//! the reply, and also covers replies to other clients of this process. It is never earlier.

use std::{sync::Arc, time::Duration};

use meridian_router::{Link, RoutingTable, plan::Plan};
use meridian_topology::{ClusterId, DatabaseId, ShardId};

/// Version of the token format, stored in the first byte.
const VERSION: u8 = 1;
/// The slot version of a database whose slots have never moved.
const FIRST_SLOT_VERSION: u64 = 1;
/// Maximum size of a token in bytes: 256 characters in base64.
pub const TOKEN_BYTES: usize = 192;

/// The cluster and database that a token is valid for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct TokenScope {
    pub(crate) cluster: ClusterId,
    pub(crate) database: DatabaseId,
    /// The newest slot version of the database that this process knows.
    pub(crate) slot_version: u64,
}

/// The log index that one client has seen on each shard.
#[derive(Debug, Default)]
pub(crate) struct SessionPositions {
    /// Shards and their log indexes, most recently used first.
    known: Vec<(ShardId, u64)>,
    /// The client may also have seen shards that are missing from `known`.
    has_more: bool,
    /// Shards that the client has used and whose current index is not yet merged into `known`.
    touched: Vec<Arc<Link>>,
    /// Number of tokens issued so far. Wraps around.
    made: u16,
    /// Upper bound on the staleness of the client's last read.
    age: Duration,
    /// The slot version that `known` refers to; 0: none yet.
    slot_version: u64,
}

impl SessionPositions {
    /// Records that a command is sent to the shards of `plan`.
    pub(crate) fn touch_all(&mut self, plan: &Plan, table: &RoutingTable, database: DatabaseId) {
        self.moved(table.slot_version(database));
        match plan {
            Plan::One(link) | Plan::Within { link, .. } => self.touch(table.link(*link)),
            Plan::Split(split) => split.shares.iter().for_each(|share| self.touch(table.link(share.link))),
            // A scan may continue on the next shard, and the random shard is not chosen yet.
            Plan::All | Plan::Random | Plan::Cursor { .. } => {
                table.owners(database).for_each(|link| self.touch(table.link(link)));
            }
        }
    }

    /// Records that a command is sent to this shard.
    pub(crate) fn touch(&mut self, link: &Arc<Link>) {
        if !self.touched.iter().any(|known| known.shard() == link.shard()) {
            self.touched.push(Arc::clone(link));
        }
    }

    /// Assumes that the client has seen every reply that these shards have sent to this process so far.
    pub(crate) fn touch_answered<'l>(&mut self, links: impl Iterator<Item = &'l Arc<Link>>) {
        links.filter(|link| link.index() > 0).for_each(|link| self.touch(link));
    }

    fn settle(&mut self) {
        for link in std::mem::take(&mut self.touched) {
            self.advance(link.shard(), link.index());
        }
    }

    /// Advances to this slot version if it is newer, discarding the positions of the old one. Returns the newest
    /// version that the client has seen.
    pub(crate) fn moved(&mut self, slot_version: u64) -> u64 {
        if slot_version > self.slot_version {
            if self.slot_version > 0 {
                self.known.clear();
                self.touched.clear();
                self.has_more = true;
            }
            self.slot_version = slot_version;
        }
        self.slot_version
    }

    /// The log index that a replica of the shard must have applied to serve this client. `None`: the index is unknown,
    /// so the leader has to answer.
    pub(crate) fn of(&mut self, shard: ShardId) -> Option<u64> {
        self.settle();
        let known = self.known.iter().find(|(known, _)| *known == shard).map(|(_, index)| *index);
        known.or((!self.has_more).then_some(0))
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
        let slot_version = self.moved(scope.slot_version);
        self.settle();
        self.made = self.made.wrapping_add(1);
        let mut token = Vec::with_capacity(TOKEN_BYTES);
        token.extend([VERSION, 0]);
        token.extend(origin(scope));
        token.extend((client as u32).to_le_bytes());
        token.extend(self.made.to_le_bytes());
        if slot_version > FIRST_SLOT_VERSION {
            // The meta group holds no keys, so its id is free to mark the slot version.
            put_varint(&mut token, u64::from(ShardId::META.0));
            put_varint(&mut token, slot_version);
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
        token[1] = u8::from(self.has_more);
        token
    }

    /// Merges a token that the client obtained elsewhere. A malformed token, or one of another cluster or database, is
    /// ignored.
    pub(crate) fn follow(&mut self, scope: TokenScope, token: &[u8]) {
        let token = SessionToken::parse(token).filter(|token| token.origin == origin(scope));
        let Some(SessionToken { has_more, positions: mut seen, .. }) = token else { return };
        let version = seen.extract_if(.., |(shard, _)| *shard == ShardId::META).map(|(_, version)| version);
        let version = version.max().unwrap_or(FIRST_SLOT_VERSION);
        if self.moved(version.max(scope.slot_version)) > version {
            // Slots have moved since the token was issued, so its positions are void.
            self.has_more = true;
            return;
        }
        self.has_more |= has_more;
        for (shard, index) in seen {
            match self.known.iter_mut().find(|(known, _)| *known == shard) {
                Some((_, known)) => *known = index.max(*known),
                None => self.known.push((shard, index)),
            }
        }
    }

    /// Records that a reply to the client reflects the shard's log up to `index`.
    pub(crate) fn advance(&mut self, shard: ShardId, index: u64) {
        if let Some((first, known)) = self.known.first_mut()
            && *first == shard
        {
            *known = index.max(*known);
            return;
        }
        let known = self.known.iter().position(|(known, _)| *known == shard);
        let before = known.map_or(0, |at| self.known.remove(at).1);
        if index == 0 && before == 0 {
            // The leader runs an older version that does not report its index.
            self.has_more = true;
        } else {
            self.known.insert(0, (shard, index.max(before)));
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
        let (has_more, rest) = rest.split_first()?;
        let (origin, rest) = rest.split_first_chunk()?;
        // Skip the client id and the token's serial number.
        let mut rest = rest.get(6..)?;
        let mut positions = Vec::new();
        while !rest.is_empty() {
            let shard = u32::try_from(take_varint(&mut rest)?).ok()?;
            positions.push((ShardId(shard), take_varint(&mut rest)?));
        }
        Some(SessionToken { origin: *origin, has_more: *has_more != 0, positions })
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

    const SCOPE: TokenScope = TokenScope { cluster: ClusterId(7), database: DatabaseId(1), slot_version: 1 };

    fn seen(shards: &[(u32, u64)]) -> SessionPositions {
        let mut positions = SessionPositions::default();
        shards.iter().for_each(|(shard, index)| positions.advance(ShardId(*shard), *index));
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
        let positions = seen(&[(1, 0)]);
        assert!(positions.known.is_empty() && positions.has_more);
    }

    #[test]
    fn when_the_database_has_moved_the_leader_answers_first() {
        let moved = |slot_version| TokenScope { slot_version, ..SCOPE };
        let mut client = seen(&[(1, 10)]);
        assert_eq!((client.moved(1), client.of(ShardId(1))), (1, Some(10)));
        assert_eq!((client.moved(2), client.of(ShardId(1)), client.of(ShardId(2))), (2, None, None));
        client.advance(ShardId(2), 5);
        assert_eq!(client.of(ShardId(2)), Some(5));
        let token = client.token(moved(2), 1);
        // Another process that has not learned of the slot move yet.
        let mut other = SessionPositions::default();
        other.follow(moved(1), &token);
        assert_eq!((other.moved(1), other.of(ShardId(2)), other.of(ShardId(1))), (2, Some(5), None));
        // A process that knows of the slot move discards the positions of an older token.
        let old = seen(&[(1, 10)]).token(moved(1), 1);
        let mut other = SessionPositions::default();
        other.follow(moved(2), &old);
        assert_eq!((other.of(ShardId(1)), other.of(ShardId(2))), (None, None));
    }
}

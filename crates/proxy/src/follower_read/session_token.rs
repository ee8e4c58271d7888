//! How far a client has seen every shard. Clients over HTTP have no connection that would keep this for them: they carry it
//! from one request to the next, as a token. Those of Redis may take it along to another connection.
//!
//! **Invariant.** What a client is answered is never older than what it has seen or written before. Leaders have applied
//! whatever was ever answered. A replica that answers reads must have applied the client's position of that shard first.
//! Where there is none and [`SessionPositions::has_more`], the leader has to answer. A position means a shard's log. So when the
//! database has moved, all are forgotten: the first read after that goes to the leader.
//!
//! An index is that of the shard when the reply was on its way, so it may be a few entries later than what the reply shows,
//! and covers what this process was answered for other clients too. Never is it earlier.

use std::{sync::Arc, time::Duration};

use meridian_router::{Link, Table, plan::Plan};
use meridian_topology::{ClusterId, DatabaseId, ShardId};

/// First byte of a token.
const VERSION: u8 = 1;
/// The version of slots that have never moved.
const FIRST_SLOT_VERSION: u64 = 1;
/// A token has no more bytes than this: 256 characters in base64.
pub const TOKEN_BYTES: usize = 192;

/// Where a token was made, and for what.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct TokenScope {
    pub(crate) cluster: ClusterId,
    pub(crate) database: DatabaseId,
    /// The newest version of its slots that is known here.
    pub(crate) slot_version: u64,
}

/// See the module.
#[derive(Debug, Default)]
pub(crate) struct SessionPositions {
    /// The shards that the client has had to do with last come first.
    known: Vec<(ShardId, u64)>,
    /// The client may have seen something of shards that are not among `known`.
    has_more: bool,
    /// Shards that it has had to do with since the last token.
    touched: Vec<Arc<Link>>,
    /// Tokens made so far.
    made: u16,
    /// How old what it has read last was at most.
    age: Duration,
    /// The version of the database's slots that `known` is about; 0: none yet.
    slot_version: u64,
}

impl SessionPositions {
    /// A command goes where the plan says.
    pub(crate) fn touch_all(&mut self, plan: &Plan, table: &Table, database: DatabaseId) {
        self.moved(table.slot_version(database));
        match plan {
            Plan::One(link) | Plan::Within { link, .. } => self.touch(table.link(*link)),
            Plan::Split(split) => split.shares.iter().for_each(|share| self.touch(table.link(share.link))),
            // A scan may go on at the next shard, and who is drawn is not known yet.
            Plan::All | Plan::Random | Plan::Cursor { .. } => {
                table.owners(database).for_each(|link| self.touch(table.link(link)));
            }
        }
    }

    /// A command goes to this shard.
    pub(crate) fn touch(&mut self, link: &Arc<Link>) {
        if !self.touched.iter().any(|known| known.shard() == link.shard()) {
            self.touched.push(Arc::clone(link));
        }
    }

    /// The client may have seen all that these shards have answered to this process so far.
    pub(crate) fn touch_answered<'l>(&mut self, links: impl Iterator<Item = &'l Arc<Link>>) {
        links.filter(|link| link.index() > 0).for_each(|link| self.touch(link));
    }

    fn settle(&mut self) {
        for link in std::mem::take(&mut self.touched) {
            self.advance(link.shard(), link.index());
        }
    }

    /// The database's slots have this version, or the client has seen a later one, which is returned. What was known of an
    /// earlier one says nothing any more.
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

    /// How far a replica of the shard must be for the client. `None`: that is not known, and the leader has to answer.
    pub(crate) fn of(&mut self, shard: ShardId) -> Option<u64> {
        self.settle();
        let known = self.known.iter().find(|(known, _)| *known == shard).map(|(_, index)| *index);
        known.or((!self.has_more).then_some(0))
    }

    /// What the client reads now was the newest so short a time ago.
    pub(crate) fn note_age(&mut self, age: Duration) {
        self.age = age;
    }

    /// See [`SessionPositions::note_age`].
    pub(crate) fn age(&self) -> Duration {
        self.age
    }

    /// The token that the client is to send with its next request. No two are equal: clients take a token that stays the same
    /// for a sign that nothing was written. `client` is its id.
    ///
    /// Has the client seen more shards than there is room for, the token has those that it has had to do with last, and says
    /// that there are others.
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
            // No data is in the meta group: in its place stands the version.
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
        // Others keep it no longer than the client does.
        self.known.truncate(fit);
        token[1] = u8::from(self.has_more);
        token
    }

    /// Takes over what the client has seen elsewhere. What is no token of this cluster and database says nothing.
    pub(crate) fn follow(&mut self, scope: TokenScope, token: &[u8]) {
        let token = SessionToken::parse(token).filter(|token| token.origin == origin(scope));
        let Some(SessionToken { has_more, positions: mut seen, .. }) = token else { return };
        let version = seen.extract_if(.., |(shard, _)| *shard == ShardId::META).map(|(_, version)| version);
        let version = version.max().unwrap_or(FIRST_SLOT_VERSION);
        if self.moved(version.max(scope.slot_version)) > version {
            // The database has moved since.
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

    /// The client is answered something that contains the shard's log up to here.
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
            // Its leader is of an earlier version and does not say.
            self.has_more = true;
        } else {
            self.known.insert(0, (shard, index.max(before)));
        }
    }
}

/// Bytes that tokens of another cluster or database do not have.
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
        // The client, and which of its tokens it is.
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
    fn what_is_no_token_of_this_place_says_nothing() {
        let token = seen(&[(1, 300)]).token(SCOPE, 9);
        let mut positions = SessionPositions::default();
        for other in [
            TokenScope { cluster: ClusterId(8), ..SCOPE },
            TokenScope { database: DatabaseId::DEFAULT, ..SCOPE },
        ] {
            positions.follow(other, &token);
        }
        for cut in 0..token.len() {
            // Without its last bytes it says less, or nothing.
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
    fn a_shard_that_does_not_tell_its_index_is_among_the_others() {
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
        // Elsewhere nobody has heard of it yet.
        let mut other = SessionPositions::default();
        other.follow(moved(1), &token);
        assert_eq!((other.moved(1), other.of(ShardId(2)), other.of(ShardId(1))), (2, Some(5), None));
        // And a token from before says nothing where it has.
        let old = seen(&[(1, 10)]).token(moved(1), 1);
        let mut other = SessionPositions::default();
        other.follow(moved(2), &old);
        assert_eq!((other.of(ShardId(1)), other.of(ShardId(2))), (None, None));
    }
}

//! The large encoding of sorted sets: members with numeric ids, a hash table for lookup by member, and a tree for
//! their order.

use std::{cmp::Ordering, ops::Range};

use siphasher::sip::SipHasher13;

use super::{
    chunks::Chunks,
    order,
    table::{IndexCell, MemberIndex},
    tree::{Tree, TreeEntry},
};
use crate::{budget::tally, value::copying::long_bytes};

/// A member of more bytes than this keeps its id.
const MOVED_BYTES_MAX: usize = 512;

#[derive(Clone, Debug)]
struct ScoredMember {
    bytes: Box<[u8]>,
    /// NaN if the id is vacant.
    score: f64,
}

/// A large sorted set.
///
/// A member's id is its index in `members`, and is not replicated state. When a member is removed, the last one takes
/// over its id, so every removal costs about the same. A long member stays in its place, because moving it would hash
/// it; the id is then vacant until a new member takes it.
#[derive(Clone, Debug)]
pub(super) struct Large {
    seed: u64,
    members: Chunks<ScoredMember>,
    /// A stack of the ids without a member. The last id has one; those beyond it are left for [`Large::add`] to drop.
    vacant: Chunks<u32>,
    member_bytes: usize,
    /// The part of them in [long](long_bytes) members.
    long_bytes: usize,
    table: MemberIndex,
    tree: Tree,
}

/// A point-in-time copy of a large sorted set's members in order. It shares memory with the set, copy-on-write.
#[derive(Clone, Debug)]
pub(crate) struct Ranked {
    pub(in crate::value) seed: u64,
    members: Chunks<ScoredMember>,
    tree: Tree,
}

impl Ranked {
    pub(in crate::value) fn len(&self) -> usize {
        self.tree.len()
    }

    /// Calls `each` with the members of these ranks and their scores.
    pub(in crate::value) fn visit(&self, ranks: Range<usize>, mut each: impl FnMut(&[u8], f64)) {
        self.tree.visit(ranks, false, &mut |entry| {
            each(&self.members[entry.id as usize].bytes, entry.score);
            true
        });
    }
}

impl Large {
    pub(super) fn freeze(&self) -> Ranked {
        Ranked { seed: self.seed, members: self.members.clone(), tree: self.tree.clone() }
    }

    pub(super) fn member_bytes(&self) -> usize {
        self.member_bytes
    }

    pub(super) fn long_bytes(&self) -> usize {
        self.long_bytes
    }

    /// `seed` keys the table's hash function, and must be kept secret from clients.
    pub(super) fn new(seed: u64) -> Large {
        Large {
            seed,
            members: Chunks::new(),
            vacant: Chunks::new(),
            member_bytes: 0,
            long_bytes: 0,
            table: MemberIndex::default(),
            tree: Tree::default(),
        }
    }

    pub(super) fn seed(&self) -> u64 {
        self.seed
    }

    pub(super) fn len(&self) -> usize {
        self.tree.len()
    }

    pub(super) fn heap_size(&self) -> usize {
        self.members.heap_size()
            + self.vacant.heap_size()
            + self.member_bytes
            + self.table.heap_size()
            + self.tree.heap_size()
    }

    fn hash(&self, member: &[u8]) -> u32 {
        let hasher = SipHasher13::new_with_keys(self.seed, !self.seed);
        ((hasher.hash(member) >> 32) as u32).max(1)
    }

    fn member(&self, id: u32) -> &ScoredMember {
        &self.members[id as usize]
    }

    fn locate(&self, member: &[u8]) -> (u32, Result<usize, usize>) {
        let hash = self.hash(member);
        (hash, self.table.locate(hash, |id| *self.member(id).bytes == *member))
    }

    pub(super) fn score(&self, member: &[u8]) -> Option<f64> {
        let position = self.locate(member).1.ok()?;
        Some(self.member(self.table.at(position)).score)
    }

    pub(super) fn rank_where(&self, is_before: impl Fn(f64, &[u8]) -> bool) -> usize {
        self.tree.rank_where(&|entry| is_before(entry.score, &self.member(entry.id).bytes))
    }

    /// The rank that `member` has, or would have, with `score`.
    fn rank(&self, score: f64, member: &[u8]) -> usize {
        self.rank_where(|other, bytes| order((other, bytes), (score, member)) == Ordering::Less)
    }

    pub(super) fn set(&mut self, member: &[u8], score: f64) {
        let (hash, position) = self.locate(member);
        let id = match position {
            Ok(position) => {
                let id = self.table.at(position);
                let old = self.member(id).score;
                self.tree.remove(self.rank(old, member));
                self.members[id as usize].score = score;
                id
            }
            Err(position) => {
                let id = self.add(member, score);
                self.table.insert(position, IndexCell { hash, id });
                id
            }
        };
        let Large { members, tree, .. } = self;
        let is_before = |entry: &TreeEntry| {
            let other = &members[entry.id as usize];
            order((entry.score, &other.bytes), (score, member)) == Ordering::Less
        };
        tree.insert(TreeEntry { score, id }, &is_before);
    }

    fn add(&mut self, member: &[u8], score: f64) -> u32 {
        self.member_bytes += member.len();
        self.long_bytes += long_bytes(member.len());
        let member = ScoredMember { bytes: member.into(), score };
        while let Some(top) = self.vacant.len().checked_sub(1) {
            let id = self.vacant[top];
            self.vacant.swap_remove(top);
            if (id as usize) < self.members.len() {
                self.members[id as usize] = member;
                return id;
            }
        }
        let id = u32::try_from(self.members.len()).expect("four billion members do not fit in memory");
        self.members.push(member);
        id
    }

    pub(super) fn remove(&mut self, member: &[u8]) -> bool {
        let Ok(position) = self.locate(member).1 else { return false };
        let score = self.member(self.table.at(position)).score;
        let rank = self.rank(score, member);
        self.remove_at(rank);
        true
    }

    pub(super) fn remove_range(&mut self, range: Range<usize>) {
        for _ in range.start..range.end.min(self.len()) {
            self.remove_at(range.start);
        }
    }

    fn remove_at(&mut self, rank: usize) {
        let Some(TreeEntry { id, .. }) = self.tree.remove(rank) else { return };
        let bytes = std::mem::take(&mut self.members[id as usize].bytes);
        // The member's bytes have been moved out, so its cell is matched by id.
        if let Ok(position) = self.table.locate(self.hash(&bytes), |other| other == id) {
            self.table.remove(position);
        }
        self.member_bytes -= bytes.len();
        self.long_bytes -= long_bytes(bytes.len());
        if self.members[self.members.len() - 1].bytes.len() > MOVED_BYTES_MAX {
            self.members[id as usize].score = f64::NAN;
            self.vacant.push(id);
            return;
        }
        self.renumber_last(id);
        self.members.swap_remove(id as usize);
        while let Some(last) =
            self.members.len().checked_sub(1).filter(|last| self.members[*last].score.is_nan())
        {
            self.members.swap_remove(last);
        }
    }

    /// Gives the last member the id of a removed one, in the tree and in the table.
    fn renumber_last(&mut self, id: u32) {
        let last = self.members.len() as u32 - 1;
        if last == id {
            return;
        }
        let ScoredMember { bytes, score } = self.member(last);
        let rank = self.rank(*score, bytes);
        let hash = self.hash(bytes);
        self.tree.renumber(rank, id);
        if let Ok(position) = self.table.locate(hash, |other| other == last) {
            self.table.renumber(position, id);
        }
    }

    pub(super) fn visit<'a>(
        &'a self,
        range: Range<usize>,
        reverse: bool,
        each: &mut impl FnMut(&'a [u8], f64) -> bool,
    ) {
        self.tree.visit(range, reverse, &mut |entry| each(&self.member(entry.id).bytes, entry.score));
    }

    pub(super) fn scan(&self, cursor: u64, count: usize) -> (Vec<(&[u8], f64)>, u64) {
        let mut found: Vec<(u32, &[u8], f64)> = Vec::new();
        let mut next = 0;
        let Ok(from) = u32::try_from(cursor) else { return (Vec::new(), 0) };
        for cell in self.table.iter_from(from) {
            if found.len() >= count && found.last().is_some_and(|last| last.0 != cell.hash) {
                next = u64::from(cell.hash);
                break;
            }
            let member = self.member(cell.id);
            tally::charge(8);
            found.push((cell.hash, &member.bytes, member.score));
        }
        // The table order of members with equal hashes depends on its history, so they are sorted for determinism.
        found.sort_by_key(|(hash, member, _)| (*hash, *member));
        (found.into_iter().map(|(_, member, score)| (member, score)).collect(), next)
    }
}

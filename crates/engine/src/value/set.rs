//! The set type, with three encodings: integers only, small, and large. Settings define the size thresholds. From the
//! first expiry of a member on, a set is a [`enum@Hash`] with empty values. An expired member counts as absent, which is why
//! read methods take the current time. A write has reclaimed such members before it looks, so it passes 0.
//!
//! Clients can observe the encoding, and a set never converts back to a smaller one, so the encoding is replicated
//! state.

use meridian_command::number::parse_i64;

use super::{
    Collection, FieldExpiry, Hash, Packed,
    dictionary::{DRAW, Dictionary},
    hash,
    intset::IntSet,
    packed::{Formed, Item, Items, Text},
};
use crate::{
    budget::tally,
    local::Footprint,
    random::Random,
    settings::EngineSettings,
    snapshot::{CorruptSnapshot, Input},
    value::Amount,
};

/// A set in one of its encodings.
#[derive(Clone, Debug)]
pub(crate) enum Set {
    Integers(IntSet),
    Packed(Packed),
    Table(Box<Dictionary>),
    Expiring(Box<Hash>),
}

impl Default for Set {
    fn default() -> Set {
        Set::Integers(IntSet::default())
    }
}

const INTEGERS: u8 = 0;
const PACKED: u8 = 1;
const TABLE: u8 = 2;
const EXPIRING: u8 = 3;

impl Collection for Set {
    fn amount(&self) -> Amount {
        let bytes = match self {
            Set::Integers(_) => self.len(0) * 8,
            Set::Packed(packed) => packed.bytes().len(),
            Set::Table(table) => table.text_bytes(),
            Set::Expiring(hash) => return hash.amount(),
        };
        Amount { elements: self.len(0), bytes }
    }

    fn is_empty(&self) -> bool {
        match self {
            Set::Integers(integers) => integers.is_empty(),
            Set::Packed(packed) => packed.is_empty(),
            Set::Table(table) => table.is_empty(),
            Set::Expiring(hash) => hash.is_empty(),
        }
    }

    fn price_per_argument(&self) -> usize {
        match self {
            Set::Packed(_) => 10 + self.len(0) / 4,
            Set::Expiring(hash) => 10 + hash.price_per_argument(),
            _ => 22,
        }
    }

    fn heap_size(&self) -> Footprint {
        match self {
            Set::Integers(integers) => Footprint::of(integers.heap_size()),
            Set::Packed(packed) => Footprint::of(packed.heap_size()),
            Set::Table(table) => Footprint::of(size_of::<Dictionary>()) + table.heap_size(),
            Set::Expiring(hash) => Footprint::of(size_of::<Hash>()) + hash.heap_size(),
        }
    }

    fn encoding_name(&self, settings: &EngineSettings) -> &'static str {
        match self {
            Set::Integers(_) => "intset",
            Set::Packed(_) => "listpack",
            Set::Table(_) => "hashtable",
            Set::Expiring(hash) => hash.encoding_name(settings),
        }
    }

    fn small_parts(&self) -> Option<(u8, &[u8])> {
        match self {
            Set::Integers(integers) => Some((INTEGERS, integers.bytes())),
            Set::Packed(packed) => Some((PACKED, packed.bytes())),
            Set::Table(_) | Set::Expiring(_) => None,
        }
    }

    fn from_small_parts(form: u8, bytes: &[u8]) -> Option<Set> {
        match form {
            INTEGERS => Some(Set::Integers(IntSet::from_bytes(bytes))),
            PACKED => Some(Set::Packed(Packed::from_bytes(bytes))),
            _ => None,
        }
    }

    fn encode(&self, out: &mut Vec<u8>) {
        match self {
            Set::Integers(integers) => {
                out.push(INTEGERS);
                integers.encode(out);
            }
            Set::Packed(packed) => {
                out.push(PACKED);
                packed.encode(out);
            }
            Set::Table(table) => {
                out.push(TABLE);
                table.encode(out);
            }
            Set::Expiring(hash) => {
                out.push(EXPIRING);
                hash.encode(out);
            }
        }
    }

    fn decode(input: &mut Input<'_>) -> Result<Set, CorruptSnapshot> {
        let set = match input.byte()? {
            INTEGERS => Set::Integers(IntSet::decode(input)?),
            PACKED => Set::Packed(Packed::decode(input)?),
            TABLE => Set::Table(Box::new(Dictionary::decode(input)?)),
            EXPIRING => Set::Expiring(Box::new(Hash::decode(input)?)),
            _ => return Err(CorruptSnapshot::Malformed),
        };
        if set.is_empty() { Err(CorruptSnapshot::Malformed) } else { Ok(set) }
    }

    fn next_due(&self, after_ms: u64) -> Option<u64> {
        self.expiring()?.next_due(after_ms)
    }

    fn is_visible(&self, at_ms: u64) -> bool {
        self.expiring().is_none_or(|hash| hash.is_visible(at_ms))
    }

    fn reclaim(&mut self, now_ms: u64, count_max: usize) -> usize {
        if let Set::Expiring(hash) = self { hash.reclaim(now_ms, count_max) } else { 0 }
    }
}

/// An iterator over the members of a set.
pub(crate) enum SetMembers<'a> {
    Integers(&'a IntSet, usize),
    Packed(Items<'a>),
    Table(Box<dyn Iterator<Item = Text<'a>> + 'a>),
}

impl<'a> Iterator for SetMembers<'a> {
    type Item = Text<'a>;

    fn next(&mut self) -> Option<Text<'a>> {
        tally::charge(if matches!(self, SetMembers::Table(_)) { 0 } else { 2 });
        match self {
            SetMembers::Integers(integers, index) => {
                *index += 1;
                integers.get(*index - 1).map(|number| Item::Integer(number).text())
            }
            SetMembers::Packed(items) => items.next().map(Item::text),
            SetMembers::Table(members) => members.next(),
        }
    }
}

impl Set {
    /// The snapshot encoding tags and the table, if the set is large.
    pub(super) fn table(&self) -> Option<(&'static [u8], &Dictionary)> {
        match self {
            Set::Table(table) => Some((&[TABLE], table)),
            Set::Expiring(hash) => Some((&[EXPIRING, hash::TABLE], hash.table()?.1)),
            Set::Integers(_) | Set::Packed(_) => None,
        }
    }

    /// Whether a lookup takes constant time.
    pub(crate) fn is_large(&self) -> bool {
        self.table().is_some()
    }

    /// The members as fields, if one of them has ever had an expiry.
    pub(crate) fn expiring(&self) -> Option<&Hash> {
        if let Set::Expiring(hash) = self { Some(hash) } else { None }
    }

    /// The expiry of a member, or `None` if it is absent at `at_ms`.
    pub(crate) fn expiry_of(&self, member: &[u8], at_ms: u64) -> Option<Option<u64>> {
        match self {
            Set::Expiring(hash) => hash.get(member, at_ms).map(|field| field.expiry),
            _ => self.contains(member, at_ms).then_some(None),
        }
    }

    /// Sets or clears the expiry of an existing member.
    pub(crate) fn set_expiry(&mut self, member: &[u8], expiry: Option<u64>, settings: &EngineSettings) {
        if expiry.is_some() && self.expiring().is_none() {
            let hash = match std::mem::take(self) {
                Set::Table(table) => Hash::of_table(*table),
                small => {
                    let mut hash = Hash::default();
                    for member in small.members(0) {
                        add_field(&mut hash, &member, settings);
                    }
                    hash
                }
            };
            *self = Set::Expiring(Box::new(hash));
        }
        if let Set::Expiring(hash) = self {
            hash.set_expiry(member, expiry, settings);
        }
    }

    /// The number of members that have not expired at `at_ms`.
    pub(crate) fn len(&self, at_ms: u64) -> usize {
        match self {
            Set::Expiring(hash) => hash.len(at_ms),
            Set::Integers(integers) => integers.len(),
            Set::Packed(packed) => packed.charged_count(),
            Set::Table(table) => table.len(),
        }
    }

    pub(crate) fn contains(&self, member: &[u8], at_ms: u64) -> bool {
        match self {
            Set::Expiring(hash) => hash.get(member, at_ms).is_some(),
            Set::Integers(integers) => parse_i64(member).is_some_and(|number| integers.contains(number)),
            Set::Packed(packed) => packed.items().find(&Formed::new(member), 1).is_some(),
            Set::Table(table) => table.get(member).is_some(),
        }
    }

    /// The members that have not expired at `at_ms`; their order is the same on all replicas.
    pub(crate) fn members(&self, at_ms: u64) -> SetMembers<'_> {
        match self {
            Set::Expiring(hash) => SetMembers::Table(Box::new(hash.fields(at_ms).map(|field| field.name))),
            Set::Integers(integers) => SetMembers::Integers(integers, 0),
            Set::Packed(packed) => SetMembers::Packed(packed.items()),
            Set::Table(table) => {
                SetMembers::Table(Box::new(table.iter().map(|record| Text::Borrowed(record.key()))))
            }
        }
    }

    /// Chooses the encoding for `more` members that are about to be added, as Redis does before it adds them.
    pub(crate) fn expect(&mut self, more: usize, settings: &EngineSettings) {
        let more = more as i64;
        let fits = match self {
            Set::Integers(integers) if integers.is_empty() => {
                if more <= settings.set_max_intset_entries {
                    true
                } else if more <= settings.set_max_listpack_entries {
                    *self = Set::Packed(Packed::default());
                    true
                } else {
                    false
                }
            }
            Set::Integers(_) => more <= settings.set_max_intset_entries,
            Set::Packed(_) => more <= settings.set_max_listpack_entries,
            Set::Table(_) | Set::Expiring(_) => true,
        };
        if !fits {
            self.become_table(settings);
        }
    }

    /// Adds a member, and returns whether it is new. One that exists keeps its expiry.
    pub(crate) fn add(&mut self, member: &[u8], settings: &EngineSettings) -> bool {
        match self {
            Set::Integers(integers) => {
                if let Some(number) = parse_i64(member) {
                    let added = integers.insert(number);
                    if added && integers.len() as i64 > settings.set_max_intset_entries {
                        self.become_table(settings);
                    }
                    return added;
                }
                tally::charge(2 * integers.len());
                let longest = integers.iter().map(|number| Item::Integer(number).text().len()).max();
                let longest = longest.unwrap_or(0).max(member.len());
                if (integers.len() as i64) < settings.set_max_listpack_entries
                    && longest as i64 <= settings.set_max_listpack_value
                {
                    let mut packed = Packed::default();
                    packed.extend(self.members(0).chain([Text::Borrowed(member)]));
                    *self = Set::Packed(packed);
                    return true;
                }
            }
            Set::Packed(packed) => {
                let Err(others) = packed.items().search(&Formed::new(member), 1) else { return false };
                if (others as i64) < settings.set_max_listpack_entries
                    && member.len() as i64 <= settings.set_max_listpack_value
                {
                    packed.charge_change();
                    tally::allocate(member.len());
                    packed.push(member);
                    return true;
                }
            }
            Set::Table(table) => return table.set(member, b"", None),
            Set::Expiring(hash) => return add_field(hash, member, settings),
        }
        self.become_table(settings).set(member, b"", None)
    }

    fn become_table(&mut self, settings: &EngineSettings) -> &mut Dictionary {
        if !matches!(self, Set::Table(_)) {
            let mut table = Dictionary::new(settings.table_seed());
            for member in self.members(0) {
                table.set(&member, b"", None);
            }
            *self = Set::Table(Box::new(table));
        }
        match self {
            Set::Table(table) => table,
            _ => unreachable!("it has just become one"),
        }
    }

    /// Removes a member, and returns whether it was present.
    pub(crate) fn remove(&mut self, member: &[u8]) -> bool {
        match self {
            Set::Integers(integers) => parse_i64(member).is_some_and(|number| integers.remove(number)),
            Set::Packed(packed) => match packed.items().find(&Formed::new(member), 1) {
                Some(position) => {
                    packed.charge_change();
                    packed.remove(position, 1);
                    true
                }
                None => false,
            },
            Set::Table(table) => table.remove(member).is_some(),
            Set::Expiring(hash) => hash.remove(member),
        }
    }

    /// Estimates the units of work to pick and remove `count` members.
    pub(crate) fn price_of_popping(&self, count: usize) -> usize {
        let Amount { elements, bytes } = self.amount();
        count.min(elements) * (DRAW + self.price_per_argument() + tally::hashing(bytes / elements.max(1)))
    }

    /// Picks an unexpired member uniformly at random. Returns `None` only if there is none.
    pub(crate) fn random(&self, random: &Random, at_ms: u64) -> Option<Text<'_>> {
        match self {
            Set::Expiring(hash) => hash.random(random, at_ms).map(|field| field.name),
            Set::Integers(integers) => {
                let index = random.below((integers.len() as u64).max(1));
                integers.get(index as usize).map(|number| Item::Integer(number).text())
            }
            Set::Packed(packed) => {
                let index = random.below((packed.charged_count() as u64).max(1));
                packed.items().nth(index as usize).map(Item::text)
            }
            Set::Table(table) => table.random(random).map(|record| Text::Borrowed(record.key())),
        }
    }

    /// Returns the members from `cursor` onwards, and the next cursor. A small set is returned whole.
    pub(crate) fn scan(&self, cursor: u64, count: usize, at_ms: u64) -> (Vec<Text<'_>>, u64) {
        match self {
            Set::Expiring(hash) => {
                let (fields, next) = hash.scan(cursor, count, at_ms);
                (fields.into_iter().map(|field| field.name).collect(), next)
            }
            Set::Table(table) => {
                let (found, next) = table.scan(cursor, count);
                (found.into_iter().map(|record| Text::Borrowed(record.key())).collect(), next)
            }
            _ => (self.members(at_ms).collect(), 0),
        }
    }
}

/// Adds a member to the hash of a set with expiries, by the size thresholds of sets. Returns whether it is new.
fn add_field(hash: &mut Hash, member: &[u8], settings: &EngineSettings) -> bool {
    let is_new = hash.set(member, b"", FieldExpiry::Keep, settings);
    if hash.table().is_none()
        && (hash.len(0) as i64 > settings.set_max_listpack_entries
            || member.len() as i64 > settings.set_max_listpack_value)
    {
        hash.become_table(settings);
    }
    is_new
}

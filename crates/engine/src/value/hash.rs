//! The hash type, with three encodings: small, small with field expiries, and large. Settings define the size
//! thresholds.
//!
//! Clients can observe the encoding, and a hash never converts back to a smaller one, so the encoding is replicated
//! state. An expired field counts as absent, which is why read methods take the current time.

mod expiring;

use std::ops::Bound;

use expiring::Expiring;

use super::{
    Collection, Packed,
    dictionary::{Dictionary, text},
    packed::{Formed, Items, Text},
    shared_map::SharedMap,
};
use crate::{
    budget::tally,
    local::Footprint,
    random::Random,
    settings::EngineSettings,
    snapshot::{CorruptSnapshot, Input},
    value::Amount,
};

/// A hash in one of its three encodings.
#[derive(Clone, Debug)]
pub(crate) enum Hash {
    /// Alternating field names and values.
    Packed(Packed),
    Expiring(Box<Expiring>),
    Table(Box<Fields>),
}

/// A large hash.
#[derive(Clone, Debug)]
pub(crate) struct Fields {
    fields: Dictionary,
    /// The expiry index: pairs of expiry time and field name, earliest first.
    due: SharedMap<(u64, Box<[u8]>)>,
}

/// How a write changes a field's expiry.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum FieldExpiry {
    /// Keep the current expiry. A new field gets none.
    Keep,
    /// Remove the expiry.
    Clear,
    /// Expire at this time, in milliseconds since 1970.
    At(u64),
}

impl FieldExpiry {
    /// The new expiry of a field whose expiry was `old`.
    pub(crate) fn after(self, old: Option<u64>) -> Option<u64> {
        match self {
            FieldExpiry::Keep => old,
            FieldExpiry::Clear => None,
            FieldExpiry::At(at_ms) => Some(at_ms),
        }
    }
}

/// A field of a hash.
#[derive(Clone, Debug)]
pub(crate) struct Field<'a> {
    pub(crate) name: Text<'a>,
    pub(crate) value: Text<'a>,
    pub(crate) expiry: Option<u64>,
}

impl Default for Hash {
    fn default() -> Hash {
        Hash::Packed(Packed::default())
    }
}

/// The latest time a field can expire at, in milliseconds since 1970, as in Redis.
pub(crate) const FIELD_EXPIRY_MAX_MS: u64 = (1 << 46) - 1;

/// Packed entries per field in a small hash.
const STEP: usize = 2;

const PACKED: u8 = 0;
const EXPIRING: u8 = 1;
pub(super) const TABLE: u8 = 2;

/// Bytes per entry of the expiry index, excluding the field name.
const DUE_BYTES: usize = 40;

impl Collection for Hash {
    fn amount(&self) -> Amount {
        let bytes = match self {
            Hash::Packed(packed) => packed.bytes().len(),
            Hash::Expiring(expiring) => expiring.heap_size(),
            Hash::Table(table) => table.fields.text_bytes(),
        };
        Amount { elements: self.len(0), bytes }
    }

    fn is_empty(&self) -> bool {
        match self {
            Hash::Packed(packed) => packed.is_empty(),
            Hash::Expiring(expiring) => expiring.is_empty(),
            Hash::Table(table) => table.fields.is_empty(),
        }
    }

    fn price_per_argument(&self) -> usize {
        match self {
            Hash::Table(_) => 16,
            _ => self.len(0) / 2,
        }
    }

    fn heap_size(&self) -> Footprint {
        match self {
            Hash::Packed(packed) => Footprint::of(packed.heap_size()),
            Hash::Expiring(expiring) => Footprint::of(size_of::<Expiring>() + expiring.heap_size()),
            Hash::Table(table) => {
                Footprint::of(size_of::<Fields>() + table.due.len() * DUE_BYTES) + table.fields.heap_size()
            }
        }
    }

    fn encoding_name(&self, _: &EngineSettings) -> &'static str {
        match self {
            Hash::Packed(_) => "listpack",
            Hash::Expiring(_) => "listpackex",
            Hash::Table(_) => "hashtable",
        }
    }

    fn small_parts(&self) -> Option<(u8, &[u8])> {
        if let Hash::Packed(packed) = self { Some((PACKED, packed.bytes())) } else { None }
    }

    fn look_inside(&self) -> Option<u8> {
        match self {
            Hash::Packed(packed) => packed.bytes().first().copied(),
            Hash::Expiring(expiring) => expiring.look_inside(),
            Hash::Table(_) => None,
        }
    }

    fn from_small_parts(form: u8, bytes: &[u8]) -> Option<Hash> {
        (form == PACKED).then(|| Hash::Packed(Packed::from_bytes(bytes)))
    }

    fn encode(&self, out: &mut Vec<u8>) {
        match self {
            Hash::Packed(packed) => {
                out.push(PACKED);
                packed.encode(out);
            }
            Hash::Expiring(expiring) => {
                out.push(EXPIRING);
                expiring.encode(out);
            }
            Hash::Table(table) => {
                out.push(TABLE);
                table.fields.encode(out);
            }
        }
    }

    fn decode(input: &mut Input<'_>) -> Result<Hash, CorruptSnapshot> {
        let hash = match input.byte()? {
            PACKED => {
                let packed = Packed::decode(input)?;
                if !packed.count().is_multiple_of(STEP) {
                    return Err(CorruptSnapshot::Malformed);
                }
                Hash::Packed(packed)
            }
            EXPIRING => Hash::Expiring(Box::new(Expiring::decode(input)?)),
            TABLE => {
                let fields = Dictionary::decode(input)?;
                let due = fields.iter().filter_map(|record| Some((record.expiry()?, record.key().into())));
                let due = due.collect();
                Hash::Table(Box::new(Fields { fields, due }))
            }
            _ => return Err(CorruptSnapshot::Malformed),
        };
        if hash.is_empty() { Err(CorruptSnapshot::Malformed) } else { Ok(hash) }
    }

    fn next_due(&self, after_ms: u64) -> Option<u64> {
        match self {
            Hash::Packed(_) => None,
            Hash::Expiring(expiring) => expiring.next_due(after_ms),
            Hash::Table(table) => {
                let after = (after_ms + 1, Box::default());
                table.due.iter_from(Bound::Included(after)).next().map(|((at_ms, _), ())| *at_ms)
            }
        }
    }

    fn is_visible(&self, at_ms: u64) -> bool {
        match self {
            // Some field never expires, or expires later. This avoids counting the expired fields.
            Hash::Table(table) => {
                table.fields.len() > table.due.len()
                    || table.due.keys().next_back().is_some_and(|(last_ms, _)| *last_ms > at_ms)
            }
            Hash::Expiring(expiring) => expiring.is_visible(at_ms),
            Hash::Packed(packed) => !packed.is_empty(),
        }
    }

    fn reclaim(&mut self, now_ms: u64, count_max: usize) -> usize {
        match self {
            Hash::Packed(_) => 0,
            Hash::Expiring(expiring) => expiring.reclaim(now_ms, count_max),
            Hash::Table(table) => table.reclaim(now_ms, count_max),
        }
    }
}

/// Reads the next field of a small hash.
fn field<'a>(items: &mut Items<'a>) -> Option<Field<'a>> {
    Some(Field { name: items.next()?.text(), value: items.next()?.text(), expiry: None })
}

impl Hash {
    /// The entries of its expiry index, which a clone does not share.
    pub(crate) fn indexed_expiries(&self) -> usize {
        if let Hash::Table(table) = self { table.due.len() } else { 0 }
    }

    /// The snapshot encoding tag and the table, if the hash is large.
    pub(super) fn table(&self) -> Option<(&'static [u8], &Dictionary)> {
        if let Hash::Table(table) = self { Some((&[TABLE], &table.fields)) } else { None }
    }

    /// The number of fields that have not expired at `at_ms`.
    pub(crate) fn len(&self, at_ms: u64) -> usize {
        match self {
            Hash::Packed(packed) => packed.charged_count() / STEP,
            Hash::Expiring(expiring) => expiring.stored() - expiring.due(at_ms),
            Hash::Table(table) => {
                let expired = table.due.keys().take_while(|(expiry, _)| *expiry <= at_ms);
                table.fields.len() - expired.inspect(|_| tally::charge(1)).count()
            }
        }
    }

    /// All fields, including expired ones.
    fn all(&self) -> Box<dyn Iterator<Item = Field<'_>> + '_> {
        match self {
            Hash::Packed(packed) => {
                let mut items = packed.items();
                Box::new(std::iter::from_fn(move || field(&mut items)))
            }
            Hash::Expiring(expiring) => Box::new(expiring.fields()),
            Hash::Table(table) => Box::new(table.fields.iter().map(of_record)),
        }
    }

    /// The fields that have not expired at `at_ms`, in an order that is the same on all replicas.
    pub(crate) fn fields(&self, at_ms: u64) -> impl Iterator<Item = Field<'_>> {
        self.all().inspect(|_| tally::charge(1)).filter(move |field| field.is_visible(at_ms))
    }

    /// The names of the fields that have expired at `at_ms`, in the order in which they are reclaimed.
    pub(crate) fn expired(&self, at_ms: u64) -> Box<dyn Iterator<Item = Text<'_>> + '_> {
        match self {
            Hash::Table(table) => {
                let due = table.due.keys().take_while(move |(expiry, _)| *expiry <= at_ms);
                Box::new(due.map(|(_, name)| Text::Borrowed(name)))
            }
            _ => Box::new(self.all().filter(move |field| !field.is_visible(at_ms)).map(|field| field.name)),
        }
    }

    pub(crate) fn get(&self, name: &[u8], at_ms: u64) -> Option<Field<'_>> {
        self.stored_field(name).filter(|field| field.is_visible(at_ms))
    }

    fn stored_field(&self, name: &[u8]) -> Option<Field<'_>> {
        match self {
            Hash::Packed(packed) => {
                let position = packed.items().find(&Formed::new(name), STEP)?;
                field(&mut packed.items_from(position))
            }
            Hash::Expiring(expiring) => expiring.get(name),
            Hash::Table(table) => table.fields.get(name).map(of_record),
        }
    }

    /// Sets a field, and returns whether it is new. The caller must have reclaimed expired fields first.
    pub(crate) fn set(
        &mut self,
        name: &[u8],
        value: &[u8],
        expiry: FieldExpiry,
        settings: &EngineSettings,
    ) -> bool {
        let longest = name.len().max(value.len()) as i64;
        if longest > settings.hash_max_listpack_value {
            self.become_table(settings);
        }
        if matches!(expiry, FieldExpiry::At(_)) {
            self.become_expiring();
        }
        let stored = match self {
            Hash::Packed(packed) => match packed.items().search(&Formed::new(name), STEP) {
                Ok(position) => {
                    packed.charge_change();
                    packed.splice(position, STEP, [name, value]);
                    return false;
                }
                Err(others) => {
                    packed.charge_change();
                    tally::allocate(name.len() + value.len());
                    packed.extend([name, value]);
                    others + 1
                }
            },
            Hash::Expiring(expiring) => {
                if !expiring.set(name, value, expiry) {
                    return false;
                }
                expiring.stored()
            }
            Hash::Table(table) => return table.set(name, value, expiry),
        };
        if stored as i64 > settings.hash_max_listpack_entries {
            self.become_table(settings);
        }
        true
    }

    /// Chooses the encoding for `more` fields that are about to be set, as Redis does before it sets them.
    pub(crate) fn expect(&mut self, more: usize, settings: &EngineSettings) {
        if more as i64 > settings.hash_max_listpack_entries {
            self.become_table(settings);
        }
    }

    /// Sets or clears the expiry of an existing field.
    pub(crate) fn set_expiry(&mut self, name: &[u8], expiry: Option<u64>, settings: &EngineSettings) {
        let Some(field) = self.stored_field(name) else { return };
        let value = field.value.to_vec();
        let expiry = expiry.map_or(FieldExpiry::Clear, FieldExpiry::At);
        self.set(name, &value, expiry, settings);
    }

    /// Removes a field, and returns whether it existed.
    pub(crate) fn remove(&mut self, name: &[u8]) -> bool {
        match self {
            Hash::Packed(packed) => {
                let found = packed.items().find(&Formed::new(name), STEP);
                if let Some(position) = found {
                    packed.charge_change();
                    packed.remove(position, STEP);
                }
                found.is_some()
            }
            Hash::Expiring(expiring) => expiring.remove(name),
            Hash::Table(table) => match table.fields.remove(name) {
                Some(record) => {
                    if let Some(at_ms) = record.expiry() {
                        tally::charge(price_of_due(name));
                        table.due.remove(&(at_ms, name.into()));
                    }
                    true
                }
                None => false,
            },
        }
    }

    fn become_expiring(&mut self) {
        if let Hash::Packed(packed) = self {
            *self = Hash::Expiring(Box::new(Expiring::of(packed)));
        }
    }

    /// A large hash with the fields of `table`, none of which expires.
    pub(super) fn of_table(table: Dictionary) -> Hash {
        Hash::Table(Box::new(Fields { fields: table, due: SharedMap::default() }))
    }

    pub(super) fn become_table(&mut self, settings: &EngineSettings) {
        if !matches!(self, Hash::Table(_)) {
            let mut table =
                Fields { fields: Dictionary::new(settings.table_seed()), due: SharedMap::default() };
            for field in self.all() {
                let expiry = field.expiry.map_or(FieldExpiry::Clear, FieldExpiry::At);
                table.set(&field.name, &field.value, expiry);
            }
            *self = Hash::Table(Box::new(table));
        }
    }

    /// Picks an unexpired field uniformly at random. Returns `None` only if there is none.
    pub(crate) fn random(&self, random: &Random, at_ms: u64) -> Option<Field<'_>> {
        /// Attempts to pick an unexpired field from the table before falling back to a linear scan.
        const DRAWS: usize = 100;
        if let Hash::Table(table) = self {
            for _ in 0..DRAWS {
                let field = of_record(table.fields.random(random)?);
                if field.is_visible(at_ms) {
                    return Some(field);
                }
            }
        }
        let rank = random.below((self.len(at_ms) as u64).max(1));
        self.fields(at_ms).nth(rank as usize)
    }

    /// Returns the fields from `cursor` onwards, and the next cursor. A small hash is returned whole.
    pub(crate) fn scan(&self, cursor: u64, count: usize, at_ms: u64) -> (Vec<Field<'_>>, u64) {
        match self {
            Hash::Table(table) => {
                let (found, next) = table.fields.scan(cursor, count);
                let fields = found.into_iter().map(of_record).filter(|field| field.is_visible(at_ms));
                (fields.collect(), next)
            }
            _ => (self.fields(at_ms).collect(), 0),
        }
    }
}

/// Units of work to change a field's entry in the expiry index.
fn price_of_due(name: &[u8]) -> usize {
    20 + tally::hashing(name.len())
}

fn of_record(record: &crate::keyspace::StoredKey) -> Field<'_> {
    Field { name: Text::Borrowed(record.key()), value: Text::Borrowed(text(record)), expiry: record.expiry() }
}

impl Field<'_> {
    fn is_visible(&self, at_ms: u64) -> bool {
        self.expiry.is_none_or(|expiry| expiry > at_ms)
    }
}

impl Fields {
    fn set(&mut self, name: &[u8], value: &[u8], expiry: FieldExpiry) -> bool {
        let old = self.fields.get(name).and_then(|record| record.expiry());
        let new = expiry.after(old);
        if old != new {
            tally::charge(price_of_due(name));
            tally::allocate(if old.is_none() { DUE_BYTES + name.len() } else { 0 });
            if let Some(at_ms) = old {
                self.due.remove(&(at_ms, name.into()));
            }
            if let Some(at_ms) = new {
                self.due.insert((at_ms, name.into()), ());
            }
        }
        self.fields.set(name, value, new)
    }

    /// The expiry and the name of the field that has expired first, if any has.
    fn first_due(&self, now_ms: u64) -> Option<(u64, Box<[u8]>)> {
        self.due.keys().next().filter(|(at_ms, _)| *at_ms <= now_ms).cloned()
    }

    /// Removes up to `count_max` expired fields, and returns how many it removed.
    fn reclaim(&mut self, now_ms: u64, count_max: usize) -> usize {
        let mut taken = 0;
        while taken < count_max
            && let Some(first) = self.first_due(now_ms)
        {
            self.fields.remove(&first.1);
            self.due.remove(&first);
            taken += 1;
        }
        taken
    }
}

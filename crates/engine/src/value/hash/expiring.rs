//! The encoding of a small hash with field expiries, which Redis calls `listpackex`.

use super::{Field, FieldExpiry};
use crate::{
    budget::tally,
    snapshot::{CorruptSnapshot, Input},
    value::packed::{Formed, Item, Items, Packed, Text},
};

/// Packed entries per field.
const STEP: usize = 3;

/// A packed sequence of triples: field name, value and expiry (0 for none).
#[derive(Clone, Debug)]
pub(crate) struct Expiring {
    entries: Packed,
    /// The earliest expiry, or `u64::MAX` if there is none. It is cached because every command needs it and would
    /// otherwise scan all fields.
    first_due: u64,
}

fn expiry_of(item: Item<'_>) -> Option<u64> {
    match item {
        Item::Integer(at_ms) => u64::try_from(at_ms).ok().filter(|at_ms| *at_ms != 0),
        Item::Text(_) => None,
    }
}

fn expiry_text(expiry: Option<u64>) -> Text<'static> {
    Item::Integer(expiry.unwrap_or(0) as i64).text()
}

/// Reads the next field.
fn field<'a>(items: &mut Items<'a>) -> Option<Field<'a>> {
    let name = items.next()?.text();
    let value = items.next()?.text();
    Some(Field { name, value, expiry: expiry_of(items.next()?) })
}

/// Reads the next field, and returns only its expiry.
fn next_expiry(items: &mut Items<'_>) -> Option<u64> {
    items.nth(STEP - 1).and_then(expiry_of)
}

impl Expiring {
    fn new(entries: Packed) -> Expiring {
        let mut expiring = Expiring { entries, first_due: u64::MAX };
        expiring.find_first_due();
        expiring
    }

    /// Converts the entries of a small hash without expiries.
    pub(super) fn of(fields: &Packed) -> Expiring {
        tally::charge(4 * fields.count());
        let texts = fields.items().enumerate().flat_map(|(index, item)| {
            let behind_value = (index % 2 == 1).then(|| expiry_text(None));
            [Some(item.text()), behind_value].into_iter().flatten()
        });
        let mut entries = Packed::default();
        entries.extend(texts);
        Expiring { entries, first_due: u64::MAX }
    }

    fn find_first_due(&mut self) {
        self.first_due = self.expiries().min().unwrap_or(u64::MAX);
    }

    fn expiries(&self) -> impl Iterator<Item = u64> {
        self.entries.items().skip(STEP - 1).step_by(STEP).inspect(|_| tally::charge(1)).filter_map(expiry_of)
    }

    pub(super) fn is_empty(&self) -> bool {
        self.entries.is_empty()
    }

    pub(super) fn heap_size(&self) -> usize {
        self.entries.heap_size()
    }

    pub(super) fn look_inside(&self) -> Option<u8> {
        self.entries.bytes().first().copied()
    }

    /// The number of fields, including expired ones.
    pub(super) fn stored(&self) -> usize {
        self.entries.charged_count() / STEP
    }

    /// The number of fields that have expired at `at_ms`.
    pub(super) fn due(&self, at_ms: u64) -> usize {
        if at_ms < self.first_due { 0 } else { self.expiries().filter(|expiry| *expiry <= at_ms).count() }
    }

    /// Whether any field is still unexpired at `at_ms`.
    pub(super) fn is_visible(&self, at_ms: u64) -> bool {
        if at_ms < self.first_due {
            return !self.is_empty();
        }
        self.fields().inspect(|_| tally::charge(1)).any(|field| field.is_visible(at_ms))
    }

    pub(super) fn next_due(&self, after_ms: u64) -> Option<u64> {
        if self.first_due > after_ms {
            return (self.first_due != u64::MAX).then_some(self.first_due);
        }
        self.expiries().filter(|expiry| *expiry > after_ms).min()
    }

    /// All fields, including expired ones.
    pub(super) fn fields(&self) -> impl Iterator<Item = Field<'_>> {
        let mut items = self.entries.items();
        std::iter::from_fn(move || field(&mut items))
    }

    /// Looks up a field, even if it has expired.
    pub(super) fn get(&self, name: &[u8]) -> Option<Field<'_>> {
        let position = self.entries.items().find(&Formed::new(name), STEP)?;
        field(&mut self.entries.items_from(position))
    }

    /// Sets a field, and returns whether it is new.
    pub(super) fn set(&mut self, name: &[u8], value: &[u8], expiry: FieldExpiry) -> bool {
        let position = self.entries.items().find(&Formed::new(name), STEP);
        let old = position.and_then(|position| next_expiry(&mut self.entries.items_from(position)));
        let new = expiry.after(old);
        let texts = [Text::Borrowed(name), Text::Borrowed(value), expiry_text(new)];
        self.entries.charge_change();
        tally::allocate(if position.is_none() { name.len() + value.len() } else { 0 });
        match position {
            Some(position) => self.entries.splice(position, STEP, texts),
            None => self.entries.extend(texts),
        }
        match new {
            Some(at_ms) if at_ms <= self.first_due => self.first_due = at_ms,
            _ if old.is_some() && old == Some(self.first_due) => self.find_first_due(),
            _ => {}
        }
        position.is_none()
    }

    /// Removes a field, and returns whether it existed.
    pub(super) fn remove(&mut self, name: &[u8]) -> bool {
        let Some(position) = self.entries.items().find(&Formed::new(name), STEP) else { return false };
        let expiry = next_expiry(&mut self.entries.items_from(position));
        self.entries.charge_change();
        self.entries.remove(position, STEP);
        if expiry.is_some() && expiry == Some(self.first_due) {
            self.find_first_due();
        }
        true
    }

    /// Removes up to `count_max` expired fields, and returns how many it removed.
    pub(super) fn reclaim(&mut self, now_ms: u64, count_max: usize) -> usize {
        if now_ms < self.first_due {
            return 0;
        }
        let mut taken = 0;
        let mut first_due = u64::MAX;
        self.entries.retain(|items| {
            tally::charge(1);
            let expiry = next_expiry(items).unwrap_or(u64::MAX);
            let goes = expiry <= now_ms && taken < count_max;
            if goes {
                taken += 1;
            } else {
                first_due = first_due.min(expiry);
            }
            !goes
        });
        self.first_due = first_due;
        taken
    }

    pub(super) fn encode(&self, out: &mut Vec<u8>) {
        self.entries.encode(out);
    }

    /// Decodes the output of [`Expiring::encode`]. Rejects incomplete triples, and expiries that are not non-negative
    /// integers.
    pub(super) fn decode(input: &mut Input<'_>) -> Result<Expiring, CorruptSnapshot> {
        let entries = Packed::decode(input)?;
        let is_sound = entries.count().is_multiple_of(STEP)
            && entries.items().skip(STEP - 1).step_by(STEP).all(|item| matches!(item, Item::Integer(0..)));
        if is_sound { Ok(Expiring::new(entries)) } else { Err(CorruptSnapshot::Malformed) }
    }
}

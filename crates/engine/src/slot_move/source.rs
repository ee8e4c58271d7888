//! Encodes the state that the source shard hands over at the cutover, and walks the moving slots.

use meridian_topology::{Fence, Slot, SlotRange, have_slot};

use crate::{
    fence::{self, RestoreProgress, encode_fence},
    keyspace::{KeyLocation, Keyspace},
    snapshot::{CorruptSnapshot, Input, put_bytes, put_varint},
};

/// The final state that the source hands over at the cutover.
#[derive(Debug)]
pub(crate) struct SlotMoveTail<'a> {
    /// The source's log time at the cutover. Keys that had expired by then stay expired.
    pub(crate) time_ms: u64,
    /// The source's latest WATCH moment. No watch that began on the source is valid on the target.
    pub(crate) moment: u64,
    /// Settings of the database.
    pub(crate) settings: &'a [u8],
    /// The database's scripts and functions.
    pub(crate) scripts: &'a [u8],
    /// The last changes of a [logged move](crate::legacy::logged_move), as [items](super::items()).
    pub(crate) items: &'a [u8],
    /// The source's fence. Omitted from the encoding if the database has never had one.
    pub(crate) fence: Fence,
    /// The encoded catalog of search indexes. Omitted if it is empty.
    pub(crate) catalog: &'a [u8],
    /// The database's own limit of work. Omitted if it is 0.
    pub(crate) max_work: u64,
    /// Omitted unless the fence has a run.
    pub(crate) restore_progress: RestoreProgress,
}

impl<'a> SlotMoveTail<'a> {
    pub(crate) fn read(bytes: &'a [u8]) -> Result<SlotMoveTail<'a>, CorruptSnapshot> {
        let mut input = Input::new(bytes);
        let rest = SlotMoveTail {
            time_ms: input.u64()?,
            moment: input.varint()?,
            settings: input.bytes()?,
            scripts: input.bytes()?,
            items: input.bytes()?,
            fence: if input.is_empty() { Fence::default() } else { fence::decode(&mut input)? },
            catalog: if input.is_empty() { &[] } else { input.bytes()? },
            max_work: if input.is_empty() { 0 } else { input.varint()? },
            restore_progress: if input.is_empty() {
                RestoreProgress::default()
            } else {
                RestoreProgress::decode(&mut input)?
            },
        };
        if input.is_empty() { Ok(rest) } else { Err(CorruptSnapshot::Malformed) }
    }

    pub(crate) fn encode(&self) -> Vec<u8> {
        let mut out = Vec::with_capacity(self.items.len() + self.scripts.len() + 64);
        out.extend_from_slice(&self.time_ms.to_le_bytes());
        put_varint(&mut out, self.moment);
        put_bytes(&mut out, self.settings);
        put_bytes(&mut out, self.scripts);
        put_bytes(&mut out, self.items);
        let needs_work = self.max_work > 0 || self.fence.run != 0;
        let needs_catalog = !self.catalog.is_empty() || needs_work;
        if self.fence.token > 0 || needs_catalog {
            out.extend(encode_fence(self.fence));
        }
        if needs_catalog {
            put_bytes(&mut out, self.catalog);
        }
        if needs_work {
            put_varint(&mut out, self.max_work);
        }
        if self.fence.run != 0 {
            self.restore_progress.encode(&mut out);
        }
        out
    }
}

/// The locations with keys in these slots, from a slot and hash on.
pub(crate) fn places_from(
    keyspace: &Keyspace,
    runs: &[SlotRange],
    (from, hash): (u16, u32),
) -> impl Iterator<Item = KeyLocation> {
    let slots = Slot::new(from).into_iter().flat_map(|first| keyspace.slots_from(first));
    slots.filter(|keys| have_slot(runs, keys.slot)).flat_map(move |keys| {
        let slot = keys.slot;
        let mut last = None;
        let hashes = keys.iter_from(if slot.number() == from { hash } else { 0 }).map(|record| record.hash());
        hashes
            .filter(move |hash| last.replace(*hash) != Some(*hash))
            .map(move |hash| KeyLocation { slot, hash })
    })
}

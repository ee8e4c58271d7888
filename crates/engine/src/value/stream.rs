//! The stream type: entries in id order, and the consumer groups that read them.
//!
//! Entries are stored in nodes ([`node`]), each a single allocation of up to `stream-node-max-entries` entries or
//! `stream-node-max-bytes` bytes. Approximate trimming removes only whole nodes, so node boundaries are replicated
//! state and match those of Redis. The nodes form a queue ordered by id, because entries are appended at the back and
//! mostly removed from the front.

mod claimable;
mod codec;
mod group;
mod id;
mod node;
mod producers;
mod progress;
mod range;
#[cfg(test)]
mod tests;
mod trim;

use std::collections::BTreeMap;

pub(crate) use group::{ConsumerGroup, ConsumerId, Owner, Pending};
pub(crate) use id::{NewId, StreamId};
use meridian_topology::CopyOnWrite;
use node::StreamNode;
pub(crate) use producers::Producers;
pub(crate) use range::StreamEntry;
pub(crate) use trim::{References, Removal, Trim, TrimBy, Trimmed};

use super::{Collection, SharedDeque};
use crate::{
    budget::tally,
    local::Footprint,
    settings::EngineSettings,
    snapshot::{CorruptSnapshot, Input},
    value::Amount,
};

/// The maximum size in bytes of a node and of an entry, as in Redis.
const NODE_BYTES_MAX: usize = 1 << 30;

/// For a stream with more nodes than this, the size of the radix tree that Redis would have is extrapolated.
const COUNTED_NODES_MAX: usize = 1024;

/// The length in bytes of an id as a key of Redis' radix tree.
const KEY_BYTES: usize = 16;

/// Estimated bytes of a group without consumers, besides its name.
const GROUP_BYTES: usize = 200;

/// The bytes with which a group or a pending entry counts in the contents of a stream.
const HELD_BYTES: usize = 96;

/// The limits at which a new node is started; 0 means no limit.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct NodeLimits {
    pub(crate) entries: u64,
    pub(crate) bytes: u64,
}

impl NodeLimits {
    pub(crate) fn of(settings: &EngineSettings) -> NodeLimits {
        NodeLimits {
            entries: u64::try_from(settings.stream_node_max_entries).unwrap_or(0),
            bytes: u64::try_from(settings.stream_node_max_bytes).unwrap_or(0),
        }
    }
}

/// Why an entry was not added.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum NotAdded {
    /// The last id is already the highest possible one.
    Exhausted,
    /// The id is not greater than the stream's last id.
    TooSmall,
    /// The entry's fields and values are too large.
    TooLarge,
}

/// A stream with its consumer groups.
#[derive(Clone, Debug, Default)]
pub(crate) struct Stream {
    /// Shared copy-on-write with snapshots in progress and with trials.
    nodes: SharedDeque<CopyOnWrite<StreamNode>>,
    length: usize,
    /// The id of the first entry, or 0-0 if the stream is empty. Derived from the nodes.
    first_id: StreamId,
    last_id: StreamId,
    max_deleted_id: StreamId,
    entries_added: u64,
    groups: BTreeMap<Box<[u8]>, ConsumerGroup>,
    /// The state of idempotent producers, created by the first XADD IDMP or XCFGSET.
    producers: Option<Box<Producers>>,
    /// The cached sum of the nodes' heap bytes.
    node_bytes: usize,
    /// The same without their spare capacity.
    entry_bytes: usize,
    of_groups: Tally,
}

/// Sums over the groups of a stream.
#[derive(Clone, Copy, Debug, Default)]
struct Tally {
    bytes: usize,
    released: usize,
    pending: usize,
}

impl Tally {
    fn of(name: &[u8], group: &ConsumerGroup) -> Tally {
        Tally {
            bytes: size_of::<ConsumerGroup>() + name.len() + group.heap_size(),
            released: group.released_count(),
            pending: group.pending_count(),
        }
    }

    fn replace(&mut self, before: Tally, after: Tally) {
        self.bytes = self.bytes - before.bytes + after.bytes;
        self.released = self.released - before.released + after.released;
        self.pending = self.pending - before.pending + after.pending;
    }
}

impl Stream {
    /// The number of entries.
    pub(crate) fn len(&self) -> usize {
        self.length
    }

    /// The last id that was assigned, even if its entry has since been removed.
    pub(crate) fn last_id(&self) -> StreamId {
        self.last_id
    }

    /// The id of the first entry, or 0-0 if the stream is empty.
    pub(crate) fn first_id(&self) -> StreamId {
        self.first_id
    }

    /// The largest id that XDEL deleted.
    pub(crate) fn max_deleted_id(&self) -> StreamId {
        self.max_deleted_id
    }

    /// How many entries were ever added.
    pub(crate) fn entries_added(&self) -> u64 {
        self.entries_added
    }

    /// Appends an entry of field-value pairs. An automatic id is generated from `now_ms`.
    pub(crate) fn add(
        &mut self,
        id: NewId,
        pairs: &[[&[u8]; 2]],
        now_ms: u64,
        limits: NodeLimits,
    ) -> Result<StreamId, NotAdded> {
        let id = self.new_id(id, now_ms)?;
        if Stream::is_too_large(pairs) {
            return Err(NotAdded::TooLarge);
        }
        let size = size_of_pairs(pairs);
        tally::charge(10 + 4 * pairs.len() + tally::copying(size));
        tally::allocate(size);
        match self.nodes.back_mut() {
            Some(node) if !is_full(node, size, limits) => {
                let before = node.heap_size();
                let end = node.end();
                node.append(id, pairs);
                self.entry_bytes += node.end() - end;
                self.node_bytes = self.node_bytes - before + node.heap_size();
            }
            full => {
                if let Some(full) = full {
                    let before = full.heap_size();
                    full.close();
                    self.node_bytes = self.node_bytes - before + full.heap_size();
                }
                let node = StreamNode::new(id, pairs);
                self.node_bytes += node.heap_size();
                self.entry_bytes += node.end();
                self.nodes.push_back(node.into());
            }
        }
        if self.length == 0 {
            self.first_id = id;
        }
        self.length += 1;
        self.entries_added = self.entries_added.wrapping_add(1);
        self.last_id = id;
        Ok(id)
    }

    /// Whether the fields and values exceed the size limit of an entry.
    pub(crate) fn is_too_large(pairs: &[[&[u8]; 2]]) -> bool {
        size_of_pairs(pairs) > NODE_BYTES_MAX
    }

    fn new_id(&self, id: NewId, now_ms: u64) -> Result<StreamId, NotAdded> {
        let last = self.last_id;
        let behind = last.next().ok_or(NotAdded::Exhausted)?;
        let id = match id {
            NewId::Auto if now_ms > last.ms => StreamId::new(now_ms, 0),
            NewId::Auto => behind,
            NewId::AutoNumber(ms) if ms == last.ms => {
                StreamId::new(ms, last.seq.checked_add(1).ok_or(NotAdded::TooSmall)?)
            }
            NewId::AutoNumber(ms) => StreamId::new(ms, 0),
            NewId::Exactly(id) => id,
        };
        if id > last { Ok(id) } else { Err(NotAdded::TooSmall) }
    }

    /// Sets the metadata that records the stream's history: the last id, the number of entries ever added, and the
    /// largest deleted id.
    pub(crate) fn set_past(
        &mut self,
        last_id: StreamId,
        entries_added: Option<u64>,
        max_deleted_id: Option<StreamId>,
    ) {
        // Deleted entries at the tail may have greater ids, which can now be assigned again.
        if let Some(node) = self.nodes.back_mut() {
            self.entry_bytes -= node.end();
            node.forget_behind(last_id);
            self.entry_bytes += node.end();
        }
        if last_id < self.last_id {
            tally::charge(self.price_of_going_back(last_id));
            for (name, group) in &mut self.groups {
                let before = Tally::of(name, group);
                group.restore_claim_order(last_id);
                self.of_groups.replace(before, Tally::of(name, group));
            }
        }
        self.last_id = last_id;
        self.entries_added = entries_added.unwrap_or(self.entries_added);
        self.max_deleted_id = max_deleted_id.unwrap_or(self.max_deleted_id);
    }

    /// Units of work to lower the last id to `id`. The removed entries from there on can then return, so each group puts
    /// those that are pending back into its claim order.
    pub(crate) fn price_of_going_back(&self, id: StreamId) -> usize {
        self.groups().map(|(_, group)| 20 * group.pending_from(id).count()).sum()
    }

    /// Units of work to look a group up for each of `entries`.
    pub(crate) fn price_of_lookups(group: &[u8], entries: usize) -> usize {
        price_of_name(group).saturating_mul(entries)
    }

    /// The message ids that idempotent producers have added recently.
    pub(crate) fn producers(&self) -> Option<&Producers> {
        self.producers.as_deref()
    }

    /// The mutable state of idempotent producers, created from `settings` if it does not exist yet.
    pub(crate) fn producers_mut(&mut self, settings: &EngineSettings) -> &mut Producers {
        self.producers.get_or_insert_with(|| Box::new(Producers::of(settings)))
    }

    /// Whether the stream has state that Redis versions before 8.8 cannot read.
    pub(crate) fn needs_redis_8(&self) -> bool {
        self.producers.is_some() || self.of_groups.released > 0
    }

    /// The groups in the order of their names.
    pub(crate) fn groups(&self) -> impl ExactSizeIterator<Item = (&[u8], &ConsumerGroup)> {
        self.groups.iter().inspect(|_| tally::charge(2)).map(|(name, group)| (&name[..], group))
    }

    pub(crate) fn group(&self, name: &[u8]) -> Option<&ConsumerGroup> {
        tally::charge(price_of_name(name));
        self.groups.get(name)
    }

    /// Creates a group. Returns false if the name is taken.
    pub(crate) fn make_group(&mut self, name: &[u8], group: ConsumerGroup) -> bool {
        if self.groups.contains_key(name) {
            return false;
        }
        tally::charge(20 + price_of_name(name));
        tally::allocate(GROUP_BYTES + name.len());
        self.of_groups.replace(Tally::default(), Tally::of(name, &group));
        self.groups.insert(name.into(), group);
        true
    }

    /// Removes a group. Returns false if it does not exist.
    pub(crate) fn remove_group(&mut self, name: &[u8]) -> bool {
        let Some(group) = self.groups.remove(name) else { return false };
        tally::charge(group.price_of_dropping());
        self.of_groups.replace(Tally::of(name, &group), Tally::default());
        true
    }

    /// Applies `change` to the named group if it exists, and updates the cached sums.
    pub(crate) fn change_group<R>(
        &mut self,
        name: &[u8],
        change: impl FnOnce(&mut ConsumerGroup) -> R,
    ) -> Option<R> {
        tally::charge(price_of_name(name));
        let group = self.groups.get_mut(name)?;
        let before = Tally::of(name, group);
        let outcome = change(group);
        self.of_groups.replace(before, Tally::of(name, group));
        Some(outcome)
    }

    /// Delivers up to `count` entries that are new to the group to a consumer, and passes each to `emit`. If `keep`
    /// holds the current time, they stay pending until they are acknowledged.
    pub(crate) fn deliver(
        &mut self,
        name: &[u8],
        consumer: ConsumerId,
        count: usize,
        keep: Option<u64>,
        mut emit: impl FnMut(&StreamEntry<'_>),
    ) {
        // The group is moved out of the map temporarily, so that the entries can be borrowed while it changes.
        let Some(place) = self.groups.get_mut(name) else { return };
        let mut group = std::mem::take(place);
        let before = Tally::of(name, &group);
        if let Some(start) = group.last_id.next() {
            for entry in self.range(start, StreamId::MAX).take(count) {
                self.advance(&mut group, entry.id);
                if let Some(now_ms) = keep {
                    let pending =
                        Pending { delivered_ms: now_ms, deliveries: 1, owner: Owner::Consumer(consumer) };
                    group.deliver(entry.id, pending);
                    group.consumer_mut(consumer).active_ms = Some(now_ms);
                }
                emit(&entry);
            }
        }
        self.of_groups.replace(before, Tally::of(name, &group));
        if let Some(place) = self.groups.get_mut(name) {
            *place = group;
        }
    }

    /// The number of nodes, which Redis reports as `radix-tree-keys`.
    pub(crate) fn node_count(&self) -> usize {
        self.nodes.len()
    }

    /// The number of nodes that Redis' radix tree over the node ids would have. With more than [`COUNTED_NODES_MAX`]
    /// stream nodes, it is extrapolated from that many newest ones.
    pub(crate) fn radix_node_count(&self) -> usize {
        let counted = self.nodes.len().min(COUNTED_NODES_MAX);
        tally::charge(10 * counted);
        let keys = self.nodes.iter_from(self.nodes.len() - counted).map(|node| node.first.number());
        let nodes = radix_nodes(&keys.collect::<Vec<_>>(), 0);
        match self.nodes.len().checked_mul(nodes) {
            Some(product) if counted > 0 && self.nodes.len() > counted => product / counted,
            _ => nodes,
        }
    }

    /// The number of groups, consumers and pending entries.
    pub(super) fn held(&self) -> usize {
        self.groups().map(|(_, group)| 1 + group.pending_count() + group.consumers().len()).sum()
    }

    /// Bytes on the heap.
    pub(super) fn heap_size(&self) -> usize {
        self.nodes.len() * size_of::<StreamNode>()
            + self.node_bytes
            + self.of_groups.bytes
            + self.producers().map_or(0, Producers::bytes)
    }
}

/// Units of work to look up a group or a consumer.
fn price_of_name(name: &[u8]) -> usize {
    4 + name.len() / 32
}

fn size_of_pairs(pairs: &[[&[u8]; 2]]) -> usize {
    pairs.iter().flatten().map(|part| part.len()).sum()
}

/// Whether Redis would begin a new node for an entry of `size` bytes.
fn is_full(node: &StreamNode, size: usize, limits: NodeLimits) -> bool {
    let bytes = usize::try_from(limits.bytes).unwrap_or(usize::MAX);
    let bytes = if bytes == 0 { NODE_BYTES_MAX } else { bytes.min(NODE_BYTES_MAX) };
    node.listpack_bytes() + size >= bytes || (limits.entries > 0 && node.entries() as u64 >= limits.entries)
}

/// Counts the nodes of a radix tree over sorted 16-byte keys that share their first `depth` bytes: one node per run of
/// shared bytes, one per branching point, and one at the end of each key.
fn radix_nodes(keys: &[u128], depth: usize) -> usize {
    let [first, .., last] = keys else {
        return if keys.is_empty() { 1 } else { usize::from(depth < KEY_BYTES) + 1 };
    };
    let parting = (first ^ last).leading_zeros() as usize / 8;
    let byte = |key: &u128| key.to_be_bytes().get(parting).copied();
    let below: usize =
        keys.chunk_by(|one, other| byte(one) == byte(other)).map(|keys| radix_nodes(keys, parting + 1)).sum();
    usize::from(depth < parting) + 1 + below
}

impl Collection for Box<Stream> {
    fn amount(&self) -> Amount {
        Amount { elements: self.len(), bytes: 0 }
    }

    fn whole_amount(&self) -> Amount {
        let held = self.held();
        tally::charge(2 * self.nodes.len());
        let nodes: usize = self.nodes.iter().map(|node| node.listpack_bytes()).sum();
        let (ids, id_bytes) =
            self.producers().map_or((0, 0), |producers| (producers.len(), producers.bytes()));
        Amount { elements: self.len() + held + ids, bytes: nodes + held * 32 + id_bytes }
    }

    /// A stream without entries still exists, because it keeps its history and may have groups.
    fn is_empty(&self) -> bool {
        false
    }

    fn price_per_argument(&self) -> usize {
        ConsumerGroup::DELIVERY / 2
    }

    fn heap_size(&self) -> Footprint {
        Footprint::of(size_of::<Stream>() + Stream::heap_size(self))
    }

    fn encoding_name(&self, _: &EngineSettings) -> &'static str {
        "stream"
    }

    fn content_bytes(&self) -> usize {
        self.entry_bytes + (self.groups.len() + self.of_groups.pending) * HELD_BYTES
    }

    fn encode(&self, out: &mut Vec<u8>) {
        debug_assert_eq!(self.entry_bytes, self.nodes.iter().map(|node| node.end()).sum::<usize>());
        debug_assert_eq!(
            self.of_groups.pending,
            self.groups.values().map(ConsumerGroup::pending_count).sum::<usize>()
        );
        self.encode_all(out);
    }

    fn decode(input: &mut Input<'_>) -> Result<Box<Stream>, CorruptSnapshot> {
        Stream::decode_all(input).map(Box::new)
    }
}

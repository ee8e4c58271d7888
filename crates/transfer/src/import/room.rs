//! Keeps an import within the memory of meridian's nodes, by the [admission](meridian_admin::admission) of a restore. The
//! target reports their memory in `INFO room`, which a database's token may read.

use std::sync::Arc;

use meridian_admin::admission::{Footprint, NodeMemory, Shortage, WriteCredit};
use meridian_client::{RoutedRequest, ServerClient};
use meridian_topology::{Slot, SlotRange, slot_of};

use super::{KeySelection, compare::TargetClock, scan::key_counts, source::SourceReader};
use crate::{
    DumpedKey, FootprintMeter, Omissions, Sampling, TransferError, TransferEvent, TransferReporter,
    key_weight,
};

const ADVICE: &str = "raise `maxdata` or `maxmemory`, or add nodes and spread the database over more shards";

/// A node with replicas of the target.
#[derive(Debug, PartialEq, Eq)]
struct Holder {
    node: u64,
    slots: Vec<SlotRange>,
    /// `None` if it does not answer.
    memory: Option<NodeMemory>,
}

impl Holder {
    /// Parses a line such as `node_1:slots=0-99;200-299,used=5,limit=9`.
    fn parse(line: &str) -> Option<Holder> {
        let (node, fields) = line.strip_prefix("node_")?.split_once(':')?;
        let field = |name| fields.split(',').find_map(|field: &str| field.strip_prefix(name));
        let number = |name| field(name)?.parse::<u64>().ok();
        let slot = |text: &str| Slot::new(text.parse().ok()?);
        let range = |text: &str| {
            let (first, last) = text.split_once('-')?;
            Some(SlotRange { first: slot(first)?, last: slot(last)? })
        };
        Some(Holder {
            node: node.parse().ok()?,
            slots: field("slots=")?.split(';').map(range).collect::<Option<_>>()?,
            memory: number("used=").zip(number("limit=")).map(|(used, limit)| NodeMemory { used, limit }),
        })
    }
}

/// Grants the writes of one import, as far as the last reading has room for them.
pub(super) struct RoomGuard {
    reporter: TransferReporter,
    holders: Vec<Holder>,
    /// The nodes that the operator was warned of.
    silent: Vec<u64>,
    credit: WriteCredit,
}

impl RoomGuard {
    /// `None` for another kind of server, and with a warning for a meridian that does not report its nodes.
    ///
    /// # Errors
    /// If the target stays unavailable.
    pub(super) fn open(
        target: &mut ServerClient,
        reporter: &TransferReporter,
    ) -> Result<Option<RoomGuard>, TransferError> {
        if target.info.is_ok() && !target.is_meridian() {
            return Ok(None);
        }
        let mut guard = RoomGuard {
            reporter: Arc::clone(reporter),
            holders: Vec::new(),
            silent: Vec::new(),
            credit: WriteCredit::new(0),
        };
        guard.read(target)?;
        if guard.holders.is_empty() {
            let line = "warning: the target does not answer INFO room, so its memory is not checked";
            reporter(TransferEvent::Note(line.to_owned()));
            return Ok(None);
        }
        Ok(Some(guard))
    }

    fn read(&mut self, target: &mut ServerClient) -> Result<(), TransferError> {
        let info = target.call(0, RoutedRequest::at(&target.entry, &[b"INFO", b"room"]))?;
        self.holders = info.as_str().unwrap_or_default().lines().filter_map(Holder::parse).collect();
        for Holder { node, .. } in self.holders.iter().filter(|holder| holder.memory.is_none()) {
            if !self.silent.contains(node) {
                self.silent.push(*node);
                let line = format!("warning: node {node} does not report its memory, which is not checked");
                (self.reporter)(TransferEvent::Note(line));
            }
        }
        Ok(())
    }

    /// The first node that has no room for its part of the keys.
    fn shortage(&self, footprint: &Footprint) -> Option<(u64, Shortage)> {
        self.holders.iter().find_map(|Holder { node, slots, memory }| {
            Some((*node, memory.as_ref()?.admit(footprint.within(slots)).err()?))
        })
    }

    /// Checks that the keys of the source fit. If a quick estimate cannot confirm that, it reads them until they have filled a node,
    /// and counts only the growth: the target may have most of them from an earlier run.
    ///
    /// # Errors
    /// If they do not fit, or a side stays unavailable.
    pub(super) fn admit(
        &self,
        source: &mut SourceReader,
        target: &mut ServerClient,
        selection: KeySelection,
    ) -> Result<(), TransferError> {
        let quick = if source.has_compressed_values()? { None } else { source.quick_footprint()? };
        let bound = quick.as_ref().and_then(|quick| self.shortage(quick));
        if quick.is_some() && bound.is_none() {
            return Ok(());
        }
        // A node of a cluster counts only the keys of its own shards.
        let has_keys = !target.slots.is_empty()
            || target.info.as_ref().is_ok_and(|info| key_counts(info).next().is_some());
        let mut meter = FootprintMeter::new(Sampling::THOROUGH);
        let clock = TargetClock::of(target);
        // The copy reports the keys that are left out.
        let mut unreported = Omissions::new(Arc::new(drop));
        source.each_batch(selection.only, clock, &mut unreported, |mut keys, _| {
            let db = selection.target_db(&keys);
            clock.drop_expired(&mut keys);
            let sizes = if has_keys { sizes(target, db, &keys)? } else { vec![0; keys.len()] };
            for (DumpedKey { name, payload, expires_at, .. }, size) in keys.iter().zip(sizes) {
                if (size == 0 || selection.replace) && meter.offer(name, payload, *expires_at).is_ok() {
                    meter.count(slot_of(name), key_weight(name, payload), size);
                }
            }
            let Some(so_far) = self.shortage(&meter.footprint()) else { return Ok(()) };
            let (node, Shortage { needed, limit }) = bound.unwrap_or(so_far);
            let about = if bound.is_some() { "up to" } else { "at least" };
            Err(target.failed(format!(
                "the keys do not fit, and nothing was written: with them node {node} needs {about} {needed} bytes, but its memory, `maxdata` or `maxmemory` is {limit}, of which an import leaves a twentieth free: {ADVICE}"
            )))
        })
    }

    /// Whether a request of this weight may be sent without a new reading.
    pub(super) fn spend(&mut self, weight: u64) -> bool {
        self.credit.spend(weight)
    }

    /// Reads the memory again, and grants a request of this weight. No write may be in flight.
    ///
    /// # Errors
    /// If a node is nearly full, or the target stays unavailable or no longer reports its nodes.
    pub(super) fn renew(&mut self, target: &mut ServerClient, weight: u64) -> Result<(), TransferError> {
        self.read(target)?;
        if self.holders.is_empty() {
            return Err(target.failed("it no longer answers INFO room"));
        }
        let mut credit = u64::MAX;
        for (node, memory) in self.holders.iter().filter_map(|holder| Some((holder.node, holder.memory?))) {
            credit = credit.min(memory.credit_after(weight).map_err(|Shortage { needed, limit }| {
                target.failed::<TransferError>(format!(
                    "node {node} is nearly full, with {needed} bytes of its memory, `maxdata` or `maxmemory` of {limit}: {ADVICE}"
                ))
            })?);
        }
        self.credit = WriteCredit::new(credit);
        Ok(())
    }
}

/// The memory of each key at the target, in bytes. A key whose size the target refuses counts as new, like a missing one.
fn sizes(target: &mut ServerClient, db: u64, keys: &[DumpedKey]) -> Result<Vec<u64>, TransferError> {
    let requests: Vec<_> =
        keys.iter().map(|key| RoutedRequest::for_key(&key.name, &[b"MEMORY", b"USAGE", &key.name])).collect();
    let replies = target.run(db, &requests)?.into_iter();
    Ok(replies.map(|reply| reply.value.as_integer().map_or(0, i64::unsigned_abs)).collect())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_node_without_figures_has_unknown_memory() {
        let parsed =
            |line| Holder::parse(line).map(|holder| (holder.node, holder.slots.len(), holder.memory));
        let memory = NodeMemory { used: 5, limit: 9 };
        assert_eq!(parsed("node_1:slots=0-99;200-299,used=5,limit=9"), Some((1, 2, Some(memory))));
        assert_eq!(parsed("node_2:slots=0-16383"), Some((2, 1, None)));
        assert_eq!(parsed("# Room"), None);
    }
}

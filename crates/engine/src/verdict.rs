//! Holds the result of a shard's consistency checks. The leader decides it, and the log replicates and persists it.

use std::collections::BTreeSet;

use meridian_topology::NodeId;

use crate::snapshot::{CorruptSnapshot, Input, put_varint};

/// The bits of the second encoded byte. With `RECONCILED`, [`Verdict::reconciled_ms`] follows all other fields.
const RECHECK: u8 = 1;
const RECONCILED: u8 = 2;

/// The result of a shard's consistency checks. Times are the shard's, in Unix milliseconds; 0 means never.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Verdict {
    /// The state stems from entries of a format without a rolling hash, and no check has found all replicas equal
    /// since.
    pub inherited: bool,
    /// The replicas that were equal in the last check.
    pub compared: BTreeSet<NodeId>,
    /// The start of that check.
    pub checked_ms: u64,
    /// The term of the leader that ran that check.
    pub checked_term: u64,
    /// The start of the last check that found all replicas equal.
    pub passed_ms: u64,
    /// Replicas that have diverged, or are suspected to. They serve no reads, and lead only if no other replica can.
    pub quarantined: BTreeSet<NodeId>,
    /// Whether another check must decide about the quarantined replicas.
    pub recheck: bool,
    /// The quarantined replicas that are to be rebuilt, one at a time.
    pub pending: BTreeSet<NodeId>,
    /// The replica that is being rebuilt.
    pub rebuilding: Option<NodeId>,
    /// When a rebuild was last decided.
    pub rebuilt_ms: u64,
    /// The number of voters at that time. A rebuild begins only while there are that many.
    pub voters: u64,
    /// The other replicas replace their log up to this index with a snapshot, so that no replica replays those entries.
    pub snapshot_index: u64,
    /// The start of the last check that ended a quarantine, with or without a rebuild.
    pub reconciled_ms: u64,
}

impl Verdict {
    /// Whether the replicas may have diverged.
    pub fn is_suspect(&self) -> bool {
        self.inherited || !self.quarantined.is_empty()
    }

    /// Whether any replica is being rebuilt, or is waiting to be.
    pub fn is_repairing(&self) -> bool {
        self.rebuilding.is_some() || !self.pending.is_empty()
    }

    /// Encodes the verdict as the argument of `VERDICT`.
    pub fn encode(&self) -> Vec<u8> {
        let is_reconciled = self.reconciled_ms != 0;
        let flags = if self.recheck { RECHECK } else { 0 } | if is_reconciled { RECONCILED } else { 0 };
        let mut out = vec![u8::from(self.inherited), flags];
        let rebuilding = self.rebuilding.map_or(0, |node| node.0);
        let times = [self.checked_ms, self.passed_ms, self.rebuilt_ms];
        for number in
            [self.checked_term, rebuilding, self.voters, self.snapshot_index].into_iter().chain(times)
        {
            put_varint(&mut out, number);
        }
        for nodes in [&self.compared, &self.quarantined, &self.pending] {
            put_varint(&mut out, nodes.len() as u64);
            for node in nodes.iter() {
                put_varint(&mut out, node.0);
            }
        }
        if is_reconciled {
            put_varint(&mut out, self.reconciled_ms);
        }
        out
    }

    pub(crate) fn decode(input: &mut Input<'_>) -> Result<Verdict, CorruptSnapshot> {
        let inherited = input.byte()? != 0;
        let flags = input.byte()?;
        Ok(Verdict {
            inherited,
            recheck: flags & RECHECK != 0,
            checked_term: input.varint()?,
            rebuilding: Some(NodeId(input.varint()?)).filter(|node| node.0 != 0),
            voters: input.varint()?,
            snapshot_index: input.varint()?,
            checked_ms: input.varint()?,
            passed_ms: input.varint()?,
            rebuilt_ms: input.varint()?,
            compared: nodes(input)?,
            quarantined: nodes(input)?,
            pending: nodes(input)?,
            reconciled_ms: if flags & RECONCILED != 0 { input.varint()? } else { 0 },
        })
    }
}

fn nodes(input: &mut Input<'_>) -> Result<BTreeSet<NodeId>, CorruptSnapshot> {
    (0..input.varint()?).map(|_| input.varint().map(NodeId)).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_verdict_has_the_bytes_of_format_5_until_a_quarantine_has_ended() {
        let before = Verdict { recheck: true, passed_ms: 7, ..Verdict::default() };
        assert_eq!(before.encode(), [0, 1, 0, 0, 0, 0, 0, 7, 0, 0, 0, 0]);
        for verdict in [Verdict { recheck: false, reconciled_ms: 300, ..before.clone() }, before] {
            assert_eq!(Verdict::decode(&mut Input::new(&verdict.encode())).unwrap(), verdict);
        }
    }
}

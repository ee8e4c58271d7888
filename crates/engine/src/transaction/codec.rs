//! Encodes the transactions of a shard for snapshots and digests.

use std::collections::BTreeMap;

use meridian_command::wire::{Decision, PrepareHead, PreparePoint, TransactionId};
use meridian_topology::{Feature, Format};

use super::{
    Claimant, Committed, DatabaseLocks, LockSet, Prepared, Transactions, TrialContext, locks::Claim,
};
use crate::{
    keyspace::{Database, Store},
    real_time::RealTime,
    settings::EngineSettings,
    snapshot::{CorruptSnapshot, Input, put_bytes, put_varint},
    trial::Redo,
};

const MALFORMED: CorruptSnapshot = CorruptSnapshot::Malformed;

fn small(input: &mut Input<'_>) -> Result<u32, CorruptSnapshot> {
    u32::try_from(input.varint()?).map_err(|_| MALFORMED)
}

fn id(input: &mut Input<'_>) -> Result<TransactionId, CorruptSnapshot> {
    TransactionId::take(&mut input.take(size_of::<TransactionId>() as u64)?).ok_or(MALFORMED)
}

impl Prepared {
    fn encode(&self, out: &mut Vec<u8>) {
        let TrialContext { time_ms, real_time, format, settings, memory } = &self.context;
        put_bytes(out, &self.head.encode());
        for number in [
            self.point.index,
            self.point.stamp_ms,
            self.since_ms,
            self.growth,
            *time_ms,
            format.number().into(),
            *memory as u64,
        ] {
            put_varint(out, number);
        }
        if format.has(Feature::RealTimes) {
            put_varint(out, real_time.to_bits());
        }
        settings.encode(out);
        self.locks.encode(out);
        self.redo.encode(out);
    }

    fn decode(input: &mut Input<'_>, mut settings: EngineSettings) -> Result<Prepared, CorruptSnapshot> {
        let head = PrepareHead::decode(input.bytes()?).ok_or(MALFORMED)?;
        let index = input.varint()?;
        let stamp_ms = input.varint()?;
        let since_ms = input.varint()?;
        let growth = input.varint()?;
        let time_ms = input.varint()?;
        let format = Format::from(small(input)?);
        let memory = usize::try_from(input.varint()?).map_err(|_| MALFORMED)?;
        let real_time =
            RealTime::from_bits(if format.has(Feature::RealTimes) { input.varint()? } else { 0 });
        settings.replace(input)?;
        let locks = LockSet::decode(input)?;
        let redo = Redo::decode(input)?;
        let point = PreparePoint { index, stamp_ms, writes: !redo.is_empty(), publishes: false, fill: 0 };
        Ok(Prepared {
            head,
            point,
            since_ms,
            locks,
            redo,
            growth,
            context: TrialContext { time_ms, real_time, format, settings, memory },
        })
    }
}

impl DatabaseLocks {
    fn encode_waits(&self, out: &mut Vec<u8>) {
        put_varint(out, self.claims.len() as u64);
        for (claimant, claim) in &self.claims {
            match claimant {
                Claimant::SlotMove => out.push(0),
                Claimant::Lane(session, lane) => {
                    out.push(1);
                    put_varint(out, *session);
                    put_varint(out, (*lane).into());
                }
                Claimant::Transaction(id) => {
                    out.push(2);
                    id.put(out);
                }
            }
            claim.locks.encode(out);
            put_varint(out, claim.since_ms);
            put_varint(out, claim.renewed_ms);
        }
        put_varint(out, self.stalled.len() as u64);
        for (db_index, key) in &self.stalled {
            out.push(*db_index);
            put_bytes(out, key);
        }
    }

    fn decode_waits(&mut self, input: &mut Input<'_>) -> Result<(), CorruptSnapshot> {
        for _ in 0..input.varint()? {
            let claimant = match input.byte()? {
                0 => Claimant::SlotMove,
                1 => Claimant::Lane(input.varint()?, small(input)?),
                2 => Claimant::Transaction(id(input)?),
                _ => return Err(MALFORMED),
            };
            let locks = LockSet::decode(input)?;
            self.claims
                .insert(claimant, Claim { locks, since_ms: input.varint()?, renewed_ms: input.varint()? });
        }
        for _ in 0..input.varint()? {
            self.stalled.insert((input.byte()?, input.bytes()?.into()));
        }
        Ok(())
    }
}

impl Transactions {
    /// Appends the lock tables, the outcomes, and the databases' stamp floors that are after `time_ms`. Appends nothing if
    /// there are none.
    pub(crate) fn encode(&self, databases: &BTreeMap<u32, Database>, time_ms: u64, out: &mut Vec<u8>) {
        let floors: Vec<_> =
            databases.values().filter(|database| database.stamp_floor_ms > time_ms).collect();
        if self.databases.is_empty()
            && self.committed.is_empty()
            && self.aborted.is_empty()
            && floors.is_empty()
        {
            return;
        }
        put_varint(out, self.databases.len() as u64);
        for (database, locks) in &self.databases {
            put_varint(out, (*database).into());
            put_varint(out, locks.prepared().len() as u64);
            locks.prepared().for_each(|prepared| prepared.encode(out));
            locks.encode_waits(out);
        }
        put_varint(out, self.committed.len() as u64);
        for Committed { database, head, decision } in self.committed.values() {
            put_varint(out, (*database).into());
            let mut encoded = Vec::new();
            decision.put(&mut encoded);
            put_bytes(out, &head.encode());
            put_bytes(out, &encoded);
        }
        put_varint(out, self.aborted.len() as u64);
        self.aborted.iter().for_each(|(_, id)| id.put(out));
        put_varint(out, floors.len() as u64);
        for database in floors {
            put_varint(out, database.id().into());
            put_varint(out, database.stamp_floor_ms);
        }
    }
}

impl Store {
    /// Decodes and applies the output of [`Transactions::encode`].
    pub(crate) fn decode_transactions(&mut self, input: &mut Input<'_>) -> Result<(), CorruptSnapshot> {
        for _ in 0..input.varint()? {
            let id = small(input)?;
            for _ in 0..input.varint()? {
                let prepared = Prepared::decode(input, self.shared.settings.clone())?;
                self.shared.transactions.lock(id, prepared);
            }
            self.shared.transactions.of_mut(id).decode_waits(input)?;
            self.shared.follow_expiry_of(self.databases.entry(id).or_insert_with(|| Database::new(id)));
        }
        let transactions = &mut self.shared.transactions;
        for _ in 0..input.varint()? {
            let database = small(input)?;
            let head = PrepareHead::decode(input.bytes()?).ok_or(MALFORMED)?;
            let decision = Decision::decode(input.bytes()?).ok_or(MALFORMED)?;
            transactions.committed.insert(head.id, Committed { database, head, decision });
        }
        for _ in 0..input.varint()? {
            let id = id(input)?;
            transactions.aborted.insert((id.expires_ms, id));
        }
        for _ in 0..input.varint()? {
            let id = small(input)?;
            self.databases.entry(id).or_insert_with(|| Database::new(id)).stamp_floor_ms = input.varint()?;
        }
        Ok(())
    }
}

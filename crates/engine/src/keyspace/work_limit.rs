//! Holds a database's own limit of work, which the shard's leader copies from the cluster map into the log.

use std::collections::BTreeMap;

use meridian_command::{Args, ReplyError, ReplyWriter};

use super::{Database, Store, Writer};
use crate::{
    family::Outcome,
    snapshot::{CorruptSnapshot, Input, put_varint},
};

/// `WORK-LIMIT units`.
pub(crate) fn set_work_limit(
    writer: &mut Writer<'_>,
    args: Args<'_>,
    reply: &mut ReplyWriter<'_>,
) -> Outcome {
    let units = args[0].try_into().map(i64::from_le_bytes).ok().and_then(|units| u64::try_from(units).ok());
    writer.set_max_work(units.ok_or(ReplyError::INTERNAL_MALFORMED)?);
    reply.ok();
    Ok(())
}

impl Store {
    /// Appends a count, then the id and the limit of each database that has one. Appends nothing if none has.
    pub(crate) fn encode_work_limits(databases: &BTreeMap<u32, Database>, out: &mut Vec<u8>) {
        let limited: Vec<&Database> = databases.values().filter(|database| database.max_work > 0).collect();
        if limited.is_empty() {
            return;
        }
        put_varint(out, limited.len() as u64);
        for database in limited {
            put_varint(out, database.id.into());
            put_varint(out, database.max_work);
        }
    }

    /// Decodes and applies the output of [`Store::encode_work_limits`].
    pub(crate) fn decode_work_limits(&mut self, input: &mut Input<'_>) -> Result<(), CorruptSnapshot> {
        for _ in 0..input.varint()? {
            let id = u32::try_from(input.varint()?).map_err(|_| CorruptSnapshot::Malformed)?;
            self.databases.entry(id).or_insert_with(|| Database::new(id)).max_work = input.varint()?;
        }
        Ok(())
    }
}

//! The MEMORY subcommands, except USAGE, which the key's shard answers.

use std::{borrow::Cow, sync::Arc};

use meridian_command::ReplyWriter;

use super::{
    HandlerContext, HandlerOutcome, HandlerResult,
    info::{Excess, ProcessStats},
};
use crate::{KeyspaceContents, KeyspaceTotals, cluster::nodes::ClusterNodes};

/// Allowance for the memory that a process needs besides its data: the program, recent Raft log entries, and buffers
/// for clients and other nodes.
const NON_DATA_ALLOWANCE: u64 = 256 << 20;

/// Estimates how much resident memory is in use: the data plus up to `NON_DATA_ALLOWANCE`. The allocator keeps no statistics,
/// so the rest is reported as fragmentation. Without the allowance, a process with little data would always look
/// fragmented, since most of its memory is the program itself.
pub(super) fn in_use(resident: u64, data: u64) -> u64 {
    data + resident.saturating_sub(data).min(NON_DATA_ALLOWANCE)
}

pub(super) fn doctor(context: &HandlerContext<'_>, reply: &mut ReplyWriter<'_>) -> HandlerResult {
    if !context.db.is_first() {
        let text = b"Only users of the database default get a report on the process. INFO memory has the usage and the \
                     limit of this database.\n";
        reply.verbatim("txt", text);
        return Ok(());
    }
    let process = ProcessStats::read();
    let share = process.resident as f64 * 100.0 / process.machine_memory.max(1) as f64;
    let text = if share > 90.0 {
        format!("This process has {share:.0} % of the machine's memory: the operating system may kill it.\n")
    } else {
        format!("This process has {share:.0} % of the machine's memory. Nothing is wrong with that.\n")
    };
    reply.verbatim("txt", text.as_bytes());
    Ok(())
}

/// A no-op: the allocator returns memory to the system by itself.
pub(super) fn purge(reply: &mut ReplyWriter<'_>) -> HandlerResult {
    reply.ok();
    Ok(())
}

pub(super) fn allocator(reply: &mut ReplyWriter<'_>) -> HandlerResult {
    reply.verbatim("txt", b"Stats not supported for the current allocator");
    Ok(())
}

/// MEMORY STATS. Memory figures are those of the node with the most data; key counts cover the cluster, each key once.
pub(super) fn stats(context: &HandlerContext<'_>, reply: &ReplyWriter<'_>) -> HandlerOutcome {
    let db = Arc::clone(context.db);
    let protocol = reply.protocol();
    let only = ClusterNodes::of_cluster(&db, context.session).map(|cluster_nodes| cluster_nodes.own_shards());
    HandlerOutcome::Async(Box::pin(async move {
        let KeyspaceContents { keyspaces, memory, scripts, .. } = db.cluster.contents(only).await;
        let sum = |of: fn(&KeyspaceTotals) -> u64| keyspaces.iter().map(of).sum::<u64>();
        let keys = sum(|keyspace| keyspace.keys);
        let (resident, allocated) = if db.is_first() {
            let resident = ProcessStats::read().resident;
            (resident, in_use(resident, db.process.router.data_bytes()))
        } else {
            (memory.used, memory.used)
        };
        let fragmented = Excess::new(resident, allocated);
        let nothing = Excess::new(resident, resident);
        let mut bytes = Vec::new();
        let mut out = StatPairs::default();
        out.number("peak.allocated", memory.peak);
        out.number("total.allocated", memory.used);
        out.number("startup.allocated", 0);
        out.number("replication.backlog", 0);
        out.number("clients.slaves", 0);
        out.number("clients.normal", db.clients.buffered());
        out.number("cluster.links", 0);
        out.number("aof.buffer", 0);
        out.number("lua.caches", scripts.script_bytes);
        out.number("functions.caches", scripts.library_bytes);
        for keyspace in &keyspaces {
            out.database(keyspace);
        }
        out.number("overhead.db.hashtable.lut", sum(|keyspace| keyspace.table_bytes));
        // There is no incremental rehashing, so no table ever exists twice.
        out.number("overhead.db.hashtable.rehashing", 0);
        out.number("overhead.total", memory.overhead);
        out.number("db.dict.rehashing.count", 0);
        out.number("keys.count", keys);
        out.number("keys.bytes-per-key", memory.shards.checked_div(keys).unwrap_or(0));
        out.number("dataset.bytes", memory.dataset());
        out.share("dataset.percentage", memory.dataset_percentage());
        out.share("peak.percentage", memory.used as f64 * 100.0 / memory.peak.max(1) as f64);
        out.number("allocator.allocated", allocated);
        out.number("allocator.active", resident);
        out.number("allocator.resident", resident);
        out.excess("allocator-fragmentation.ratio", "allocator-fragmentation.bytes", &fragmented);
        out.excess("allocator-rss.ratio", "allocator-rss.bytes", &nothing);
        out.excess("rss-overhead.ratio", "rss-overhead.bytes", &nothing);
        // Unlike the others, this ratio's name has no `.ratio` suffix.
        out.excess("fragmentation", "fragmentation.bytes", &fragmented);
        out.write(&mut ReplyWriter::new(&mut bytes, protocol));
        bytes
    }))
}

/// Collects the entries of a map reply, whose length must be written first.
#[derive(Default)]
struct StatPairs(Vec<(Cow<'static, str>, StatValue)>);

enum StatValue {
    Number(i64),
    Share(f64),
    Pairs(StatPairs),
}

impl StatPairs {
    fn number(&mut self, name: &'static str, value: u64) {
        self.0.push((name.into(), StatValue::Number(value.cast_signed())));
    }

    fn share(&mut self, name: &'static str, value: f64) {
        self.0.push((name.into(), StatValue::Share(value)));
    }

    fn excess(&mut self, ratio: &'static str, bytes: &'static str, excess: &Excess) {
        self.share(ratio, excess.ratio);
        self.0.push((bytes.into(), StatValue::Number(excess.bytes)));
    }

    fn database(&mut self, stats: &KeyspaceTotals) {
        let mut own = StatPairs::default();
        own.number("overhead.hashtable.main", stats.table_bytes);
        own.number("overhead.hashtable.expires", stats.expiry_bytes);
        self.0.push((format!("db.{}", stats.db_index).into(), StatValue::Pairs(own)));
    }

    fn write(self, reply: &mut ReplyWriter<'_>) {
        reply.map(self.0.len());
        for (name, value) in self.0 {
            reply.bulk(name.as_bytes());
            match value {
                StatValue::Number(number) => reply.integer(number),
                StatValue::Share(share) => reply.double_text(&share.to_string()),
                StatValue::Pairs(pairs) => pairs.write(reply),
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MB: u64 = 1 << 20;

    #[test]
    fn only_much_memory_beside_the_data_counts_as_fragments() {
        for (resident, data, ratio) in [
            // Hardly any data, and a proxy that has none.
            (60 * MB, 100_000, 1.0),
            (20 * MB, 0, 1.0),
            (1100 * MB, 1000 * MB, 1.0),
            // Most of the data was deleted, but its memory is still resident.
            (4000 * MB, 744 * MB, 4.0),
            // Part of the data is swapped out.
            (500 * MB, 1000 * MB, 0.5),
        ] {
            let fragmented = Excess::new(resident, in_use(resident, data));
            assert!((fragmented.ratio - ratio).abs() < 0.01, "{resident} {data}: {}", fragmented.ratio);
        }
    }
}

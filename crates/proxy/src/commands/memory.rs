//! MEMORY, but for USAGE, which the shard of the key answers.

use std::{borrow::Cow, sync::Arc};

use meridian_command::ReplyWriter;

use super::{
    Answer, Context, Outcome,
    info::{Excess, Process},
};
use crate::{Contents, KeyspaceStats, cluster::nodes::Told};

/// What a process may need besides its data: the program, the newest entries of its logs, buffers of clients and of other
/// nodes.
const BESIDE_DATA: u64 = 256 << 20;

/// How much of the memory that this process has is in use, as far as that is known: its data, and what it may need besides.
/// The allocator does not count, so the rest is taken for fragments. Compared with the data alone, a process that holds
/// little would always seem fragmented: its memory is the program itself.
pub(super) fn in_use(resident: u64, data: u64) -> u64 {
    data + resident.saturating_sub(data).min(BESIDE_DATA)
}

pub(super) fn doctor(context: &Context<'_>, reply: &mut ReplyWriter<'_>) -> Answer {
    let process = if context.shared.is_first() { Process::read() } else { Process::default() };
    let share = process.resident as f64 * 100.0 / process.machine_memory.max(1) as f64;
    let text = if share > 90.0 {
        format!("This process has {share:.0} % of the machine's memory: it may be ended by the system.\n")
    } else {
        format!("This process has {share:.0} % of the machine's memory. Nothing is wrong with that.\n")
    };
    reply.verbatim("txt", text.as_bytes());
    Ok(())
}

/// The allocator gives memory back by itself.
pub(super) fn purge(reply: &mut ReplyWriter<'_>) -> Answer {
    reply.ok();
    Ok(())
}

pub(super) fn allocator(reply: &mut ReplyWriter<'_>) -> Answer {
    reply.verbatim("txt", b"Stats not supported for the current allocator");
    Ok(())
}

/// What takes how much, of the node that holds the most data; keys are the cluster's, counted once.
pub(super) fn stats(context: &Context<'_>, reply: &ReplyWriter<'_>) -> Outcome {
    let (shared, protocol) = (Arc::clone(context.shared), reply.protocol());
    let only = Told::of_cluster(&shared, context.session).map(|told| told.own_shards());
    Outcome::Async(Box::pin(async move {
        let Contents { numbered, memory, scripts, .. } = shared.cluster.contents(only).await;
        let sum = |of: fn(&KeyspaceStats) -> u64| numbered.iter().map(of).sum::<u64>();
        let keys = sum(|numbered| numbered.keys);
        let (resident, allocated) = match shared.is_first() {
            true => {
                let resident = Process::read().resident;
                (resident, in_use(resident, shared.process.router.data_bytes()))
            }
            false => (memory.used, memory.used),
        };
        let fragmented = Excess::new(resident, allocated);
        let nothing = Excess::new(resident, resident);
        let mut bytes = Vec::new();
        let mut out = Pairs::default();
        out.number("peak.allocated", memory.peak);
        out.number("total.allocated", memory.used);
        out.number("startup.allocated", 0);
        out.number("replication.backlog", 0);
        out.number("clients.slaves", 0);
        out.number("clients.normal", shared.clients.buffered());
        out.number("cluster.links", 0);
        out.number("aof.buffer", 0);
        out.number("lua.caches", scripts.script_bytes);
        out.number("functions.caches", scripts.library_bytes);
        for numbered in &numbered {
            out.database(numbered);
        }
        out.number("overhead.db.hashtable.lut", sum(|numbered| numbered.table_bytes));
        // No table is in two places for a while.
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
        // Without a word behind it, unlike the others.
        out.excess("fragmentation", "fragmentation.bytes", &fragmented);
        out.write(&mut ReplyWriter::new(&mut bytes, protocol));
        bytes
    }))
}

/// Names and values of a map whose length is known once all are there.
#[derive(Default)]
struct Pairs(Vec<(Cow<'static, str>, Value)>);

enum Value {
    Number(i64),
    Share(f64),
    Pairs(Pairs),
}

impl Pairs {
    fn number(&mut self, name: &'static str, value: u64) {
        self.0.push((name.into(), Value::Number(value.cast_signed())));
    }

    fn share(&mut self, name: &'static str, value: f64) {
        self.0.push((name.into(), Value::Share(value)));
    }

    fn excess(&mut self, ratio: &'static str, bytes: &'static str, excess: &Excess) {
        self.share(ratio, excess.ratio);
        self.0.push((bytes.into(), Value::Number(excess.bytes)));
    }

    fn database(&mut self, stats: &KeyspaceStats) {
        let mut own = Pairs::default();
        own.number("overhead.hashtable.main", stats.table_bytes);
        own.number("overhead.hashtable.expires", stats.expiry_bytes);
        self.0.push((format!("db.{}", stats.numbered).into(), Value::Pairs(own)));
    }

    fn write(self, reply: &mut ReplyWriter<'_>) {
        reply.map(self.0.len());
        for (name, value) in self.0 {
            reply.bulk(name.as_bytes());
            match value {
                Value::Number(number) => reply.integer(number),
                Value::Share(share) => reply.double_text(&share.to_string()),
                Value::Pairs(pairs) => pairs.write(reply),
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
            // Most of the data was deleted, and the memory is still there.
            (4000 * MB, 744 * MB, 4.0),
            // Part of the data is swapped out.
            (500 * MB, 1000 * MB, 0.5),
        ] {
            let fragmented = Excess::new(resident, in_use(resident, data));
            assert!((fragmented.ratio - ratio).abs() < 0.01, "{resident} {data}: {}", fragmented.ratio);
        }
    }
}

//! CLUSTER SLOT-STATS: the number of keys in each slot. A cluster listener reports the slots of its member, others all.

use std::{cmp::Reverse, collections::BTreeMap, ops::RangeInclusive, sync::Arc};

use meridian_command::{Args, EngineCommand, Protocol, ReplyError, ReplyWriter, number::parse_i64, wire};
use meridian_router::ShardCall;
use meridian_topology::{SLOT_COUNT, ShardId, Slot};

use super::{HandlerContext, HandlerOutcome};
use crate::{DatabaseState, cluster::nodes::ClusterNodes};

/// Number of slots that a shard counts per batch, so that other commands can run in between.
const BATCH_SLOTS: usize = 1024;

const INVALID_SLOT: ReplyError = ReplyError::new("ERR Invalid or out of range slot");
const INVALID_METRIC: ReplyError = ReplyError::new("ERR Unrecognized sort metric for ORDERBY.");
const INVALID_LIMIT: ReplyError =
    ReplyError::new("ERR Limit has to lie in between 1 and 16384 (maximum number of slots).");
const REPEATED: ReplyError = ReplyError::new("ERR Multiple filters of the same type are disallowed.");

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum SlotOrder {
    Slot,
    Ascending,
    Descending,
}

#[derive(Debug, PartialEq, Eq)]
struct SlotStatsQuery {
    slots: RangeInclusive<u16>,
    order: SlotOrder,
    limit: usize,
}

fn number_in(word: &[u8], range: RangeInclusive<u16>) -> Option<u16> {
    u16::try_from(parse_i64(word)?).ok().filter(|number| range.contains(number))
}

#[derive(Clone, Copy, Debug)]
struct SlotKeyCount {
    slot: u16,
    keys: i64,
}

impl SlotStatsQuery {
    fn parse(words: &[&[u8]]) -> Result<SlotStatsQuery, ReplyError> {
        match words {
            [filter, first, last] if filter.eq_ignore_ascii_case(b"SLOTSRANGE") => {
                let slot = |word| number_in(word, 0..=SLOT_COUNT - 1).ok_or(INVALID_SLOT);
                let first = slot(first)?;
                let last = slot(last)?;
                if first > last {
                    let line =
                        format!("ERR Start slot number {first} is greater than end slot number {last}");
                    return Err(ReplyError::from_text(line));
                }
                Ok(SlotStatsQuery { slots: first..=last, order: SlotOrder::Slot, limit: usize::MAX })
            }
            [filter, metric, options @ ..] if filter.eq_ignore_ascii_case(b"ORDERBY") => {
                if !metric.eq_ignore_ascii_case(b"key-count") {
                    return Err(INVALID_METRIC);
                }
                SlotStatsQuery::ordered(options)
            }
            _ => Err(ReplyError::subcommand_syntax(b"SLOT-STATS", "CLUSTER")),
        }
    }

    fn ordered(options: &[&[u8]]) -> Result<SlotStatsQuery, ReplyError> {
        let mut options = options.iter();
        let mut order = None;
        let mut limit = None;
        while let Some(option) = options.next() {
            let is_repeated = match option.to_ascii_uppercase().as_slice() {
                b"ASC" => order.replace(SlotOrder::Ascending).is_some(),
                b"DESC" => order.replace(SlotOrder::Descending).is_some(),
                b"LIMIT" => {
                    let count = number_in(options.next().ok_or(ReplyError::SYNTAX)?, 1..=SLOT_COUNT);
                    limit.replace(count.ok_or(INVALID_LIMIT)?).is_some()
                }
                _ => return Err(ReplyError::SYNTAX),
            };
            if is_repeated {
                return Err(REPEATED);
            }
        }
        let order = order.unwrap_or(SlotOrder::Descending);
        let limit = limit.map_or(usize::MAX, usize::from);
        Ok(SlotStatsQuery { slots: 0..=SLOT_COUNT - 1, order, limit })
    }

    /// Writes pairs of slot and number of keys. Slots with equally many keys are in ascending order.
    fn write(&self, mut counts: Vec<SlotKeyCount>, reply: &mut ReplyWriter<'_>) {
        match self.order {
            SlotOrder::Slot => counts.sort_unstable_by_key(|count| count.slot),
            SlotOrder::Ascending => counts.sort_unstable_by_key(|count| (count.keys, count.slot)),
            SlotOrder::Descending => counts.sort_unstable_by_key(|count| (Reverse(count.keys), count.slot)),
        }
        counts.truncate(self.limit);
        reply.array(counts.len());
        for SlotKeyCount { slot, keys } in counts {
            reply.array(2);
            reply.integer(slot.into());
            reply.map(1);
            reply.bulk(b"key-count");
            reply.integer(keys);
        }
    }
}

pub(super) fn slot_stats(
    context: &HandlerContext<'_>,
    args: &Args<'_>,
) -> Result<HandlerOutcome, ReplyError> {
    let query = SlotStatsQuery::parse(args.as_slice())?;
    let only =
        ClusterNodes::of_cluster(context.db, context.session).map(|cluster_nodes| cluster_nodes.own_shards());
    let db = Arc::clone(context.db);
    let protocol = context.session.protocol();
    let db_index = context.session.db_index();
    Ok(HandlerOutcome::Async(Box::pin(async move {
        let head = wire::Head {
            command: EngineCommand::ClusterCountkeysinslot,
            protocol: Protocol::Resp2,
            db_index,
        };
        let counted = count(&db, head, query.slots.clone(), only).await;
        let mut bytes = Vec::new();
        match counted {
            Ok(counts) => query.write(counts, &mut ReplyWriter::new(&mut bytes, protocol)),
            Err(error) => error.write(&mut bytes),
        }
        bytes
    })))
}

/// Asks the shards, or `only` these, for the number of keys in their slots of the range.
async fn count(
    db: &DatabaseState,
    head: wire::Head,
    range: RangeInclusive<u16>,
    only: Option<Vec<ShardId>>,
) -> Result<Vec<SlotKeyCount>, ReplyError> {
    let table = db.process.router.table();
    let database = db.id;
    let mut by_link: BTreeMap<usize, Vec<u16>> = BTreeMap::new();
    for slot in range.filter_map(Slot::new) {
        by_link
            .entry(table.owner(database, slot).ok_or(ReplyError::NO_MAP)?)
            .or_default()
            .push(slot.number());
    }
    by_link.retain(|link, _| only.as_ref().is_none_or(|only| only.contains(&table.link(*link).shard())));
    let mut counts = Vec::new();
    for (link, slots) in by_link {
        let link = &**table.link(link);
        for batch in slots.chunks(BATCH_SLOTS) {
            let mut call = ShardCall::new(database).planned_at(table.version_on(database, link.shard()));
            for slot in batch {
                call.push(head, std::iter::once(slot.to_string().as_bytes()));
            }
            let replies = db.process.router.execute(link, call.logged(false)).await?;
            let mut replies = replies.iter();
            for slot in batch {
                let reply = replies.next().ok_or(ReplyError::INTERNAL_MALFORMED)?;
                counts.push(SlotKeyCount { slot: *slot, keys: integer(reply)? });
            }
        }
    }
    Ok(counts)
}

/// The number in a shard's reply, or its error.
fn integer(reply: &[u8]) -> Result<i64, ReplyError> {
    match reply.trim_ascii_end() {
        [b':', number @ ..] => parse_i64(number).ok_or(ReplyError::INTERNAL_MALFORMED),
        [b'-', line @ ..] => Err(ReplyError::from_bytes(line.to_vec())),
        _ => Err(ReplyError::INTERNAL_MALFORMED),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parse(call: &str) -> Result<SlotStatsQuery, ReplyError> {
        SlotStatsQuery::parse(&call.split(' ').map(str::as_bytes).collect::<Vec<_>>())
    }

    #[test]
    fn slots_are_sorted_and_cut_as_asked() {
        for (call, expected) in [
            ("slotsrange 1 3", &[(1, 5), (2, 0), (3, 5)][..]),
            ("ORDERBY KEY-COUNT", &[(1, 5), (3, 5), (2, 0)]),
            ("ORDERBY key-count asc LIMIT 2", &[(2, 0), (1, 5)]),
        ] {
            let mut bytes = Vec::new();
            let query = parse(call).expect(call);
            let counts = [(3, 5), (1, 5), (2, 0)].map(|(slot, keys)| SlotKeyCount { slot, keys });
            query.write(counts.to_vec(), &mut ReplyWriter::new(&mut bytes, Protocol::Resp3));
            let entries = expected
                .iter()
                .map(|(slot, keys)| format!("*2\r\n:{slot}\r\n%1\r\n$9\r\nkey-count\r\n:{keys}\r\n"));
            assert_eq!(
                bytes,
                format!("*{}\r\n{}", expected.len(), entries.collect::<String>()).as_bytes(),
                "{call}"
            );
        }
    }

    #[test]
    fn wrong_calls_get_the_errors_of_redis() {
        for (call, error) in [
            ("SLOTSRANGE 0 16384", INVALID_SLOT),
            ("SLOTSRANGE x 1", INVALID_SLOT),
            ("ORDERBY cpu-usec", INVALID_METRIC),
            ("ORDERBY key-count LIMIT 0", INVALID_LIMIT),
            ("ORDERBY key-count LIMIT", ReplyError::SYNTAX),
            ("ORDERBY key-count ASC DESC", REPEATED),
        ] {
            assert_eq!(parse(call), Err(error), "{call}");
        }
        assert!(parse("SLOTSRANGE 2 1").is_err() && parse("SLOTSRANGE 1").is_err());
    }
}

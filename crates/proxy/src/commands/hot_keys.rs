//! The HOTKEYS subcommands. Each node counts the commands that it executes, and this module merges their reports. See
//! `node/hot_keys.rs`.

use std::{cmp::Reverse, collections::BTreeMap, sync::Arc};

use bytes::Bytes;
use meridian_command::{Args, Protocol, ReplyError, ReplyWriter, number::parse_i64};
use meridian_router::{HotKeysOrder, HotKeysReport, HotKeysRequest, HotKeysUse, HotKeysWanted};
use meridian_topology::SLOT_COUNT;

use super::{HandlerContext, HandlerOutcome};
use crate::DatabaseState;

/// Number of keys in each list, unless the client passes `COUNT`.
const DEFAULT_COUNT: u32 = 10;
const COUNT_MAX: u32 = 64;
const DURATION_MAX_S: u64 = 1_000_000;
const METRICS_MAX: usize = 3;

const ACTIVE: ReplyError = ReplyError::new("ERR hotkey tracking session already in progress");
const STILL_ACTIVE: ReplyError =
    ReplyError::new("ERR hotkey tracking session in progress, stop tracking first");
const METRICS_MISSING: ReplyError = ReplyError::new("ERR METRICS parameter is required");
const METRICS_COUNT: ReplyError = ReplyError::new("ERR METRICS count must be > 0 and <= 3");
const METRICS_MISMATCH: ReplyError =
    ReplyError::new("ERR METRICS count does not match number of metric types provided");
const METRICS_UNKNOWN: ReplyError =
    ReplyError::new("ERR METRICS no valid metrics passed. Supported: CPU|NET|CALLS");
const COUNT_RANGE: ReplyError = ReplyError::new("ERR COUNT must be between 1 and 64");
const DURATION_RANGE: ReplyError = ReplyError::new("ERR DURATION must be between 1 and 1000000");
const SAMPLE_RANGE: ReplyError = ReplyError::new("ERR SAMPLE ratio must be positive");
const SLOTS_OF_CLUSTER: ReplyError =
    ReplyError::new("ERR SLOTS parameter cannot be used in non-cluster mode");
const SLOTS_TWICE: ReplyError = ReplyError::new("ERR SLOTS parameter already specified");
const SLOTS_COUNT: ReplyError = ReplyError::new("ERR SLOTS count must be between 1 and 16384");
const SLOTS_MISSING: ReplyError = ReplyError::new("ERR not enough slot numbers provided");
const SLOT_RANGE: ReplyError = ReplyError::new("ERR Invalid or out of range slot");
const SLOT_TWICE: ReplyError = ReplyError::new("ERR duplicate slot number");

pub(super) fn start(
    context: &HandlerContext<'_>,
    args: &Args<'_>,
    reply: &ReplyWriter<'_>,
) -> Result<HandlerOutcome, ReplyError> {
    let wanted = parse(args, context.session.listener().is_cluster())?;
    Ok(later(context, reply, |db, protocol| async move {
        // Start on no node while any node is still tracking.
        if is_active(&order(&db, HotKeysOrder::Unspecified, None).await) {
            return Err(ACTIVE);
        }
        if is_active(&order(&db, HotKeysOrder::Start, Some(wanted)).await) {
            Err(ACTIVE)
        } else {
            Ok(ok(protocol))
        }
    }))
}

pub(super) fn stop(context: &HandlerContext<'_>, reply: &ReplyWriter<'_>) -> HandlerOutcome {
    later(context, reply, |db, protocol| async move {
        let was_active = is_active(&order(&db, HotKeysOrder::Stop, None).await);
        Ok(if was_active { ok(protocol) } else { null(protocol) })
    })
}

pub(super) fn reset(context: &HandlerContext<'_>, reply: &ReplyWriter<'_>) -> HandlerOutcome {
    later(context, reply, |db, protocol| async move {
        if is_active(&order(&db, HotKeysOrder::Unspecified, None).await) {
            return Err(STILL_ACTIVE);
        }
        order(&db, HotKeysOrder::Reset, None).await;
        Ok(ok(protocol))
    })
}

pub(super) fn get(context: &HandlerContext<'_>, reply: &ReplyWriter<'_>) -> HandlerOutcome {
    later(context, reply, |db, protocol| async move {
        let reports = order(&db, HotKeysOrder::Unspecified, None).await;
        Ok(HotKeyTotals::of(reports).map_or_else(|| null(protocol), |found| found.encoded(protocol)))
    })
}

/// Replies asynchronously, once all nodes have answered.
fn later<F>(
    context: &HandlerContext<'_>,
    reply: &ReplyWriter<'_>,
    answer: impl FnOnce(Arc<DatabaseState>, Protocol) -> F,
) -> HandlerOutcome
where
    F: Future<Output = Result<Vec<u8>, ReplyError>> + Send + 'static,
{
    let answer = answer(Arc::clone(context.db), reply.protocol());
    HandlerOutcome::Async(Box::pin(async move {
        answer.await.unwrap_or_else(|error| {
            let mut bytes = Vec::new();
            error.write(&mut bytes);
            bytes
        })
    }))
}

async fn order(db: &DatabaseState, order: HotKeysOrder, wanted: Option<HotKeysWanted>) -> Vec<HotKeysReport> {
    let request = HotKeysRequest { database: db.id.0, order: order.into(), wanted };
    db.process.router.hot_keys(request).await
}

fn is_active(reports: &[HotKeysReport]) -> bool {
    reports.iter().any(|report| report.active)
}

fn ok(protocol: Protocol) -> Vec<u8> {
    written(protocol, |reply| reply.ok())
}

fn null(protocol: Protocol) -> Vec<u8> {
    written(protocol, |reply| reply.null())
}

fn written(protocol: Protocol, write: impl FnOnce(&mut ReplyWriter<'_>)) -> Vec<u8> {
    let mut bytes = Vec::new();
    write(&mut ReplyWriter::new(&mut bytes, protocol));
    bytes
}

fn parse(args: &Args<'_>, is_cluster: bool) -> Result<HotKeysWanted, ReplyError> {
    let [metrics, count, rest @ ..] = args.as_slice() else { return Err(METRICS_MISSING) };
    if !metrics.eq_ignore_ascii_case(b"METRICS") {
        return Err(METRICS_MISSING);
    }
    let count = number(count).filter(|count| (1..=METRICS_MAX).contains(count)).ok_or(METRICS_COUNT)?;
    let (metrics, mut rest) = rest.split_at_checked(count).ok_or(METRICS_MISMATCH)?;
    let mut wanted = HotKeysWanted { count: DEFAULT_COUNT, sample_ratio: 1, ..HotKeysWanted::default() };
    for metric in metrics {
        let (flag, name) = match metric.to_ascii_uppercase().as_slice() {
            b"CPU" => (&mut wanted.cpu, "CPU"),
            b"NET" => (&mut wanted.net, "NET"),
            b"CALLS" => (&mut wanted.calls, "CALLS"),
            // As in Redis, an unknown metric is ignored as long as there is a valid one.
            _ => continue,
        };
        if std::mem::replace(flag, true) {
            return Err(ReplyError::from_text(format!("ERR METRICS {name} defined more than once!")));
        }
    }
    if !(wanted.cpu || wanted.net || wanted.calls) {
        return Err(METRICS_UNKNOWN);
    }
    while let [option, value, behind @ ..] = rest {
        rest = behind;
        match option.to_ascii_uppercase().as_slice() {
            b"COUNT" => {
                let count = number(value).filter(|count| (1..=COUNT_MAX).contains(count));
                wanted.count = count.ok_or(COUNT_RANGE)?;
            }
            b"DURATION" => {
                let seconds = number(value).filter(|seconds| (1..=DURATION_MAX_S).contains(seconds));
                wanted.duration_ms = seconds.ok_or(DURATION_RANGE)? * 1000;
            }
            b"SAMPLE" => {
                wanted.sample_ratio = number(value).filter(|ratio| *ratio > 0).ok_or(SAMPLE_RANGE)?;
            }
            b"SLOTS" if !is_cluster => return Err(SLOTS_OF_CLUSTER),
            b"SLOTS" if !wanted.slots.is_empty() => return Err(SLOTS_TWICE),
            b"SLOTS" => (wanted.slots, rest) = slots(value, behind)?,
            _ => return Err(ReplyError::SYNTAX),
        }
    }
    if rest.is_empty() { Ok(wanted) } else { Err(ReplyError::SYNTAX) }
}

/// Parses `count` slot numbers. Returns them with the remaining arguments.
fn slots<'a, 'b>(count: &[u8], rest: &'a [&'b [u8]]) -> Result<(Vec<u32>, &'a [&'b [u8]]), ReplyError> {
    let all = usize::from(SLOT_COUNT);
    let count = number(count).filter(|count| (1..=all).contains(count)).ok_or(SLOTS_COUNT)?;
    let (given, rest) = rest.split_at_checked(count).ok_or(SLOTS_MISSING)?;
    let mut slots = Vec::new();
    for slot in given {
        slots.push(number(slot).filter(|slot| *slot < u32::from(SLOT_COUNT)).ok_or(SLOT_RANGE)?);
    }
    slots.sort_unstable();
    slots.dedup();
    if slots.len() == count { Ok((slots, rest)) } else { Err(SLOT_TWICE) }
}

fn number<T: TryFrom<i64>>(word: &[u8]) -> Option<T> {
    parse_i64(word).and_then(|number| T::try_from(number).ok())
}

type HotKeyMetric = fn(&HotKeysUse) -> u64;

/// The merged reports of all nodes.
#[derive(Debug, Default)]
struct HotKeyTotals {
    wanted: HotKeysWanted,
    is_active: bool,
    started_ms: u64,
    duration_ms: u64,
    cpu_ms: [u64; 2],
    all: HotKeysUse,
    selected: HotKeysUse,
    sampled: HotKeysUse,
    keys: BTreeMap<Bytes, HotKeysUse>,
}

fn add(sum: &mut HotKeysUse, more: Option<HotKeysUse>) {
    let more = more.unwrap_or_default();
    sum.nanos += more.nanos;
    sum.bytes += more.bytes;
    sum.calls += more.calls;
}

impl HotKeyTotals {
    fn of(reports: Vec<HotKeysReport>) -> Option<HotKeyTotals> {
        // A node that missed a request reports an earlier tracking session. Only the newest session counts.
        let newest = reports.iter().max_by_key(|report| report.started_ms)?;
        let wanted = newest.wanted.clone();
        let mut found =
            HotKeyTotals { wanted: wanted.clone()?, started_ms: u64::MAX, ..HotKeyTotals::default() };
        for report in reports.into_iter().filter(|report| report.wanted == wanted) {
            found.is_active |= report.active;
            found.started_ms = found.started_ms.min(report.started_ms);
            found.duration_ms = found.duration_ms.max(report.duration_ms);
            found.cpu_ms[0] += report.user_ms;
            found.cpu_ms[1] += report.system_ms;
            add(&mut found.all, report.all);
            add(&mut found.selected, report.selected);
            add(&mut found.sampled, report.sampled);
            for key in report.keys {
                add(found.keys.entry(key.key).or_default(), key.used);
            }
        }
        Some(found)
    }

    /// The top keys by one metric.
    fn ahead(&self, measure: HotKeyMetric) -> Vec<(&Bytes, u64)> {
        let mut keys: Vec<(&Bytes, u64)> = self.keys.iter().map(|(key, used)| (key, measure(used))).collect();
        keys.sort_by_key(|(_, used)| Reverse(*used));
        keys.truncate(self.wanted.count as usize);
        keys
    }

    fn encoded(&self, protocol: Protocol) -> Vec<u8> {
        let micros = |used: &HotKeysUse| used.nanos / 1000;
        let is_part = !self.wanted.slots.is_empty();
        let is_sampled = is_part && self.wanted.sample_ratio > 1;
        let mut fields = MapFields { count: 0, protocol, bytes: Vec::new() };
        fields.number("tracking-active", u64::from(self.is_active));
        fields.number("sample-ratio", self.wanted.sample_ratio);
        fields.add("selected-slots", |reply| self.slots(reply));
        fields.number_if(is_sampled, "sampled-commands-selected-slots-us", micros(&self.sampled));
        fields.number_if(is_part, "all-commands-selected-slots-us", micros(&self.selected));
        fields.number("all-commands-all-slots-us", micros(&self.all));
        fields.number_if(is_sampled, "net-bytes-sampled-commands-selected-slots", self.sampled.bytes);
        fields.number_if(is_part, "net-bytes-all-commands-selected-slots", self.selected.bytes);
        fields.number("net-bytes-all-commands-all-slots", self.all.bytes);
        fields.number("collection-start-time-unix-ms", self.started_ms);
        fields.number("collection-duration-ms", self.duration_ms);
        fields.number_if(self.wanted.cpu, "total-cpu-time-user-ms", self.cpu_ms[0]);
        fields.number_if(self.wanted.cpu, "total-cpu-time-sys-ms", self.cpu_ms[1]);
        fields.number_if(self.wanted.net, "total-net-bytes", self.sampled.bytes);
        fields.number_if(self.wanted.calls, "total-calls", self.sampled.calls);
        let lists: [(bool, &str, HotKeyMetric); 3] = [
            (self.wanted.cpu, "by-cpu-time-us", |used| used.nanos / 1000),
            (self.wanted.net, "by-net-bytes", |used| used.bytes),
            (self.wanted.calls, "by-calls", |used| used.calls),
        ];
        for (_, name, measure) in lists.into_iter().filter(|(is_wanted, ..)| *is_wanted) {
            let keys = self.ahead(measure);
            fields.add(name, |reply| {
                reply.array(keys.len() * 2);
                for (key, used) in keys {
                    reply.bulk(key);
                    reply.unsigned(used);
                }
            });
        }
        written(protocol, |reply| {
            reply.array(1);
            reply.map(fields.count);
            reply.raw(&fields.bytes);
        })
    }

    /// Writes the selected slots as ranges and single slots.
    fn slots(&self, reply: &mut ReplyWriter<'_>) {
        let mut runs: Vec<(u32, u32)> = Vec::new();
        for slot in &self.wanted.slots {
            match runs.last_mut() {
                Some((_, last)) if *last + 1 == *slot => *last = *slot,
                _ => runs.push((*slot, *slot)),
            }
        }
        if runs.is_empty() {
            runs.push((0, u32::from(SLOT_COUNT) - 1));
        }
        reply.array(runs.len());
        for (first, last) in runs {
            reply.array(if first == last { 1 } else { 2 });
            reply.unsigned(first.into());
            if first != last {
                reply.unsigned(last.into());
            }
        }
    }
}

/// A map reply under construction.
struct MapFields {
    count: usize,
    protocol: Protocol,
    bytes: Vec<u8>,
}

impl MapFields {
    fn add(&mut self, name: &str, write: impl FnOnce(&mut ReplyWriter<'_>)) {
        let mut reply = ReplyWriter::new(&mut self.bytes, self.protocol);
        reply.bulk(name.as_bytes());
        write(&mut reply);
        self.count += 1;
    }

    fn number(&mut self, name: &str, value: u64) {
        self.add(name, |reply| reply.unsigned(value));
    }

    fn number_if(&mut self, is_wanted: bool, name: &str, value: u64) {
        if is_wanted {
            self.number(name, value);
        }
    }
}

#[cfg(test)]
mod tests {
    use meridian_router::HotKey;

    use super::*;

    fn parsed(text: &str, is_cluster: bool) -> Result<HotKeysWanted, String> {
        let words: Vec<&[u8]> = text.split_whitespace().map(str::as_bytes).collect();
        parse(&Args::new(&words), is_cluster).map_err(|error| error.text().into_owned())
    }

    /// The errors are those of Redis 8.8, except where they mention the third metric, `CALLS`.
    #[test]
    fn options_are_read_as_redis_does() {
        for (text, error) in [
            ("", "METRICS parameter is required"),
            ("METRICS", "METRICS parameter is required"),
            ("COUNT 5 METRICS 1 CPU", "METRICS parameter is required"),
            ("METRICS 0", "METRICS count must be > 0 and <= 3"),
            ("METRICS x CPU", "METRICS count must be > 0 and <= 3"),
            ("METRICS 1", "METRICS count does not match number of metric types provided"),
            ("METRICS 2 CPU", "METRICS count does not match number of metric types provided"),
            ("METRICS 1 FOO", "METRICS no valid metrics passed. Supported: CPU|NET|CALLS"),
            ("METRICS 2 CPU cpu", "METRICS CPU defined more than once!"),
            ("METRICS 1 CPU NET", "syntax error"),
            ("METRICS 1 CPU COUNT", "syntax error"),
            ("METRICS 1 CPU COUNT 65", "COUNT must be between 1 and 64"),
            ("METRICS 1 CPU DURATION 0", "DURATION must be between 1 and 1000000"),
            ("METRICS 1 CPU SAMPLE 0", "SAMPLE ratio must be positive"),
            ("METRICS 1 CPU SLOTS 0", "SLOTS count must be between 1 and 16384"),
            ("METRICS 1 CPU SLOTS 2 5", "not enough slot numbers provided"),
            ("METRICS 1 CPU SLOTS 1 16384", "Invalid or out of range slot"),
            ("METRICS 1 CPU SLOTS 2 5 5", "duplicate slot number"),
            ("METRICS 1 CPU SLOTS 1 5 6", "syntax error"),
            ("METRICS 1 CPU SLOTS 1 5 SLOTS 1 6", "SLOTS parameter already specified"),
        ] {
            assert_eq!(parsed(text, true), Err(format!("ERR {error}")), "{text}");
        }
        let refused = parsed("METRICS 1 CPU SLOTS 1 5", false);
        assert_eq!(refused, Err("ERR SLOTS parameter cannot be used in non-cluster mode".to_owned()));
        let wanted = parsed("metrics 2 net FOO count 3 duration 2 sample 4 slots 3 7 5 6", true);
        let expected = HotKeysWanted {
            net: true,
            count: 3,
            duration_ms: 2000,
            sample_ratio: 4,
            slots: vec![5, 6, 7],
            ..HotKeysWanted::default()
        };
        assert_eq!(wanted, Ok(expected));
    }

    #[test]
    fn the_reports_of_all_nodes_are_one() {
        let report = |keys: &[(&'static str, u64)], active, wanted: &HotKeysWanted| HotKeysReport {
            active,
            wanted: Some(wanted.clone()),
            started_ms: 1000,
            all: Some(HotKeysUse { nanos: 5000, bytes: 10, calls: 1 }),
            keys: keys
                .iter()
                .map(|(key, bytes)| HotKey {
                    key: Bytes::from_static(key.as_bytes()),
                    used: Some(HotKeysUse { nanos: 0, bytes: *bytes, calls: 1 }),
                })
                .collect(),
            ..HotKeysReport::default()
        };
        let wanted = HotKeysWanted {
            net: true,
            count: 2,
            sample_ratio: 1,
            slots: vec![5, 6, 9],
            ..Default::default()
        };
        let reports = vec![
            report(&[("a", 5), ("b", 4)], false, &wanted),
            report(&[("c", 3), ("b", 4)], true, &wanted),
            HotKeysReport { started_ms: 1, ..report(&[("old", 50)], false, &HotKeysWanted::default()) },
        ];
        let encoded = HotKeyTotals::of(reports).expect("something was counted").encoded(Protocol::Resp3);
        let encoded = String::from_utf8(encoded).expect("text").replace("\r\n", " ");
        assert!(encoded.starts_with("*1 %11 $15 tracking-active :1 $12 sample-ratio :1 "), "{encoded}");
        assert!(encoded.contains(" $14 selected-slots *2 *2 :5 :6 *1 :9 "), "{encoded}");
        assert!(encoded.contains(" $25 all-commands-all-slots-us :10 "), "{encoded}");
        assert!(encoded.ends_with(" $12 by-net-bytes *4 $1 b :8 $1 a :5 "), "{encoded}");
    }
}

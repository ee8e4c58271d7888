//! Adds up samples of activity.

use crate::activity::{DatabaseSample, FailedLogins, LinkSample, NamedCount, NodeSample, Sample, Timing};

/// Upper bounds of the latency buckets, in microseconds. One more bucket counts longer commands.
pub const LATENCY_LIMITS: [u64; 17] = [
    50, 100, 250, 500, 1_000, 2_500, 5_000, 10_000, 25_000, 50_000, 100_000, 250_000, 500_000, 1_000_000,
    2_500_000, 5_000_000, 10_000_000,
];

/// A latency bucket is too wide for percentiles, so samples also count its equal parts.
pub const BUCKET_PARTS: usize = 8;
/// Upper bounds of the parts of all latency buckets, in microseconds.
pub const LATENCY_PART_LIMITS: [u64; LATENCY_LIMITS.len() * BUCKET_PARTS] = {
    let mut limits = [0; LATENCY_LIMITS.len() * BUCKET_PARTS];
    let mut at = 0;
    while at < limits.len() {
        let bucket = at / BUCKET_PARTS;
        let part = at % BUCKET_PARTS;
        let lower = if bucket == 0 { 0 } else { LATENCY_LIMITS[bucket - 1] };
        limits[at] = lower + (LATENCY_LIMITS[bucket] - lower) * (part as u64 + 1) / BUCKET_PARTS as u64;
        at += 1;
    }
    limits
};

/// The most addresses that a sample names for its failed logins.
pub const FAILED_ADDRESSES_MAX: usize = 8;
/// The most commands, and the most error codes, that a sample names.
const NAMED_COUNTS_MAX: usize = 8;

impl NamedCount {
    /// Adds `more` to `sum`. Only the most frequent names keep their own entries.
    pub fn add_to(sum: &mut Vec<NamedCount>, more: &[NamedCount]) {
        for more in more {
            match sum.iter_mut().find(|known| known.name == more.name) {
                Some(known) => known.count = known.count.saturating_add(more.count),
                None => sum.push(more.clone()),
            }
        }
        sum.sort_by_key(|one| (one.name.is_empty(), std::cmp::Reverse(one.count)));
        let rest = sum.split_off(sum.len().min(NAMED_COUNTS_MAX));
        let count = rest.iter().fold(0_u64, |count, one| count.saturating_add(one.count));
        sum.extend((count > 0).then(|| NamedCount { name: String::new(), count }));
    }
}

impl Timing {
    /// The mean duration in milliseconds; `None` without events.
    pub fn mean_ms(self) -> Option<f64> {
        (self.count > 0).then(|| self.micros as f64 / self.count as f64 / 1e3)
    }

    /// The increase since `earlier`.
    pub fn since(self, earlier: Timing) -> Timing {
        Timing {
            count: self.count.saturating_sub(earlier.count),
            micros: self.micros.saturating_sub(earlier.micros),
        }
    }

    /// Adds `more` to an optional field.
    pub fn add_to(sum: &mut Option<Timing>, more: Option<Timing>) {
        let Some(more) = more else { return };
        let sum = sum.get_or_insert_default();
        sum.count = sum.count.saturating_add(more.count);
        sum.micros = sum.micros.saturating_add(more.micros);
    }
}

impl DatabaseSample {
    /// Adds the counts of `more`, whatever its database.
    pub fn add(&mut self, more: &DatabaseSample) {
        macro_rules! add {
            ($($field:ident)+) => { $(self.$field = self.$field.saturating_add(more.$field);)+ };
        }
        add!(commands reads writes errors out_of_memory throttled connections client_ms input_bytes output_bytes);
        add!(hits misses evictions memory_byte_ms key_ms slot_ms unavailable routine_errors);
        add!(transactions transaction_retries lock_waits quota_refusals maxmemory_refusals);
        self.fullest_shard_bytes = self.fullest_shard_bytes.max(more.fullest_shard_bytes);
        NamedCount::add_to(&mut self.by_command, &more.by_command);
        NamedCount::add_to(&mut self.by_error, &more.by_error);
        NamedCount::add_to(&mut self.stops, &more.stops);
        NamedCount::add_to(&mut self.refusals, &more.refusals);
        for (sums, counts) in
            [(&mut self.latency, &more.latency), (&mut self.latency_parts, &more.latency_parts)]
        {
            sums.resize(sums.len().max(counts.len()), 0);
            sums.iter_mut().zip(counts).for_each(|(sum, count)| *sum = sum.saturating_add(*count));
        }
        Timing::add_to(&mut self.long_commands, more.long_commands);
    }

    /// The latency in milliseconds that `share` (0 to 1) of the commands did not exceed, interpolated within its bucket.
    pub fn latency_ms(&self, share: f64) -> Option<f64> {
        let total = |counts: &[u64]| counts.iter().fold(0_u64, |sum, count| sum.saturating_add(*count));
        // The parts lack the commands of processes that run an earlier version.
        let (counts, limits) = match total(&self.latency_parts) == total(&self.latency) {
            true => (&self.latency_parts, &LATENCY_PART_LIMITS[..]),
            false => (&self.latency, &LATENCY_LIMITS[..]),
        };
        let mut rank = total(counts) as f64 * share;
        let mut lower = 0;
        for (bucket, count) in counts.iter().enumerate() {
            let upper = limits.get(bucket).copied().unwrap_or(lower);
            let count = *count as f64;
            if count > 0.0 && rank <= count {
                return Some((lower as f64 + (upper - lower) as f64 * rank / count) / 1e3);
            }
            (rank, lower) = (rank - count, upper);
        }
        None
    }
}

impl NodeSample {
    /// Adds the counts of `more`.
    pub fn add(&mut self, more: &NodeSample) {
        Timing::add_to(&mut self.queue, more.queue);
        Timing::add_to(&mut self.quorum, more.quorum);
        Timing::add_to(&mut self.apply, more.apply);
        Timing::add_to(&mut self.sync, more.sync);
        self.pauses = self.pauses.saturating_add(more.pauses);
        self.database_ms = self.database_ms.saturating_add(more.database_ms);
        for more in &more.links {
            let at = self.links.iter().position(|link| link.node == more.node).unwrap_or_else(|| {
                self.links.push(LinkSample { node: more.node, ..LinkSample::default() });
                self.links.len() - 1
            });
            let link = &mut self.links[at];
            link.drops = link.drops.saturating_add(more.drops);
            Timing::add_to(&mut link.stalls, more.stalls);
        }
    }
}

impl Sample {
    /// Extends this sample by a later one of the same source.
    pub fn add(&mut self, more: &Sample) {
        self.span_ms = self.span_ms.saturating_add(more.span_ms);
        more.databases.iter().for_each(|more| self.database(more.database).add(more));
        if let Some(more) = &more.node {
            self.node.get_or_insert_default().add(more);
        }
        self.add_failed_logins(more.failed_logins.iter().cloned());
    }

    /// Adds failed logins. Only the addresses with the most keep their own entries.
    pub fn add_failed_logins(&mut self, more: impl IntoIterator<Item = FailedLogins>) {
        let mut counts = std::collections::BTreeMap::<String, u64>::new();
        for FailedLogins { address, count } in self.failed_logins.drain(..).chain(more) {
            let sum = counts.entry(address).or_default();
            *sum = sum.saturating_add(count);
        }
        let unnamed = counts.remove("").unwrap_or(0);
        let named = &mut self.failed_logins;
        named.extend(counts.into_iter().map(|(address, count)| FailedLogins { address, count }));
        named.sort_by_key(|one| std::cmp::Reverse(one.count));
        let rest = named.split_off(named.len().min(FAILED_ADDRESSES_MAX));
        let count = rest.iter().fold(unnamed, |sum, one| sum.saturating_add(one.count));
        named.extend((count > 0).then(|| FailedLogins { address: String::new(), count }));
    }

    /// The entry of a database, which is inserted if it is missing.
    pub fn database(&mut self, database: u32) -> &mut DatabaseSample {
        let at = self.databases.binary_search_by_key(&database, |one| one.database).unwrap_or_else(|at| {
            self.databases.insert(at, DatabaseSample { database, ..DatabaseSample::default() });
            at
        });
        &mut self.databases[at]
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn rare_names_are_counted_together() {
        let more: Vec<_> = (1..=10).map(|count| NamedCount { name: count.to_string(), count }).collect();
        let mut sum = Vec::new();
        NamedCount::add_to(&mut sum, &more);
        NamedCount::add_to(&mut sum, &more);
        assert_eq!((sum.len(), &*sum[0].name, sum[0].count), (9, "10", 20));
        assert_eq!(sum[8], NamedCount { name: String::new(), count: 6 });
    }

    #[test]
    fn samples_add_up_per_database() {
        let of = |database, latency: &[u64]| Sample {
            span_ms: 1000,
            databases: vec![DatabaseSample {
                database,
                commands: 2,
                latency: latency.to_vec(),
                ..Default::default()
            }],
            ..Sample::default()
        };
        let mut sum = of(7, &[1]);
        sum.add(&of(3, &[]));
        sum.add(&of(7, &[1, 2]));
        let seen: Vec<_> =
            sum.databases.iter().map(|one| (one.database, one.commands, &one.latency[..])).collect();
        assert_eq!((sum.span_ms, seen), (3000, vec![(3, 2, &[][..]), (7, 4, &[2, 2][..])]));
        assert_eq!(sum.database(7).latency_ms(0.75), Some(0.075));
        assert_eq!(sum.database(3).latency_ms(0.5), None);
    }

    #[test]
    fn percentiles_are_within_a_fifth_of_the_latency() {
        for micros in (50..10_000_000).step_by(997) {
            let mut latency_parts = vec![0; LATENCY_PART_LIMITS.partition_point(|limit| *limit < micros)];
            latency_parts.push(1);
            let sample = DatabaseSample { latency: vec![1], latency_parts, ..Default::default() };
            for share in [0.5, 0.99] {
                let ratio = sample.latency_ms(share).unwrap() * 1e3 / micros as f64;
                assert!((0.8..1.2).contains(&ratio), "{micros}: {ratio}");
            }
        }
    }
}

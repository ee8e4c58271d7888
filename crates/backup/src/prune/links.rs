//! Recognizes from a listing alone that the segments between two bases are still those that an earlier job has followed.
//!
//! Segments are never rewritten. So a link holds while the names and sizes of the objects in its span of time are the same.

use serde::{Deserialize, Serialize};

use crate::{
    ArchiveObject,
    point::{base::Base, catalog::Catalog},
};

/// An unbroken chain from one base of a database to a later one.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(super) struct Link {
    /// The names of the two backups.
    from: String,
    to: String,
    /// The first and the last [time](ArchiveObject::end_ms) of the objects that `digest` covers.
    span_ms: [u64; 2],
    digest: u64,
}

/// The objects of an archive by their times, each with the sum of its hash and all earlier ones.
pub(super) struct Listing(Vec<(ArchiveObject, u64)>);

impl Listing {
    pub(super) fn new(catalog: &Catalog) -> Listing {
        let mut objects = catalog.objects.clone();
        objects.sort_by_key(|object| object.name.end_ms());
        let sums = objects.into_iter().scan(0_u64, |sum, object| {
            let hash = crc32fast::hash(format!("{} {}", object.name, object.bytes).as_bytes());
            // The upper half counts the objects.
            *sum = sum.wrapping_add((1 << 32) | u64::from(hash));
            Some((object.name, *sum))
        });
        Listing(sums.collect())
    }

    fn count_before(&self, time_ms: u64) -> usize {
        self.0.partition_point(|(name, _)| name.end_ms() < time_ms)
    }

    fn digest(&self, [first_ms, last_ms]: [u64; 2]) -> u64 {
        let sum_before = |time_ms| self.0[..self.count_before(time_ms)].last().map_or(0, |(_, sum)| *sum);
        sum_before(last_ms.saturating_add(1)).wrapping_sub(sum_before(first_ms))
    }

    /// The link between two bases whose chain is unbroken.
    pub(super) fn link(&self, from: &Base, to: &Base) -> Link {
        // The segment with a base's last entry ends after the base.
        let ends_ms = to.saved().shards.iter().map(|saved| {
            let later = self.0[self.count_before(saved.time_ms.saturating_sub(1))..].iter();
            let mut later = later.map(|(name, _)| name);
            let last = later.find(|name| name.shard.0 == saved.shard && name.last >= saved.index);
            last.map_or(0, |name| name.end_ms()).max(saved.time_ms)
        });
        let span_ms = [from.earliest_ms().saturating_sub(1), ends_ms.max().unwrap_or(0)];
        Link {
            from: from.backup.name.clone(),
            to: to.backup.name.clone(),
            span_ms,
            digest: self.digest(span_ms),
        }
    }

    /// Whether links that still hold lead from one base to the other. The bases in between may have been pruned.
    /// `links` are in the order of their jobs.
    pub(super) fn connects(&self, links: &[Link], from: &Base, to: &Base) -> bool {
        let mut reached = &from.backup.name;
        for link in links {
            if link.from == *reached && self.digest(link.span_ms) == link.digest {
                reached = &link.to;
                if *reached == to.backup.name {
                    return true;
                }
            }
        }
        false
    }
}

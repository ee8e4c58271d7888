//! Chooses the base for a point in time, or finds the nearest times that can be restored instead.

use std::collections::{BTreeMap, BTreeSet};

use super::{
    EventId, PointInTime,
    base::Base,
    catalog::Catalog,
    chain::{BreakKind, Chain, Cut, LogPosition},
    events,
};
use crate::{BackupError, BackupStore, format_time};

/// A shard's time may be this far ahead without a warning.
pub(super) const CLOCK_AHEAD_MS_MAX: u64 = 100;

/// The bases of the databases that have had one name, the oldest backup first, and the archives of their clusters.
struct Search<'s> {
    store: &'s BackupStore,
    bases: Vec<&'s Base>,
    catalogs: BTreeMap<&'s str, Catalog>,
}

/// The unbroken chain to a point, and the archive that has it. `bases` are not empty.
pub(super) async fn find(
    store: &BackupStore,
    bases: &[Base],
    point: PointInTime,
    backup: Option<&str>,
) -> Result<(Catalog, Chain), BackupError> {
    let name = &bases[0].saved().name;
    let bases: Vec<&Base> =
        bases.iter().filter(|base| backup.is_none_or(|named| named == base.backup.name)).collect();
    if let Some(backup) = backup.filter(|_| bases.is_empty()) {
        return Err(BackupError::Invalid(format!(
            "{backup} is no backup of \"{name}\" that the archive continues"
        )));
    }
    let mut search = Search { store, bases, catalogs: BTreeMap::new() };
    for cluster in search.bases.iter().map(|base| base.cluster()).collect::<BTreeSet<_>>() {
        search.catalogs.insert(cluster, Catalog::list(store, cluster).await?);
    }
    let chain = match point {
        PointInTime::At(time_ms) => search.at(time_ms).await?,
        PointInTime::Latest => search.latest().await?,
        PointInTime::Before(event) => search.before(event).await?,
    };
    Ok((search.catalogs.remove(chain.base.cluster()).expect("every base has a catalog"), chain))
}

impl Search<'_> {
    async fn trace(&self, base: &Base, cut: Cut) -> Result<Chain, BackupError> {
        Box::pin(Chain::trace(self.store, &self.catalogs[base.cluster()], base, cut)).await
    }

    async fn at(&self, time_ms: u64) -> Result<Chain, BackupError> {
        // The last base before the time, for each database that has had the name.
        let begun = self.bases.iter().filter(|base| base.start_ms() <= time_ms);
        let last: BTreeMap<_, _> = begun.map(|base| ((base.cluster(), base.id), *base)).collect();
        let mut found: Option<Chain> = None;
        let mut ended: Option<Chain> = None;
        for base in last.into_values() {
            let chain = self.trace(base, Cut::at(time_ms)).await?;
            match &found {
                _ if chain.ends_early().is_some() => {
                    if ended.as_ref().is_none_or(|other| other.base.start_ms() <= base.start_ms()) {
                        ended = Some(chain);
                    }
                }
                None => found = Some(chain),
                Some(other) if other.base.cluster() != base.cluster() => {
                    return Err(ambiguous(&other.base, base));
                }
                // The earlier database of the name was not dropped yet.
                Some(_) => {}
            }
        }
        match found {
            Some(chain) => Ok(chain),
            None => Err(self.refusal(time_ms, ended.as_ref()).await?),
        }
    }

    async fn latest(&self) -> Result<Chain, BackupError> {
        let base = self.bases[self.bases.len() - 1];
        let whole = self.trace(base, Cut::at(u64::MAX)).await?;
        let until_ms = whole.ends_early().unwrap_or(0);
        // Older data must not pass for the end of the archive.
        if whole.broken.as_ref().is_some_and(|broken| broken.kind != BreakKind::Pending) {
            let times = self.catalogs[base.cluster()].objects.iter().map(|object| object.name.resolved_ms);
            let end_ms = times.fold(until_ms.max(base.start_ms()).saturating_add(1), u64::max);
            return Err(self.refusal(end_ms, Some(&whole)).await?);
        }
        let cut = match until_ms < base.start_ms() {
            true => Cut { time_ms: base.start_ms(), ..Cut::of(base) },
            false => Cut::at(until_ms),
        };
        let chain = self.trace(base, cut).await?;
        match chain.broken {
            Some(_) => Err(self.refusal(chain.cut.time_ms, Some(&chain)).await?),
            None => Ok(chain),
        }
    }

    async fn before(&self, id: EventId) -> Result<Chain, BackupError> {
        let mut found: Option<(&Base, _)> = None;
        for (cluster, catalog) in &self.catalogs {
            let bases: Vec<&Base> =
                self.bases.iter().copied().filter(|base| base.cluster() == *cluster).collect();
            let databases = bases.iter().map(|base| base.id).collect();
            if let Some(event) = events::find(self.store, catalog, &databases, id).await?
                && let Some((other, _)) = found.replace((bases[0], event))
            {
                return Err(ambiguous(other, bases[0]));
            }
        }
        let name = &self.bases[0].saved().name;
        let unknown =
            || format!("the database \"{name}\" has no event {id}: `meridian backup events` lists them");
        let (_, event) = found.ok_or_else(|| BackupError::Invalid(unknown()))?;
        let cut = event.cut();
        let precedes = |base: &&&Base| {
            let is_copied_before = |(shard, copied): (&_, &LogPosition)| {
                cut.ends
                    .get(shard)
                    .is_none_or(|end| (copied.timeline, copied.index) < (end.timeline, end.index))
            };
            (base.cluster(), base.id) == (&event.cluster, event.database_id)
                && base.latest_ms() <= cut.time_ms
                && Cut::of(base).ends.iter().all(is_copied_before)
        };
        let Some(base) = self.bases.iter().rfind(precedes) else {
            return Err(self.refusal(event.time_ms, None).await?);
        };
        let chain = self.trace(base, cut).await?;
        match chain.broken {
            Some(_) => Err(self.refusal(event.time_ms, Some(&chain)).await?),
            None => Ok(chain),
        }
    }

    /// The error for a time that cannot be restored. `ended` is the chain that falls short of it.
    async fn refusal(&self, time_ms: u64, ended: Option<&Chain>) -> Result<BackupError, BackupError> {
        let reason = match ended.map(|chain| (&chain.broken, chain.dropped_ms)) {
            Some((Some(broken), _)) => broken.reason.clone(),
            Some((None, dropped_ms)) => format!("it was dropped at {}", format_time(dropped_ms.unwrap_or(0))),
            None => "that is before its oldest backup with an archive".to_owned(),
        };
        let mut bases = self.bases.clone();
        bases.sort_by_key(|base| base.start_ms());
        let (before, after) = bases.split_at(bases.partition_point(|base| base.start_ms() <= time_ms));
        let mut earlier_ms = None;
        let mut later_ms = None;
        // A later base takes over from its start, even if its own chain is shorter.
        let mut limit_ms = time_ms;
        for base in before.iter().rev() {
            let until_ms = self.trace(base, Cut::at(limit_ms)).await?.ends_early().unwrap_or(limit_ms);
            if until_ms >= base.start_ms() {
                earlier_ms = Some(until_ms);
                break;
            }
            limit_ms = base.start_ms().saturating_sub(1);
        }
        for base in after {
            if self.trace(base, Cut::at(base.start_ms())).await?.ends_early().is_none() {
                later_ms = Some(base.start_ms());
                break;
            }
        }
        let database = self.bases[0].saved().name.clone();
        Ok(BackupError::Unrestorable { database, time_ms, reason, earlier_ms, later_ms })
    }
}

fn ambiguous(one: &Base, other: &Base) -> BackupError {
    BackupError::Invalid(format!(
        "several clusters have archived a database \"{}\" here: add the name of a backup to start from, such as {} or {}",
        one.saved().name,
        one.backup.name,
        other.backup.name
    ))
}

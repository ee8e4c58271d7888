//! Chooses the base for a point in time, or finds the nearest times that can be restored instead. It never guesses between
//! clusters or databases that have had one name.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

use super::{
    EventId, EventKind, PointFinder, PointInTime,
    base::Base,
    catalog::Catalog,
    chain::{BreakKind, Chain, Cut, LogPosition},
    events,
};
use crate::{BackupError, BackupStore, format_time};

/// An idle shard resolves its time once a minute. An archive that is no further behind than this may still grow.
const UPLOAD_DELAY_MS_MAX: u64 = 120_000;

/// The bases of the databases that have had one name, the oldest first, and the archives of their clusters.
struct Search<'s> {
    store: &'s BackupStore,
    bases: Vec<&'s Base>,
    catalogs: BTreeMap<&'s str, Arc<Catalog>>,
}

/// The unbroken chain to a point, and the archive that has it. `copies` include a base.
pub(super) async fn find(
    finder: &PointFinder<'_>,
    copies: &[Base],
    point: PointInTime,
    backup: Option<&str>,
) -> Result<(Arc<Catalog>, Chain), BackupError> {
    let name = &copies[0].saved().name;
    let usable = copies.iter().filter(|copy| point == PointInTime::Latest || copy.saved().is_archived());
    let bases: Vec<&Base> =
        usable.filter(|base| backup.is_none_or(|named| named == base.backup.name)).collect();
    if let Some(backup) = backup
        && bases.is_empty()
    {
        return Err(BackupError::Invalid(format!(
            "{backup} is no backup of \"{name}\" that the archive continues"
        )));
    }
    let mut search = Search { store: finder.store, bases, catalogs: BTreeMap::new() };
    for cluster in search.bases.iter().map(|base| base.cluster()).collect::<BTreeSet<_>>() {
        search.catalogs.insert(cluster, finder.catalog(cluster).await?);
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

    /// The bases of each database that has had the name, in the order of their first ones.
    fn databases(&self) -> Vec<Vec<&Base>> {
        let mut databases: Vec<Vec<&Base>> = Vec::new();
        for &base in &self.bases {
            match databases.iter_mut().find(|bases| bases.iter().all(|other| other.has_database_of(base))) {
                Some(bases) => bases.push(base),
                None => databases.push(vec![base]),
            }
        }
        databases
    }

    /// Follows one database to a time, from its last base before it. That base may be of a history that was lost.
    async fn reach(&self, bases: &[&Base], time_ms: u64) -> Result<Option<Chain>, BackupError> {
        let mut foreign = None;
        for base in bases.iter().rev().filter(|base| base.start_ms() <= time_ms) {
            let chain = self.trace(base, Cut::at(time_ms)).await?;
            match chain.broken.as_ref().map(|broken| broken.kind) {
                Some(BreakKind::Foreign) => foreign = foreign.or(Some(chain)),
                Some(_) => return Ok(foreign.or(Some(chain))),
                None => return Ok(Some(chain)),
            }
        }
        Ok(foreign)
    }

    async fn at(&self, time_ms: u64) -> Result<Chain, BackupError> {
        let mut found: Vec<Chain> = Vec::new();
        let mut ended: Vec<Chain> = Vec::new();
        for bases in self.databases() {
            let Some(chain) = self.reach(&bases, time_ms).await? else { continue };
            if chain.ends_early().is_some() {
                ended.push(chain);
            } else if !self.has_predecessor(&chain, &found).await? {
                found.push(chain);
            }
        }
        let Some(chain) = found.pop() else {
            let last = ended.iter().max_by_key(|chain| chain.base.start_ms());
            return Err(self.refusal(time_ms, last).await?);
        };
        let mut rivals: Vec<&Base> = found.iter().map(|other| &other.base).collect();
        for other in ended.iter().filter(|other| other.base.cluster() != chain.base.cluster()) {
            let Some(broken) = &other.broken else { continue };
            if time_ms.saturating_sub(broken.until_ms) <= UPLOAD_DELAY_MS_MAX {
                rivals.push(&other.base);
            } else {
                self.store.reporter.note(&format!(
                    "warning: this is the database of the cluster {}. The archive of another one of its name ends earlier: {}",
                    chain.base.cluster(),
                    describe(&other.base)
                ));
            }
        }
        if !rivals.is_empty() {
            rivals.push(&chain.base);
            return Err(ambiguous(&rivals));
        }
        self.unless_closed(chain).await
    }

    /// Whether an earlier database of the cluster still had the name at the chain's cut, and was dropped later. The time of
    /// a base on an idle shard may precede its database's creation.
    async fn has_predecessor(&self, chain: &Chain, earlier: &[Chain]) -> Result<bool, BackupError> {
        for other in earlier.iter().filter(|other| other.base.cluster() == chain.base.cluster()) {
            if self.trace(&other.base, Cut::at(u64::MAX)).await?.dropped_ms.is_some() {
                return Ok(true);
            }
        }
        Ok(false)
    }

    async fn latest(&self) -> Result<Chain, BackupError> {
        let newest: Vec<&Base> = self.databases().iter().filter_map(|bases| bases.last().copied()).collect();
        let [base] = newest[..] else { return Err(ambiguous(&newest)) };
        let is_plausible = base.start_ms() <= base.latest_ms().saturating_add(UPLOAD_DELAY_MS_MAX);
        let alone =
            Cut { time_ms: if is_plausible { base.start_ms() } else { base.latest_ms() }, ..Cut::of(base) };
        if !base.saved().is_archived() {
            self.store
                .reporter
                .note("the archive has ended before the newest backup, which is restored without it");
            return self.trace(base, alone).await;
        }
        let whole = self.trace(base, Cut::at(u64::MAX)).await?;
        let until_ms = whole.ends_early().unwrap_or(0);
        // Older data must not pass for the end of the archive.
        if whole.broken.as_ref().is_some_and(|broken| broken.kind != BreakKind::Pending) {
            let times = self.catalogs[base.cluster()].objects.iter().map(|object| object.name.end_ms());
            let end_ms = times.fold(until_ms.max(alone.time_ms).saturating_add(1), u64::max);
            return Err(self.refusal(end_ms, Some(&whole)).await?);
        }
        let chain =
            self.trace(base, if until_ms < alone.time_ms { alone } else { Cut::at(until_ms) }).await?;
        match chain.broken {
            Some(_) => Err(self.refusal(chain.cut.time_ms, Some(&chain)).await?),
            None => self.unless_closed(chain).await,
        }
    }

    /// Refuses a chain that ends while a restore is filling the database.
    async fn unless_closed(&self, chain: Chain) -> Result<Chain, BackupError> {
        let time_ms = chain.cut.time_ms;
        let Some(since_ms) = chain.closed_since(time_ms) else { return Ok(chain) };
        let whole = self.trace(&chain.base, Cut::at(u64::MAX)).await?;
        let is_open = |at_ms: &u64| {
            *at_ms > time_ms
                && whole.ends_early().is_none_or(|until_ms| *at_ms <= until_ms)
                && whole.closed_since(*at_ms).is_none()
        };
        Err(BackupError::Unrestorable {
            database: chain.base.saved().name.clone(),
            time_ms,
            reason: format!(
                "a restore had closed it at {}, and had not finished filling it",
                format_time(since_ms)
            ),
            earlier_ms: since_ms.checked_sub(1).filter(|at_ms| *at_ms >= chain.base.start_ms()),
            later_ms: whole.fences.iter().map(|fence| fence.time_ms).filter(is_open).min(),
        })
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
                return Err(ambiguous(&[other, bases[0]]));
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
        // Only the flush with which the first restore begins finds the database as its clients have left it.
        let is_partial = chain.closed_since(chain.cut.time_ms).is_some_and(|since_ms| match event.kind {
            EventKind::FlushAll => chain.is_closed_twice_since(since_ms),
            _ => since_ms < event.time_ms,
        });
        match chain.broken {
            Some(_) => Err(self.refusal(event.time_ms, Some(&chain)).await?),
            None if is_partial => self.unless_closed(chain).await,
            None => Ok(chain),
        }
    }

    /// The error for a time that cannot be restored. `ended` is the chain that falls short of it.
    async fn refusal(&self, time_ms: u64, ended: Option<&Chain>) -> Result<BackupError, BackupError> {
        let reason = match ended.map(|chain| (&chain.broken, chain.dropped_ms)) {
            Some((Some(broken), _)) => broken.reason.clone(),
            Some((None, dropped_ms)) => format!("it was dropped at {}", format_time(dropped_ms.unwrap_or(0))),
            None => "that is before its creation, or its oldest backup with an archive".to_owned(),
        };
        let mut bases = self.bases.clone();
        bases.sort_by_key(|base| base.start_ms());
        let (before, after) = bases.split_at(bases.partition_point(|base| base.start_ms() <= time_ms));
        let mut earlier_ms = None;
        let mut later_ms = None;
        // A later base takes over from its start, even if its own chain is shorter.
        let mut limit_ms = time_ms;
        for base in before.iter().rev() {
            let chain = self.trace(base, Cut::at(limit_ms)).await?;
            let until_ms = chain.last_open_ms(chain.ends_early().unwrap_or(limit_ms));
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

/// The error that lists one base of each database that qualifies.
fn ambiguous(bases: &[&Base]) -> BackupError {
    BackupError::Invalid(format!(
        "several clusters or databases have had the name \"{}\" here. Choose a cluster with --cluster, or add the name of a \
         backup to start from, with --at or --before: {}",
        bases[0].saved().name,
        bases.iter().copied().map(describe).collect::<Vec<_>>().join("; ")
    ))
}

fn describe(base: &Base) -> String {
    format!(
        "{} (cluster {}, database {}, {} keys)",
        base.backup.name,
        base.cluster(),
        base.id,
        base.saved().keys
    )
}

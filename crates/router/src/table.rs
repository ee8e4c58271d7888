//! Defines the routing table: the cluster map in a form that the hot path can index directly, from slot to link.

use std::{borrow::Cow, collections::BTreeMap, sync::Arc};

use meridian_topology::{
    ClusterMap, CrossShard, Database, DatabaseId, DatabaseTable, Epoch, Format, IdMap, ShardId, Slot,
    SlotMap, slot_of,
};

use crate::{Link, redirect::slot_overrides::SlotOverrides};

/// Maps every slot of every database to a link, at one map epoch.
#[derive(Debug, Default)]
pub struct RoutingTable {
    epoch: Epoch,
    format: Format,
    links: Vec<Arc<Link>>,
    databases: IdMap<DatabaseId, Arc<DatabaseRoutes>>,
    /// The databases that it was built from, and those whose routes do not follow from that alone: they have overrides, or
    /// lack a link.
    source: DatabaseTable,
    irregular: Vec<DatabaseId>,
    /// The routes that all databases on one shard share, by that shard and their slot version.
    whole: BTreeMap<(ShardId, u64), Arc<DatabaseRoutes>>,
}

#[derive(Clone, Debug, PartialEq, Eq)]
struct DatabaseRoutes {
    /// The slot assignment that these routes were built from.
    slots: SlotMap,
    version: u64,
    /// Shards' reports have corrected the map's routes.
    is_corrected: bool,
    /// The slot version of each shard, see [`Database::changed`].
    changed: BTreeMap<ShardId, u64>,
    /// Index into `links`, by slot. Empty if one link owns all.
    by_slot: Arc<[u16]>,
    /// Indexes of the links that own slots, in order of their first slot.
    all: Vec<u16>,
    /// The links that commands without keys go to, if they are restricted: see [`RoutingTable::only`].
    part: Option<Vec<u16>>,
    /// The default if one link owns all.
    cross_shard: CrossShard,
}

impl DatabaseRoutes {
    fn new(
        database: &Database,
        is_corrected: bool,
        cross_shard: CrossShard,
        index: &BTreeMap<ShardId, u16>,
    ) -> Option<DatabaseRoutes> {
        let Database { slots, version, changed, .. } = database;
        let mut all = Vec::new();
        for (_, shard) in slots.ranges() {
            let owner = *index.get(shard)?;
            if !all.contains(&owner) {
                all.push(owner);
            }
        }
        let by_slot = if all.len() == 1 {
            Arc::default()
        } else {
            let owners = slots.ranges().iter().flat_map(|(range, shard)| {
                let count = range.last.index() + 1 - range.first.index();
                std::iter::repeat_n(index[shard], count)
            });
            owners.collect()
        };
        Some(DatabaseRoutes {
            slots: slots.clone(),
            version: *version,
            is_corrected,
            changed: changed.clone(),
            cross_shard: if all.len() == 1 { CrossShard::Refuse } else { cross_shard },
            by_slot,
            all,
            part: None,
        })
    }

    fn of(&self, slot: Slot) -> u16 {
        self.by_slot.get(slot.index()).copied().unwrap_or(self.all[0])
    }
}

impl RoutingTable {
    /// Builds the table from a map and the overrides that shards have reported since. Reuses the unchanged routes of
    /// the table `before`.
    pub(crate) fn new(
        map: &ClusterMap,
        overrides: &SlotOverrides,
        links: &BTreeMap<ShardId, Arc<Link>>,
        before: &RoutingTable,
    ) -> RoutingTable {
        let index: BTreeMap<ShardId, u16> = links.keys().copied().zip(0..).collect();
        let links: Vec<Arc<Link>> = links.values().cloned().collect();
        let mut table = RoutingTable {
            epoch: map.epoch,
            format: map.format,
            source: map.databases.clone(),
            ..RoutingTable::default()
        };
        let mut due: Vec<DatabaseId> = overrides.databases().collect();
        table.irregular.clone_from(&due);
        if has_links_of(&links, before) {
            (table.databases, table.whole) = (before.databases.clone(), before.whole.clone());
            due.extend(map.databases.changed_since(&before.source).iter().chain(&before.irregular));
        } else {
            due.extend(map.databases.keys());
        }
        due.sort_unstable();
        due.dedup();
        for id in due {
            let database = map.databases.get(&id).filter(|database| !database.dropped);
            let routes = database.and_then(|database| {
                let database = overrides.correct(map, id, database);
                table.routes(id, &database, matches!(database, Cow::Owned(_)), &index)
            });
            table.irregular.extend((database.is_some() && routes.is_none()).then_some(id));
            table.databases.set(id, routes);
        }
        RoutingTable { links, ..table }
    }

    /// The routes of a database: its present ones if they still hold. `None` if a shard has no link.
    fn routes(
        &mut self,
        id: DatabaseId,
        database: &Database,
        is_corrected: bool,
        index: &BTreeMap<ShardId, u16>,
    ) -> Option<Arc<DatabaseRoutes>> {
        let cross_shard = database.limits.cross_shard.in_format(self.format);
        let is_same = |known: &&Arc<DatabaseRoutes>| {
            known.version == database.version
                && known.is_corrected == is_corrected
                && known.slots == database.slots
                && known.changed == database.changed
                && (known.all.len() == 1 || known.cross_shard == cross_shard)
        };
        let key = (database.slots.ranges().first()?.1, database.version);
        if let Some(known) = self.databases.get(&id).into_iter().chain(self.whole.get(&key)).find(is_same) {
            return Some(Arc::clone(known));
        }
        let routes = Arc::new(DatabaseRoutes::new(database, is_corrected, cross_shard, index)?);
        if routes.all.len() == 1 {
            self.whole.insert(key, Arc::clone(&routes));
        }
        Some(routes)
    }

    /// Whether holders of the table `before` may keep using it: each of its databases either has the same routes or no
    /// longer exists.
    pub(crate) fn continues(&self, before: &RoutingTable) -> bool {
        let is_in_both =
            |id: &DatabaseId| self.databases.contains_key(id) && before.databases.contains_key(id);
        !before.databases.is_empty()
            && has_links_of(&self.links, before)
            && !self.databases.changed_since(&before.databases).iter().any(is_in_both)
    }

    /// The epoch of the map that this table was built from.
    pub fn epoch(&self) -> Epoch {
        self.epoch
    }

    /// The version of a database's slots; 0 if it does not exist.
    pub fn slot_version(&self, database: DatabaseId) -> u64 {
        self.databases.get(&database).map_or(0, |owners| owners.version)
    }

    /// The [slot version](RoutingTable::slot_version), if the routes reflect every move up to it. Routes that shards' reports
    /// have corrected may lack a move between other shards.
    pub fn complete_slot_version(&self, database: DatabaseId) -> Option<u64> {
        self.databases.get(&database).filter(|routes| !routes.is_corrected).map(|routes| routes.version)
    }

    /// The slot version to send with commands for a shard: the one in which the shard's slots last changed.
    pub fn version_on(&self, database: DatabaseId, shard: ShardId) -> u64 {
        let Some(owners) = self.databases.get(&database) else { return 0 };
        owners.changed.get(&shard).copied().unwrap_or(owners.version)
    }

    /// The treatment of a database's commands over several shards; [`CrossShard::Refuse`] while it has only one.
    pub fn cross_shard(&self, database: DatabaseId) -> CrossShard {
        self.databases.get(&database).map_or(CrossShard::Refuse, |routes| routes.cross_shard)
    }

    /// The last slot of each of a database's ranges, with its shard.
    pub(crate) fn slot_ends(&self, database: DatabaseId) -> Vec<(u64, ShardId)> {
        let ranges = self.databases.get(&database).into_iter().flat_map(|routes| routes.slots.ranges());
        ranges.map(|(range, shard)| (range.last.number().into(), *shard)).collect()
    }

    /// How many links there are; indexes are below it.
    pub fn link_count(&self) -> usize {
        self.links.len()
    }

    /// The link of that index.
    pub fn link(&self, index: usize) -> &Arc<Link> {
        &self.links[index]
    }

    /// The index of the link that owns a slot; `None` if the database does not exist.
    pub fn owner(&self, database: DatabaseId, slot: Slot) -> Option<usize> {
        Some(usize::from(self.databases.get(&database)?.of(slot)))
    }

    /// Like [`RoutingTable::owner`] for the slot of `key`, which is computed only if the database has several shards.
    #[inline]
    pub fn owner_of_key(&self, database: DatabaseId, key: &[u8]) -> Option<usize> {
        let routes = self.databases.get(&database)?;
        Some(usize::from(if let [only] = routes.all[..] { only } else { routes.of(slot_of(key)) }))
    }

    /// The indexes of all links that own a part of the database, in order of their first slot.
    pub fn owners(&self, database: DatabaseId) -> impl ExactSizeIterator<Item = usize> + Clone + '_ {
        let owners = self.databases.get(&database);
        let all = owners.map_or(&[][..], |owners| owners.part.as_ref().unwrap_or(&owners.all));
        all.iter().map(|index| usize::from(*index))
    }

    /// A view of a database that is restricted to `shards`: [`RoutingTable::owners`] returns only those. Keys are routed as
    /// before, and links keep their indexes.
    #[must_use]
    pub fn only(&self, database: DatabaseId, shards: &[ShardId]) -> RoutingTable {
        let is_seen = |index: &u16| shards.contains(&self.links[usize::from(*index)].shard());
        let owners = self.databases.get(&database).map(|owners| {
            let part = Some(owners.all.iter().copied().filter(is_seen).collect());
            (database, Arc::new(DatabaseRoutes { part, ..(**owners).clone() }))
        });
        RoutingTable {
            epoch: self.epoch,
            format: self.format,
            links: self.links.clone(),
            databases: owners.into_iter().collect(),
            ..RoutingTable::default()
        }
    }

    /// The slot at which a scan continues that has reached the start of `slot`. It finishes a slot range that it has
    /// begun, and skips later ranges of shards outside this view. `None` if the scan is complete.
    pub fn scan_from(&self, database: DatabaseId, slot: Slot) -> Option<Slot> {
        let owners = self.databases.get(&database)?;
        let runs = owners.slots.ranges();
        let next = runs.partition_point(|(range, _)| range.last < slot);
        if runs.get(next).is_some_and(|(range, _)| range.first < slot) {
            return Some(slot);
        }
        let is_seen = |first: Slot| owners.part.as_ref().is_none_or(|part| part.contains(&owners.of(first)));
        runs[next..].iter().map(|(range, _)| range.first).find(|first| is_seen(*first))
    }

    /// Whether this is a restricted view from [`RoutingTable::only`].
    pub fn is_part(&self, database: DatabaseId) -> bool {
        self.databases.get(&database).is_some_and(|owners| owners.part.is_some())
    }

    /// How long the slowest shard of a database has recently taken to answer a write of this process.
    pub fn write_time(&self, database: DatabaseId) -> std::time::Duration {
        self.owners(database).map(|link| self.link(link).write_time()).max().unwrap_or_default()
    }

    /// The database's slots that a link's shard owns, as text: `0-5460,10923-16383`.
    pub fn slots_text(&self, database: DatabaseId, link: usize) -> String {
        let Some(owners) = self.databases.get(&database) else { return String::new() };
        let mut text = String::new();
        for (range, _) in owners.slots.ranges() {
            if usize::from(owners.of(range.first)) == link {
                let comma = if text.is_empty() { "" } else { "," };
                text += &format!("{comma}{}-{}", range.first.number(), range.last.number());
            }
        }
        text
    }

    /// The format of the cluster.
    pub fn format(&self) -> Format {
        self.format
    }

    /// The last slot of the contiguous range that contains `slot` and has a single owner.
    pub fn run_end(&self, database: DatabaseId, slot: Slot) -> Option<Slot> {
        let runs = self.databases.get(&database)?.slots.ranges();
        runs.get(runs.partition_point(|(range, _)| range.last < slot)).map(|(range, _)| range.last)
    }
}

/// Whether all links of an earlier table have kept their indexes.
fn has_links_of(links: &[Arc<Link>], before: &RoutingTable) -> bool {
    let pairs = links.iter().zip(&before.links);
    links.len() >= before.links.len() && pairs.into_iter().all(|(now, before)| Arc::ptr_eq(now, before))
}

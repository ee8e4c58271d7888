//! Defines placements: the regions of a database's replicas, and the failures that it must survive.

use std::{
    collections::{BTreeMap, BTreeSet},
    fmt,
    str::FromStr,
};

use crate::{
    ClusterMap, Database, DatabaseId, Durability, Feature, Limits, NodeId, NodeState, ReadLevel, Region,
    ShardId, ShardInfo, units::variant_named,
};

/// The number of voters needed to survive the loss of a zone, and of a region (two in each of two regions, one in a
/// third).
const VOTERS_FOR_ZONE: u32 = 3;
const VOTERS_FOR_REGION: u32 = 5;
/// More voters would make every write wait for more disks, with no practical gain in fault tolerance.
const VOTERS_MAX: u32 = 9;
/// The number of regions needed to keep a quorum after losing one.
const REGIONS_TO_LOSE_ONE: usize = 3;
/// The limit on data shards per node of the cluster: each shard costs memory, and its writes need entries in a
/// separate log.
const SHARDS_PER_NODE_MAX: usize = 16;
/// While the placement follows weights, a shared shard takes this many databases before another is opened.
pub const SHARED_DATABASES_MAX: usize = 2000;

/// The failure that a shard must survive without losing availability or data.
#[derive(
    Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, derive_more::Display, strum::VariantArray,
)]
#[display(rename_all = "lowercase")]
pub enum Survive {
    /// The loss of a node, and of a zone if the home region has three zones.
    #[default]
    Zone,
    /// The loss of any region, including the home region. Every write waits for another region.
    Region,
}

impl FromStr for Survive {
    type Err = PlacementError;

    fn from_str(text: &str) -> Result<Survive, PlacementError> {
        variant_named(text).ok_or_else(|| PlacementError::Survive(text.to_owned()))
    }
}

/// Where the replicas of a shard should be. Databases with the same placement can share shards.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct Placement {
    /// The region of the leader, where reads and writes are fastest. `None`: voters are spread over as many regions as
    /// possible, and any of them may lead.
    pub home: Option<Region>,
    /// The failure that the shard must survive.
    pub survive: Survive,
    /// Regions that get a learner for follower reads, unless they have a voter.
    pub read_regions: BTreeSet<Region>,
    /// The number of voters; 0: derived from `survive`.
    pub voters: u32,
    /// When a write is acknowledged.
    pub durability: Durability,
}

impl Placement {
    /// The desired number of voters. `usual` is the cluster's default.
    pub fn voters(&self, usual: u32) -> u32 {
        match (&self.home, self.survive) {
            _ if self.voters > 0 => self.voters,
            (None, Survive::Zone) => usual,
            (None, Survive::Region) => usual.max(VOTERS_FOR_ZONE),
            (Some(_), Survive::Zone) => VOTERS_FOR_ZONE,
            (Some(_), Survive::Region) => VOTERS_FOR_REGION,
        }
    }

    /// Checks that the placement does not contradict itself. The meta group's log may contain placements that do.
    ///
    /// # Errors
    /// Fails if it has too few voters for the failure that it must survive.
    pub fn check_consistent(&self) -> Result<(), PlacementError> {
        match (self.survive, self.voters) {
            (Survive::Region, 1) => Err(PlacementError::OneVoter),
            _ => Ok(()),
        }
    }
}

impl fmt::Display for Placement {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match &self.home {
            Some(home) => write!(f, "home {home}, survives the loss of a {}", self.survive)?,
            None => f.write_str("spread over all regions")?,
        }
        if !self.read_regions.is_empty() {
            let regions: Vec<&str> = self.read_regions.iter().map(|region| &*region.0).collect();
            write!(f, ", read in {}", regions.join(", "))?;
        }
        if let Some(durability) = self.durability.unless_default() {
            write!(f, ", durability {durability}")?;
        }
        if self.voters > 0 { write!(f, ", {} voters", self.voters) } else { Ok(()) }
    }
}

/// Why a placement is not possible.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum PlacementError {
    /// The text is neither `zone` nor `region`.
    #[error("\"{0}\" is not a failure domain to survive: write zone or region")]
    Survive(String),
    /// The text is neither `disk` nor `memory`.
    #[error("\"{0}\" is not a durability: write disk or memory")]
    Durability(String),
    /// The region has no active node.
    #[error("there is no node in the region \"{region}\", only in {there}")]
    UnknownRegion {
        /// The requested region.
        region: Region,
        /// The regions that have active nodes, separated by commas.
        there: String,
    },
    /// With fewer than three regions, losing one can lose the quorum.
    #[error(
        "surviving the loss of a region requires nodes in three regions, and there are nodes in {0} only"
    )]
    FewRegions(String),
    /// A single copy is lost with its region.
    #[error("one voter cannot survive the loss of a region: write 3 or more voters, or 0")]
    OneVoter,
    /// The number of voters is even or too large.
    #[error(
        "{0} nodes cannot vote: write an odd number up to {VOTERS_MAX}, as an even one survives no more failures"
    )]
    Voters(u32),
}

impl ClusterMap {
    /// The regions that have active nodes.
    pub fn regions(&self) -> BTreeSet<&Region> {
        let active = self.nodes.values().filter(|node| node.state == NodeState::Active);
        active.map(|node| &node.region).collect()
    }

    /// Whether a database has the settings that it began with, or has only been moved to the default home.
    pub fn is_untouched(&self, database: &Database) -> bool {
        let is_as_made =
            database.revision == 0 && database.placement == Placement::default() && database.spread == 0;
        let is_moved_home = database.revision == 1
            && database.placement.home.is_some()
            && database.placement == self.default_placement();
        (is_as_made || is_moved_home)
            && database.limits == Limits::default()
            && database.reads == ReadLevel::default()
    }

    /// The placement of a new database that names none. With a default home, it also survives the loss of a region if the
    /// cluster can.
    pub fn default_placement(&self) -> Placement {
        let regions = self.regions();
        let name = self.settings.get(crate::ClusterSetting::DefaultHome);
        let home = regions.iter().find(|region| Some(&*region.0) == name).map(|region| (*region).clone());
        let survive = if home.is_some() && regions.len() >= REGIONS_TO_LOSE_ONE {
            Survive::Region
        } else {
            Survive::Zone
        };
        Placement { home, survive, ..Placement::default() }
    }

    /// The number of voters that a placement asks for, even if there are fewer nodes. For region survival without an
    /// explicit number, it is the largest odd number up to the default that the active nodes can host with no majority
    /// in one region, if there is one.
    pub fn requested_voters(&self, placement: &Placement) -> usize {
        let most = usize::try_from(placement.voters(self.replication)).unwrap_or(usize::MAX);
        if placement.survive != Survive::Region || placement.voters > 0 {
            return most;
        }
        let nodes = self.count_by_region(self.nodes.keys().copied().filter(|node| self.is_active(*node)));
        let fit =
            |voters: &usize| nodes.values().map(|there| *there.min(&(voters / 2))).sum::<usize>() >= *voters;
        (REGIONS_TO_LOSE_ONE..=most).rev().filter(|voters| voters % 2 == 1).find(fit).unwrap_or(most)
    }

    /// The number of voters for `nodes` available nodes: an odd number, or two. An even group tolerates no more failures
    /// than one with a voter fewer, and its writes wait for more voters.
    pub fn group_size_for(&self, nodes: usize) -> usize {
        match nodes.max(1) {
            2 if self.format.has(Feature::TwoVoters) => 2,
            nodes => nodes - (1 - nodes % 2),
        }
    }

    /// The region without which these voters have no quorum, with the number of voters there.
    pub fn critical_region(&self, voters: impl Iterator<Item = NodeId>) -> Option<(&Region, usize)> {
        let regions = self.count_by_region(voters);
        let all: usize = regions.values().sum();
        regions.into_iter().find(|(_, there)| all - there <= all / 2)
    }

    /// The critical region of a shard that should survive the loss of any region but would not, with the number of
    /// voters there.
    pub fn region_not_survived(&self, shard: &ShardInfo) -> Option<(&Region, usize)> {
        (shard.placement.survive == Survive::Region).then(|| self.critical_region(shard.voters())).flatten()
    }

    fn count_by_region(&self, nodes: impl Iterator<Item = NodeId>) -> BTreeMap<&Region, usize> {
        let mut counts = BTreeMap::new();
        nodes
            .filter_map(|node| self.nodes.get(&node))
            .for_each(|node| *counts.entry(&node.region).or_default() += 1);
        counts
    }

    /// Checks that the cluster has the nodes that a placement needs.
    ///
    /// # Errors
    /// Fails if a named region has no active node, there are too few regions, or the number of voters is invalid.
    pub fn check_placement(&self, placement: &Placement) -> Result<(), PlacementError> {
        let regions = self.regions();
        let there = || regions.iter().map(|region| &*region.0).collect::<Vec<_>>().join(", ");
        let mut named = placement.home.iter().chain(&placement.read_regions);
        if let Some(region) = named.find(|region| !regions.contains(region)) {
            return Err(PlacementError::UnknownRegion { region: region.clone(), there: there() });
        }
        if placement.survive == Survive::Region && regions.len() < REGIONS_TO_LOSE_ONE {
            return Err(PlacementError::FewRegions(there()));
        }
        if placement.voters > VOTERS_MAX || (placement.voters > 0 && placement.voters.is_multiple_of(2)) {
            return Err(PlacementError::Voters(placement.voters));
        }
        Ok(())
    }

    /// The number of data shards, and its limit.
    pub fn shard_limit(&self) -> (usize, usize) {
        (self.shards.len().saturating_sub(1), SHARDS_PER_NODE_MAX * self.nodes.len())
    }

    /// The data shards with this placement that databases may share.
    pub fn shared_shards<'m>(
        &'m self,
        placement: &'m Placement,
    ) -> impl Iterator<Item = (ShardId, &'m ShardInfo)> {
        let is_open = |shard: &ShardInfo| {
            !shard.exclusive
                && !shard.abandoned
                && shard.placement == *placement
                && shard.guaranteed_durability() == placement.durability
        };
        let fits = self.shards.iter().filter(move |(id, shard)| **id != ShardId::META && is_open(shard));
        fits.map(|(id, shard)| (*id, shard))
    }

    /// The shared shard for a new database with this placement: the least loaded, and of those the one with the fewest
    /// databases. `None` if a new shard is to be opened, because there is none, or all are half full. `memory_bytes` is the
    /// size that the database is known to get, which counts for a shard that has other data.
    pub fn shared_shard(&self, placement: &Placement, memory_bytes: u64) -> Option<ShardId> {
        let ranked = self.shared_shards(placement).map(|(id, info)| {
            let scaling = self.scaling_of(id);
            let mut strain = self.strain(info, scaling.weight);
            if memory_bytes > 0 && scaling.weight.memory_bytes > 0 {
                strain = strain
                    .max(self.future_strain(info, scaling.weight.memory_bytes.saturating_add(memory_bytes)));
            }
            let databases = self.databases_on(id);
            let is_full =
                self.scaling.mode.uses_weights() && (strain >= 500 || databases >= SHARED_DATABASES_MAX);
            // Loads within a quarter of the limit count as equal: weights lag behind a burst of new databases.
            (is_full, strain >= 500 || scaling.is_overflow, strain / 250, databases, id)
        });
        let (is_full, .., id) = ranked.min()?;
        // A quarter of the limit stays free for overloaded shards, and for databases with shards of their own.
        let (there, most) = self.shard_limit();
        (!is_full || self.scaling.mode != crate::ScalingMode::On || 4 * there >= 3 * most).then_some(id)
    }

    /// The number of databases other than the default one that have slots on a shard.
    fn databases_on(&self, shard: ShardId) -> usize {
        let uses = |database: &Database| database.uses().any(|used| used == shard);
        let arriving = self.databases.exceptional().filter(|(_, one)| uses(one) && !one.has_slots_on(shard));
        let first = self.databases.get(&DatabaseId::DEFAULT).filter(|database| database.has_slots_on(shard));
        self.databases.count_using(shard) - arriving.count() - first.iter().len()
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use super::*;
    use crate::{Format, NodeId, NodeInfo, Zone};

    fn map(regions: &[&str]) -> ClusterMap {
        let node = |(at, region): (usize, &&str)| {
            let id = NodeId(at as u64 + 1);
            let info = NodeInfo {
                id,
                address: String::new(),
                region: Region((*region).into()),
                zone: Zone("a".into()),
                client_address: String::new(),
                version: String::new(),
                generation: 1,
                format: Format::NEWEST,
                state: NodeState::Active,
                secret: 0,
                listeners: BTreeMap::new(),
            };
            (id, info)
        };
        ClusterMap { nodes: regions.iter().enumerate().map(node).collect(), ..ClusterMap::default() }
    }

    fn home(region: &str) -> Placement {
        Placement { home: Some(Region(region.into())), ..Placement::default() }
    }

    #[test]
    fn a_placement_needs_its_nodes() {
        let two = map(&["fra", "iad"]);
        assert_eq!(two.check_placement(&home("fra")), Ok(()));
        let text = |map: &ClusterMap, placement| map.check_placement(&placement).unwrap_err().to_string();
        assert_eq!(text(&two, home("sin")), "there is no node in the region \"sin\", only in fra, iad");
        let region = Placement { survive: Survive::Region, ..home("fra") };
        assert!(text(&two, region.clone()).ends_with("nodes in fra, iad only"));
        assert_eq!(map(&["fra", "iad", "sin"]).check_placement(&region), Ok(()));
        assert!(text(&two, Placement { voters: 4, ..home("fra") }).starts_with("4 nodes cannot vote"));
    }

    #[test]
    fn the_number_of_voters_follows_from_the_goal() {
        let region = Placement { survive: Survive::Region, ..home("fra") };
        let voters = [Placement::default(), home("fra"), region.clone(), Placement { voters: 3, ..region }];
        assert_eq!(voters.map(|placement| placement.voters(7)), [7, 3, 5, 3]);
    }
}

//! Parses a database's placement flags, and waits for a placement to take effect.

use meridian_admin::{NodeClient, convergence::ChangeScope, spec::PlacementPatch};
use meridian_meta::plan;
use meridian_topology::{AutoSpread, Durability, Survive};

use crate::{cluster::wait::until_converged, failure::Failure};

/// The flags that set a database's placement. Omitted flags keep their current values.
#[derive(Debug, Default, clap::Args)]
pub(super) struct PlacementFlags {
    /// Home region, where reads and writes are fastest. An empty value spreads the database across all regions. A new
    /// database gets the cluster's `default_home`
    #[arg(long, value_name = "REGION")]
    home: Option<String>,
    /// Failure to survive: the loss of a zone in the home region, or of a whole region. With `region`, every write
    /// waits for another region
    #[arg(long, value_name = "zone|region")]
    survive: Option<Survive>,
    /// Additional regions that get a read replica. An empty value means none
    #[arg(long, value_name = "REGION,…", value_delimiter = ',')]
    read_regions: Option<Vec<String>>,
    /// Number of voting replicas; 0 uses as many as --survive requires
    #[arg(long, value_name = "COUNT")]
    voters: Option<u32>,
    /// Number of dedicated shards to spread the keys across; 0 shares a shard with other databases. With more than
    /// one, --cross-shard decides about commands whose keys span shards. A database
    /// can be spread while in use, and merged again with 1. With `auto`, the cluster splits and merges it by its load and
    /// size, by default between 1 and 16 shards
    #[arg(long, value_name = "COUNT|auto[:MIN-MAX]", value_parser = parse_spread)]
    spread: Option<Spread>,
    /// Acknowledge a write when a majority of the voters has it on `disk`, the default, or in `memory`. With `memory`, writes
    /// are faster, and those of the last 100 ms may be lost if a majority crashes or is cut off
    #[arg(long, value_name = "disk|memory")]
    pub(super) durability: Option<Durability>,
}

#[derive(Clone, Copy, Debug)]
enum Spread {
    Fixed(u32),
    Auto(AutoSpread),
}

fn parse_spread(text: &str) -> Result<Spread, String> {
    let parsed = text.parse().map(Spread::Fixed).or_else(|_| text.parse().map(Spread::Auto));
    parsed.map_err(|error| format!("it is no number of shards, and {error}"))
}

impl PlacementFlags {
    pub(super) fn is_given(&self) -> bool {
        self.patch() != PlacementPatch::default()
    }

    pub(super) fn patch(&self) -> PlacementPatch {
        let region = |name: &String| Some(name.trim().to_owned()).filter(|name| !name.is_empty());
        let (spread, auto_spread) = match self.spread {
            Some(Spread::Fixed(count)) => (Some(count), None),
            Some(Spread::Auto(bounds)) => (None, Some(bounds.to_string())),
            None => (None, None),
        };
        PlacementPatch {
            home: self.home.as_ref().map(region),
            survive: self.survive.map(|survive| survive.to_string()),
            read_regions: self.read_regions.as_ref().map(|names| names.iter().filter_map(region).collect()),
            voters: self.voters,
            spread,
            auto_spread,
            durability: self.durability.map(|level| level.to_string()),
        }
    }
}

/// Waits until a database's data are where its placement wants them.
///
/// # Errors
/// Fails on a blocker, with a message prefixed by `unfinished`.
pub(crate) async fn settle(seed: &NodeClient, name: &str, unfinished: &str) -> Result<(), Failure> {
    settle_despite(seed, name, unfinished, None).await
}

/// Like [`settle`], but blockers of the kind `tolerated` are only warnings.
pub(super) async fn settle_despite(
    seed: &NodeClient,
    name: &str,
    unfinished: &str,
    tolerated: Option<&str>,
) -> Result<(), Failure> {
    let settled = until_converged(seed, unfinished, None, |map, review| {
        let Some((id, database)) = map.database_named(name) else {
            return Ok((ChangeScope::default(), true));
        };
        let moves =
            database.next.is_some() || database.moving.is_some() || plan::next_slots(map, id).is_some();
        let scope = ChangeScope::of_database(database);
        let is_at_risk = map.guaranteed_durability(database) > database.placement.durability;
        let mut review = review.clone();
        review.blockers.retain(|blocker| Some(&*blocker.why) != tolerated);
        let is_done = !moves && !is_at_risk && scope.is_settled(&review);
        Ok((scope, is_done))
    });
    settled.await.map(drop)
}

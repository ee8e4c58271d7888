//! Where a database is to live, as it is given on the command line.

use std::time::Duration;

use meridian_admin::{NodeClient, convergence::ChangeScope, spec::PlacementPatch};
use meridian_meta::plan;
use meridian_topology::Survive;

use crate::{cluster::wait::until_converged, failure::Failure, output};

/// How long is waited for the replicas of a database to be where they are to be. Large ones take longer to get there.
const PLACEMENT_TIMEOUT: Duration = Duration::from_secs(30);

/// Where a database is to live. What is not given stays.
#[derive(Debug, Default, clap::Args)]
pub(super) struct PlacementFlags {
    /// Region where reads and writes are fastest. An empty name spreads the database over all regions
    #[arg(long, value_name = "REGION")]
    home: Option<String>,
    /// What it survives the loss of: a zone of its home region, or a whole region. For the latter every write waits for
    /// another region
    #[arg(long, value_name = "zone|region")]
    survive: Option<Survive>,
    /// Other regions that get a copy for reads. An empty name: none
    #[arg(long, value_name = "REGION,…", value_delimiter = ',')]
    read_regions: Option<Vec<String>>,
    /// Number of copies that decide on writes; 0: as many as are needed for --survive
    #[arg(long, value_name = "COUNT")]
    voters: Option<u32>,
    /// Number of shards of its own, over which its keys are spread. With more than one, commands with keys of different shards
    /// are refused, or not atomic if they can be split (MSET, DEL). A database in use can be spread too, and made compact again
    /// with 1. 0: it shares a shard with other databases
    #[arg(long, value_name = "COUNT")]
    spread: Option<u32>,
}

impl PlacementFlags {
    pub(super) fn is_given(&self) -> bool {
        self.patch() != PlacementPatch::default()
    }

    pub(super) fn patch(&self) -> PlacementPatch {
        let region = |name: &String| Some(name.trim().to_owned()).filter(|name| !name.is_empty());
        PlacementPatch {
            home: self.home.as_ref().map(region),
            survive: self.survive.map(|survive| survive.to_string()),
            read_regions: self.read_regions.as_ref().map(|names| names.iter().filter_map(region).collect()),
            voters: self.voters,
            spread: self.spread,
        }
    }
}

/// Waits until the replicas of a database are where they are to be, and says so if that takes longer.
///
/// # Errors
/// A blocker, introduced by `unfinished`.
pub(super) async fn settle(seed: &NodeClient, name: &str, unfinished: &str) -> Result<(), Failure> {
    let settled = until_converged(seed, unfinished, Some(PLACEMENT_TIMEOUT), |map, review| {
        let Some((id, database)) = map.database_named(name) else {
            return Ok((ChangeScope::default(), true));
        };
        let moves =
            database.next.is_some() || database.moving.is_some() || plan::next_slots(map, id).is_some();
        let scope = ChangeScope::of_database(database);
        let is_done = !moves && scope.is_settled(review);
        Ok((scope, is_done))
    });
    if !settled.await? {
        output::note(&format!(
            "its copies are still on their way, `meridian db explain {name}` shows where they are"
        ));
    }
    Ok(())
}

//! Where a database is to live, as it is given on the command line.

use std::time::Duration;

use meridian_meta::plan;
use meridian_topology::{Placement, Region, Survive};

use crate::{
    admin::Admin,
    converge::{self, Scope},
    failure::Failure,
    output,
};

/// How long is waited for the replicas of a database to be where they are to be. Large ones take longer to get there.
const SETTLE: Duration = Duration::from_secs(30);

/// Where a database is to live. What is not given stays.
#[derive(Debug, Default, clap::Args)]
pub(super) struct GivenPlacement {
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

impl GivenPlacement {
    pub(super) fn is_given(&self) -> bool {
        let GivenPlacement { home, survive, read_regions, voters, spread } = self;
        home.is_some() || survive.is_some() || read_regions.is_some() || voters.is_some() || spread.is_some()
    }

    /// The placement and the number of own shards, with what was given in place of what there was.
    pub(super) fn over(&self, before: &Placement, spread: u32) -> (Placement, u32) {
        let region = |name: &str| (!name.trim().is_empty()).then(|| Region(name.trim().into()));
        let home = self.home.as_ref().map_or_else(|| before.home.clone(), |name| region(name));
        let read_regions = match &self.read_regions {
            Some(names) => names.iter().filter_map(|name| region(name)).collect(),
            None => before.read_regions.clone(),
        };
        let placement = Placement {
            home,
            survive: self.survive.unwrap_or(before.survive),
            read_regions,
            voters: self.voters.unwrap_or(before.voters),
        };
        (placement, self.spread.unwrap_or(spread))
    }
}

/// Waits until the replicas of a database are where they are to be, and says so if that takes longer.
///
/// # Errors
/// A blocker, introduced by `unfinished`.
pub(super) async fn settle(admin: &Admin, name: &str, unfinished: &str) -> Result<(), Failure> {
    let settled = converge::wait(admin, (unfinished, Some(SETTLE)), |map, review| {
        let Some((id, database)) = map.database_named(name) else { return Ok((Scope::default(), true)) };
        let moves =
            database.next.is_some() || database.moving.is_some() || plan::next_slots(map, id).is_some();
        let scope = Scope::of_database(database);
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

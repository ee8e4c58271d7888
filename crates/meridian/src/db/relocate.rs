//! `meridian db move`: moves a database to another shard while it stays online.

use meridian_admin::{NodeClient, convergence::ChangeScope};
use meridian_proto::admin::MoveDatabaseRequest;
use meridian_topology::{Durability, ShardId};

use crate::{
    cluster::{
        target::{ClusterTarget, RPC_TIMEOUT},
        wait::until_converged,
    },
    failure::Failure,
    output,
};

#[derive(Debug, clap::Args)]
pub(super) struct MoveArguments {
    /// Name of the database
    name: String,
    /// Number of the target shard
    #[arg(long, value_name = "SHARD", required_unless_present = "give_up")]
    to: Option<u32>,
    /// Cancel the move, unless the database has already reached the target shard
    #[arg(long, conflicts_with = "to")]
    give_up: bool,
    #[command(flatten)]
    pub(super) target: ClusterTarget,
}

/// Starts or cancels a slot move, and waits until it has ended.
pub(super) async fn run(seed: &NodeClient, arguments: &MoveArguments) -> Result<(), Failure> {
    let name = &arguments.name;
    let to = arguments.to.unwrap_or_default();
    let give_up = arguments.give_up;
    let request = MoveDatabaseRequest { name: name.clone(), to, give_up, ..Default::default() };
    let begun = seed.call(RPC_TIMEOUT, request).await?;
    let mut shards = Vec::new();
    let mut durability = Durability::Disk;
    let over = until_converged(seed, "the move has not finished:", None, |map, _| {
        let (_, database) =
            map.database_named(name).ok_or_else(|| Failure::running(format!("\"{name}\" was dropped")))?;
        (shards, durability) = (database.slots.shards(), database.placement.durability);
        Ok((ChangeScope::of_database(database), map.epoch.0 >= begun.epoch && database.moving.is_none()))
    });
    over.await?;
    if give_up && durability == Durability::Memory {
        output::note("its durability remains memory");
    }
    let place = format!(
        "\"{name}\" is on shard {}",
        shards.iter().map(ShardId::to_string).collect::<Vec<_>>().join(", ")
    );
    if !give_up && shards != [ShardId(to)] {
        return Err(Failure::blocked(format!("the move was refused or cancelled: {place}")));
    }
    output::print(&(place + "\n"))
}

//! `meridian db move`: a database goes to another shard while it is used.

use meridian_admin::{NodeClient, convergence::ChangeScope};
use meridian_proto::admin::MoveDatabaseRequest;
use meridian_topology::ShardId;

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
    /// Number of the shard that it is to be on
    #[arg(long, value_name = "SHARD", required_unless_present = "give_up")]
    to: Option<u32>,
    /// Leave it where it is, if it has not arrived elsewhere yet
    #[arg(long, conflicts_with = "to")]
    give_up: bool,
    #[command(flatten)]
    pub(super) target: ClusterTarget,
}

/// Returns when the move is over.
pub(super) async fn run(seed: &NodeClient, arguments: &MoveArguments) -> Result<(), Failure> {
    let name = &arguments.name;
    let (to, give_up) = (arguments.to.unwrap_or_default(), arguments.give_up);
    let request = MoveDatabaseRequest { name: name.clone(), to, give_up, ..Default::default() };
    let begun = seed.call(RPC_TIMEOUT, |mut stub| async move { stub.move_database(request).await }).await?;
    let mut shards = Vec::new();
    let over = until_converged(seed, "the move is not over:", None, |map, _| {
        let (_, database) =
            map.database_named(name).ok_or_else(|| Failure::running(format!("\"{name}\" was dropped")))?;
        shards = database.slots.shards();
        Ok((ChangeScope::of_database(database), map.epoch.0 >= begun.epoch && database.moving.is_none()))
    });
    over.await?;
    let place = format!(
        "\"{name}\" is on shard {}",
        shards.iter().map(ShardId::to_string).collect::<Vec<_>>().join(", ")
    );
    if !give_up && shards != [ShardId(to)] {
        return Err(Failure::blocked(format!("the move was refused or given up: {place}")));
    }
    output::print(&(place + "\n"))
}

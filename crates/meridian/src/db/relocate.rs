//! `meridian db move`: a database goes to another shard while it is used.

use std::time::Duration;

use meridian_proto::admin::{AwaitEpochRequest, MoveDatabaseRequest};
use meridian_topology::ShardId;

use super::{ANSWER, Target, find};
use crate::{failure::Failure, output};

/// How long a node is asked for news of the map before it is asked again.
const NEWS: Duration = Duration::from_secs(5);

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
    target: Target,
}

/// Returns when the move is over.
pub(super) async fn run(arguments: &MoveArguments) -> Result<(), Failure> {
    let (admin, name) = (arguments.target.admin()?, &arguments.name);
    let (to, give_up) = (arguments.to.unwrap_or_default(), arguments.give_up);
    let request = MoveDatabaseRequest { name: name.clone(), to, give_up, ..Default::default() };
    let begun = admin.call(ANSWER, |mut client| async move { client.move_database(request).await }).await?;
    let mut epoch = begun.epoch;
    loop {
        let database = find(&admin, name).await?.database;
        if database.moving.is_none() {
            let shards: Vec<String> = database.slots.shards().iter().map(ShardId::to_string).collect();
            return output::print(&format!("\"{name}\" is on shard {}\n", shards.join(", ")));
        }
        let timeout_ms = u64::try_from(NEWS.as_millis()).unwrap_or(u64::MAX);
        let request = AwaitEpochRequest {
            epoch: epoch + 1,
            timeout_ms,
            cluster: begun.cluster.clone(),
            ..AwaitEpochRequest::default()
        };
        let news = admin.call(ANSWER, |mut client| async move { client.await_epoch(request).await }).await?;
        epoch = epoch.max(news.epoch);
    }
}

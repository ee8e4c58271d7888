//! FUNCTION STATS. It asks the nodes first, because a function may run on any shard, and keeps that one from answering.

use std::{sync::Arc, time::Duration};

use meridian_command::wire::Head;
use meridian_router::{Router, RoutingTable};
use meridian_topology::DatabaseId;

use super::random_key::call;

/// How often the nodes are asked again while the shard does not answer.
const POLL_INTERVAL: Duration = Duration::from_millis(100);

/// Returns the reply to FUNCTION STATS. The shard of `link` gives it if no function is running.
pub(super) async fn reply(
    router: Arc<Router>,
    table: Arc<RoutingTable>,
    link: usize,
    database: DatabaseId,
    head: Head,
) -> Vec<u8> {
    let mut of_shard = std::pin::pin!(call(&router, &table, link, database, head));
    loop {
        if let Some(reply) = router.running_function(database, head.protocol).await {
            return reply;
        }
        // A function may have started just before the call reached the shard.
        if let Ok(outcome) = tokio::time::timeout(POLL_INTERVAL, &mut of_shard).await {
            return outcome.unwrap_or_else(|error| {
                let mut reply = Vec::new();
                error.write(&mut reply);
                reply
            });
        }
    }
}

//! Writes a few keys to every database, and reads them back at the end.

use std::{
    sync::{Arc, atomic::Ordering},
    time::Duration,
};

use bytes::Bytes;
use meridian_command::EngineCommand;
use meridian_raft::Role;
use meridian_router::{Router, ShardCall};
use meridian_rt::{Backoff, Retry};
use meridian_topology::{DatabaseId, ShardId, slot_of};
use tokio::time::sleep;

use super::world::World;
use crate::invariants::Violation;

const WRITE_INTERVAL: Duration = Duration::from_millis(400);
/// How long a healthy cluster may take to answer.
const RETRY_DEADLINE: Duration = Duration::from_secs(20);

/// Writes for ever.
pub(super) async fn write(world: Arc<World>, router: Arc<Router>) {
    for number in 0..=u64::MAX {
        for (id, _) in router.map().databases.iter().filter(|(_, database)| !database.dropped) {
            tokio::spawn(write_one(Arc::clone(&world), Arc::clone(&router), *id, format!("key:{number}")));
        }
        sleep(WRITE_INTERVAL).await;
    }
}

async fn write_one(world: Arc<World>, router: Arc<Router>, id: DatabaseId, key: String) {
    let Some((shard, reply)) = call(&router, id, EngineCommand::Set, &[key.as_bytes(), b"1"]).await else {
        return;
    };
    if &reply[..] != b"+OK\r\n" {
        return;
    }
    if voters(&world, shard) == Some(1) && !world.may_have_few_copies.load(Ordering::Relaxed) {
        let what = format!("{key} of database {id} is on the only voter of shard {shard}");
        world.fail(Violation::new("a write is on a majority of the promised copies", what));
    }
    world.acknowledged.lock().push((id, key));
}

/// How many voters the newest leader of a shard has.
fn voters(world: &World, shard: ShardId) -> Option<usize> {
    let members = world.members.lock();
    let statuses = members.values().filter_map(|member| Some(member.shards.get(shard)?.group().status()));
    let leader = statuses.filter(|status| status.role == Role::Leader).max_by_key(|status| status.term)?;
    Some(leader.voters.len())
}

/// Checks that every database accepts writes, and has those that it has acknowledged.
pub(super) async fn verify(world: &World, router: &Router) -> Result<(), Violation> {
    let map = router.map();
    let ids: Vec<DatabaseId> =
        map.databases.iter().filter(|(_, one)| !one.dropped).map(|(id, _)| *id).collect();
    for id in &ids {
        expect(router, *id, EngineCommand::Set, &[b"last", b"1"], b"+OK\r\n").await?;
    }
    if world.may_have_lost_writes.load(Ordering::Relaxed) {
        return Ok(());
    }
    let written = world.acknowledged.lock().clone();
    for (id, key) in written.iter().filter(|(id, _)| ids.contains(id)) {
        expect(router, *id, EngineCommand::Get, &[key.as_bytes()], b"$1\r\n1\r\n").await?;
    }
    Ok(())
}

/// Retries after errors, and compares the first other reply.
async fn expect(
    router: &Router,
    id: DatabaseId,
    command: EngineCommand,
    args: &[&[u8]],
    wanted: &[u8],
) -> Result<(), Violation> {
    let mut retry = Retry::within(Backoff::fixed(WRITE_INTERVAL), RETRY_DEADLINE);
    loop {
        let reply = call(router, id, command, args).await.map(|(_, reply)| reply);
        if reply.as_deref() == Some(wanted) {
            return Ok(());
        }
        if reply.as_ref().is_some_and(|reply| reply.starts_with(b"$")) || retry.wait().await.is_err() {
            let what = format!("{command:?} {} in database {id}: {reply:?}", args[0].escape_ascii());
            return Err(Violation::new("databases serve their acknowledged writes", what));
        }
    }
}

/// The reply to a command whose first argument is its key, and the shard that was asked.
pub(super) async fn call(
    router: &Router,
    id: DatabaseId,
    command: EngineCommand,
    args: &[&[u8]],
) -> Option<(ShardId, Bytes)> {
    let table = router.table();
    let link = table.link(table.owner(id, slot_of(args[0]))?);
    let call =
        ShardCall::of(id, command, args.iter().copied()).planned_at(table.version_on(id, link.shard()));
    let replies = router.execute(link, call).await.ok()?;
    Some((link.shard(), Bytes::copy_from_slice(replies.first().ok()?)))
}

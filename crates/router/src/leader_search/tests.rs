use std::sync::atomic::{AtomicU32, Ordering::Relaxed};

use meridian_topology::{ClusterMap, DatabaseId, ReplicaRole, ShardInfo};

use super::*;
use crate::{
    RouterOptions,
    local::{Batch, BatchOutcome, LocalNode, LocalReadReply, Replica, Replicas},
    pubsub::Hub,
};

#[test]
fn only_a_changed_hint_names_a_newly_elected_node() {
    let mut hints = LeaderHints::default();
    let elected = [None, Some(1), None, Some(1), None, Some(2), Some(2)]
        .map(|hint| hints.newly_elected(hint.map(NodeId)).map(|node| node.0));
    assert_eq!(elected, [None, None, None, None, None, Some(2), None]);
}

/// A replica that has won an election, and refuses so many probes before it leads.
#[derive(Debug)]
struct Elected(AtomicU32);

impl Replica for Elected {
    fn read(&self, _: DatabaseId, _: u64, _: &[u8], _: &mut Vec<u8>) -> LocalReadReply {
        LocalReadReply::Queue
    }

    fn enqueue(&self, _: Batch) -> Result<(), BatchOutcome> {
        Err(BatchOutcome::Busy)
    }

    fn leads(&self) -> Result<(), Option<NodeId>> {
        self.0.try_update(Relaxed, Relaxed, |left| left.checked_sub(1)).map_or(Ok(()), |_| Err(None))
    }

    fn leader_changes(&self) -> watch::Receiver<Option<NodeId>> {
        watch::channel(None).1
    }
}

impl Replicas for Arc<Elected> {
    fn replica(&self, _: ShardId) -> Option<Arc<dyn Replica>> {
        Some(Arc::<Elected>::clone(self))
    }

    fn hub(&self) -> Arc<Hub> {
        Arc::default()
    }
}

#[tokio::test(start_paused = true)]
async fn an_idle_link_follows_a_leader_that_is_named_before_it_is_ready() {
    let [old, new] = [NodeId(1), NodeId(2)];
    let shard = ShardId(1);
    let info = ShardInfo { replicas: [(new, ReplicaRole::Voter)].into(), ..ShardInfo::default() };
    let (_map, map) =
        watch::channel(Arc::new(ClusterMap { shards: [(shard, info)].into(), ..ClusterMap::default() }));
    let replica = Arc::new(Elected(AtomicU32::new(3)));
    let local = Some(LocalNode { id: new, replicas: Arc::new(Arc::clone(&replica)) });
    let dialer = meridian_rt::net::Dialer::default();
    let router =
        Router::without_clients(RouterOptions { map, local, dialer, deadline: Duration::from_secs(5) });
    let link = router.all_links().remove(0);
    link.retarget(old, LinkTarget::Local(replica));
    let (named, changes) = watch::channel(Some(old));
    named.send_replace(Some(new));

    let weak = Arc::downgrade(&router);
    let followed = tokio::time::timeout(Duration::from_secs(1), follow_replica(&weak, &link, changes)).await;
    assert!(followed.is_err(), "it follows until the replica is closed");
    assert_eq!(router.leader(shard), Some(new));
}

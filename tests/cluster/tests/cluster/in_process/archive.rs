//! The archiver against a destination in memory that can be away.

use std::{
    collections::BTreeSet,
    future::ready,
    sync::{Arc, Mutex},
    time::Duration,
};

use meridian_admin::ClusterClient;
use meridian_command::{EngineCommand, wire};
use meridian_engine::{
    ArchiveSink, ArchiveTarget, ChangeRun, SinkFuture,
    entry::{Builder, Header, SectionHead},
};
use meridian_node::Member;
use meridian_rt::net::{Dialer, Pool};
use meridian_topology::{BackupChange, BackupSchedule, DatabaseChange, Retention, ShardId};

use super::harness::{Nodes, until};

const SHARD: ShardId = ShardId(1);
const INTERVAL: Duration = Duration::from_millis(600);

#[derive(Default)]
struct Stored {
    is_away: bool,
    /// The first and last log index of every run, and of every gap.
    runs: Vec<(u64, u64)>,
    gaps: Vec<(u64, u64)>,
    /// The highest log index of a run, and its branch.
    last: Option<(u64, u64)>,
    /// The log indexes of all batches.
    batches: BTreeSet<u64>,
}

#[derive(Default)]
struct Bucket(Mutex<Stored>);

impl Bucket {
    fn request<T: Send + 'static>(&self, serve: impl FnOnce(&mut Stored) -> T) -> SinkFuture<'_, T> {
        let stored = &mut *self.0.lock().unwrap();
        Box::pin(ready(if stored.is_away { Err("away".to_owned()) } else { Ok(serve(stored)) }))
    }
}

impl ArchiveSink for Bucket {
    fn upload<'a>(&'a self, target: &'a ArchiveTarget, run: ChangeRun, _: u64) -> SinkFuture<'a, bool> {
        self.request(|stored| {
            stored.last = stored.last.max(Some((run.last, target.lineage.branch_at(run.last))));
            stored.runs.push((run.first, run.last));
            stored.batches.extend(run.batches.iter().map(|(index, _)| index));
            false
        })
    }

    fn record_gap<'a>(&'a self, _: &'a ArchiveTarget, first: u64, last: u64, _: u64) -> SinkFuture<'a, ()> {
        self.request(|stored| stored.gaps.push((first, last)))
    }

    fn last_stored<'a>(&'a self, _: &'a ArchiveTarget, index: u64) -> SinkFuture<'a, Option<(u64, u64)>> {
        self.request(|stored| stored.last.filter(|(last, _)| *last > index))
    }

    fn stored_after<'a>(&'a self, _: &'a ArchiveTarget, index: u64) -> SinkFuture<'a, Option<(u64, u64)>> {
        self.request(|stored| {
            stored
                .runs
                .iter()
                .find(|(first, last)| (*first..=*last).contains(&(index + 1)))
                .map(|(_, last)| (*last, 0))
        })
    }
}

/// Commits `count` entries of 100 KB, at whichever node leads. Returns the number of attempts, which is at least `count`.
async fn write(members: &[Arc<Member>], count: usize) -> usize {
    let mut done = 0;
    let mut attempts = 0;
    until("the writes are committed", async || {
        let mut shards = members.iter().filter_map(|member| member.shards.get(SHARD));
        let Some(shard) = shards.find(|shard| shard.group().can_propose()) else { return false };
        let mut entry = Builder::new(Header { time_ms: shard.now_ms(), seed: 0 });
        let record = wire::record(EngineCommand::Set, &[b"key", &[7; 100_000]]);
        entry.section(SectionHead { count: 1, ..SectionHead::default() }, &record);
        let (sender, receiver) = tokio::sync::oneshot::channel();
        shard.group().propose(entry.finish(), Box::new(move |result| _ = sender.send(result.is_ok())));
        attempts += 1;
        done += usize::from(receiver.await == Ok(true));
        done == count
    })
    .await;
    attempts
}

async fn caught_up(members: &[Arc<Member>]) {
    until("the archive has caught up", async || {
        members
            .iter()
            .flat_map(|member| member.shards.archives())
            .any(|one| one.lag_ms == 0 && one.error.is_none())
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn followers_upload_for_a_leader_that_lacks_changes_and_an_overflow_of_all_is_a_gap() {
    let mut nodes = Nodes::new();
    nodes.spool_bytes = vec![1 << 20, 4 << 20, 4 << 20];
    nodes.form(3, 1).await;
    nodes.settled(3).await;
    let bucket = Arc::new(Bucket::default());
    let mut members = Vec::new();
    for index in 0..3 {
        members.push(nodes.node(index).member().await);
        members[index].attach_archive(Arc::<Bucket>::clone(&bucket), INTERVAL);
    }
    let schedule = BackupSchedule {
        destination: "/nowhere".to_owned(),
        every_ms: 3_600_000,
        at_ms: None,
        keep: Retention([1, 0, 0, 0]),
        key: None,
        declines_key: false,
        archive_ms: Some(3_600_000),
        marker: None,
    };
    let admin = ClusterClient::from_map(members[0].map(), Pool::new(Dialer::direct()));
    admin.change_database(DatabaseChange::Backups(BackupChange::Schedule(Some(schedule)))).await.unwrap();
    caught_up(&members).await;

    // Only the small spool overflows, and its node leads when the destination is back.
    bucket.0.lock().unwrap().is_away = true;
    let attempts = write(&members, 25).await;
    until("the first node leads, and reports the outage", async || {
        for shard in members[1..].iter().filter_map(|member| member.shards.get(SHARD)) {
            if shard.group().can_propose() {
                drop(shard.group().transfer(members[0].id).await);
            }
        }
        members[0].shards.archives().iter().any(|one| one.lag_ms > 0 && one.error.is_some())
    })
    .await;
    assert!(members[0].spool_usage().dropped_bytes > 0 && members[1].spool_usage().dropped_bytes == 0);
    bucket.0.lock().unwrap().is_away = false;
    caught_up(&members).await;
    let count = bucket.0.lock().unwrap().batches.len();
    assert!((25..=attempts).contains(&count), "{count}");
    assert_eq!((bucket.0.lock().unwrap().gaps.len(), nodes.map(0).backups.gap_ms), (0, None));

    bucket.0.lock().unwrap().is_away = true;
    write(&members, 60).await;
    until("all spools overflow", async || members.iter().all(|one| one.spool_usage().dropped_bytes > 0))
        .await;
    bucket.0.lock().unwrap().is_away = false;
    caught_up(&members).await;
    until("a backup is requested", async || nodes.map(0).backups.needs_base).await;
    assert!(nodes.map(0).backups.gap_ms.is_some() && members.iter().any(|one| one.spool_usage().gaps > 0));
    nodes.stop().await;

    let stored = bucket.0.lock().unwrap();
    let mut ranges = [&stored.runs[..], &stored.gaps].concat();
    ranges.sort_unstable();
    let end = ranges
        .iter()
        .try_fold(ranges[0].0, |end, (first, last)| (*first <= end + 1).then_some(end.max(*last)));
    assert!(end.is_some() && stored.gaps.len() == 1, "{:?} {:?}", stored.runs, stored.gaps);
    assert!(stored.batches.len() > count + 20, "the followers' part of the outage is kept");
}

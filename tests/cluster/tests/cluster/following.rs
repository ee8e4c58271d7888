//! A database follows a replication stream through a failover and a change of the runner, and takes each step of a
//! cutover and a rollback.

use std::sync::Arc;

use anyhow::{Context, Result, ensure};
use meridian_admin::{AdminError, ClusterClient, MigratedDatabase};
use meridian_engine::{Dialect, Plain, RdbItem};
use meridian_router::{Router, RouterOptions};
use meridian_rt::net::{Dialer, Pool};
use meridian_testkit::{Client, Cluster, Setup, Value, until};
use meridian_topology::{
    LiveMethod, LiveMigration, LiveProgress, LiveRunner, LiveStep, ServerVersion, SlotRange, all_slots,
    other_slots, slot_of,
};
use meridian_transfer::{FollowError, FollowTarget, FollowWriter, count_keys, followed_position};
use tokio::{runtime::Runtime, sync::watch};

use crate::{WITHIN, fences::run, metrics::ask};

/// The counters `a` and `b` are on different shards.
const STREAM: &str = "SELECT 0;INCR a;INCR b;PING;MULTI;INCR a;SELECT 1;RPUSH l x;EXEC;MSET a 1 b 2;SELECT 0;INCR b;\
    PEXPIREAT lease 9000000000000;INCR a;PUBLISH channel text";

/// Pushes the commands after the writer's position, up to the offset `last`. Each command takes one byte.
fn push(writer: &mut FollowWriter, lines: &str, last: u64) -> Result<(), FollowError> {
    let done = writer.position().map_or(0, |position| position.offset);
    for (offset, line) in (1..=last).zip(lines.split(';')).filter(|(offset, _)| *offset > done) {
        writer.push(&line.split(' ').map(str::as_bytes).collect::<Vec<_>>(), offset)?;
    }
    Ok(())
}

fn shown(client: &mut Client, line: &str) -> Result<String> {
    client.send(&line.split(' ').collect::<Vec<_>>())?;
    Ok(match client.read()? {
        Value::Integer(number) => number.to_string(),
        Value::Error(text) => text.to_string(),
        other => other.as_str().map_or_else(|| format!("{other:?}"), str::to_owned),
    })
}

struct Migration {
    runtime: Runtime,
    admin: ClusterClient,
    router: Arc<Router>,
    seen: MigratedDatabase,
}

impl Migration {
    fn change(&mut self, change: impl FnOnce(&mut LiveMigration)) -> Result<()> {
        self.seen = self.runtime.block_on(self.admin.change_live_migration(&self.seen, change))?;
        Ok(())
    }

    fn open(&self, source: u16, slots: Vec<SlotRange>) -> Result<FollowWriter> {
        let target = FollowTarget { database: self.seen.id, token: self.seen.fence.token, source, slots };
        Ok(self.runtime.block_on(FollowWriter::open(&self.router, target))?)
    }

    fn commit(&self, writer: &mut FollowWriter) -> Result<(), FollowError> {
        self.runtime.block_on(writer.commit())
    }

    /// Two masters of a Redis Cluster flush only their own slots, and share their functions.
    fn follow_two_masters(&self, client: &mut Client) -> Result<()> {
        let own = vec![SlotRange { first: slot_of(b"a"), last: slot_of(b"a") }];
        let mut masters = [self.open(1, other_slots(&own))?, self.open(2, own)?];
        let library = b"#!lua name=lib\nredis.register_function('f', function() return 7 end)";
        for (master, key) in masters.iter_mut().zip([b"b", b"a"]) {
            master.begin_copy("master", 0)?;
            master.end_copy(0)?;
            master.push(&[b"FUNCTION", b"LOAD", library], 0)?;
            master.push(&[b"SET", key, b"1"], 0)?;
            self.commit(master)?;
        }
        push(&mut masters[1], "FLUSHALL;RESTORE-ASKING a 0 broken", 1)?;
        self.commit(&mut masters[1])?;
        ensure!(
            [shown(client, "EXISTS a")?, shown(client, "GET b")?, shown(client, "FCALL f 0")?]
                == ["0", "1", "7"]
        );
        ensure!(masters[1].push(&[b"DEL", b"b"], 2) == Err(FollowError::ForeignKey(b"b".to_vec())));
        push(&mut masters[1], "FLUSHALL;RESTORE-ASKING a 0 broken", 2)?;
        let rejected = self.commit(&mut masters[1]).err().context("a broken payload")?.to_string();
        ensure!(rejected.contains("RESTORE fails for the key \"a\""), "{rejected}");
        Ok(())
    }

    /// Copies a key that has expired and a list in pieces, and follows the stream into a transaction.
    fn copy(&self) -> Result<FollowWriter> {
        let mut writer = self.open(0, vec![all_slots()])?;
        ensure!(writer.position().is_none() && writer.push(&[b"PING"], 1) == Err(FollowError::NeedsCopy));
        writer.begin_copy("first", 0)?;
        let item = |key: &str, value: Plain, expires_at| RdbItem::Key {
            key: key.into(),
            payload: value.payload(Dialect::Redis),
            expires_at,
        };
        let mut items = vec![item("lease", Plain::Text(b"held".to_vec()), Some(1))];
        item("large", Plain::List(vec![b"element".to_vec(); 20_000]), None).split_into(&mut items)?;
        ensure!(items.len() > 2);
        items.iter().try_for_each(|item| writer.restore(item))?;
        self.commit(&mut writer)?;
        ensure!(self.runtime.block_on(followed_position(&self.router, self.seen.id, 0))?.is_none());
        writer.end_copy(0)?;
        push(&mut writer, STREAM, 8)?;
        self.commit(&mut writer)?;
        ensure!(writer.position().is_some_and(|position| (position.offset, position.db_index) == (4, 0)));
        Ok(writer)
    }
}

/// Reports progress, and looks for it wherever it is shown.
fn check_progress(cluster: &Cluster, node: usize, migration: &Migration) -> Result<()> {
    let progress = LiveProgress { lag_ms: 1500, lag_bytes: 7, ..LiveProgress::default() };
    migration.runtime.block_on(migration.admin.report_live_migration(&migration.seen, progress))?;
    for line in ["status", "db list", "db show default"] {
        let wanted = "migration of default from redis://old:6379: following, lag 1500 ms";
        until(WITHIN, line, || run(cluster, node, line).is_ok_and(|(_, said)| said.contains(wanted)))?;
    }
    let lag = "meridian_live_migration_lag_seconds{database=\"default\"} 1.5";
    let has_lag = |node| ask(cluster, node, "/metrics").is_ok_and(|page| page.body.contains(lag));
    until(WITHIN, "the metric", || (0..cluster.len()).any(has_lag))?;
    for line in ["db open default", "db alter default --spread 3"] {
        let (is_done, said) = run(cluster, node, line)?;
        ensure!(!is_done && said.contains("meridian migrate finish default"), "{line}: {said}");
    }
    Ok(())
}

#[test]
fn a_database_follows_exactly_once_and_switches_its_mode_with_each_step() {
    Setup::new(3).shards(2).metrics().run(|cluster| {
        let runtime = Runtime::new()?;
        let handle = runtime.handle().clone();
        let _entered = handle.enter();
        let killed = cluster.busiest()?;
        let node = (killed + 1) % 3;
        let seeds = [cluster.nodes()[node].listen().to_string()];
        let admin = ClusterClient::from_seeds(&seeds, Pool::new(Dialer::direct()))?;
        let (_maps, map) = watch::channel(runtime.block_on(admin.map())?);
        let router =
            Router::new(RouterOptions { map, local: None, dialer: Dialer::direct(), deadline: WITHIN });
        let mut client = cluster.client(node)?;

        let new = LiveMigration::new("redis://old:6379", LiveMethod::Psync);
        let seen = runtime.block_on(admin.begin_live_migration("default", new.clone()))?;
        ensure!(
            runtime
                .block_on(admin.begin_live_migration("default", new))
                .is_err_and(|error| error.is_refusal())
        );
        let mut migration = Migration { runtime, admin, router, seen };
        ensure!(shown(&mut client, "MSET a 1 b 2")?.starts_with("READONLY"));
        migration.follow_two_masters(&mut client)?;
        let mut first = migration.copy()?;
        ensure!([shown(&mut client, "EXISTS lease")?, shown(&mut client, "LLEN large")?] == ["0", "20000"]);
        migration.change(|live| live.step = LiveStep::Following)?;
        check_progress(cluster, node, &migration)?;

        cluster.node(killed).kill();
        // On a busy machine, the election outlasts the client's own retries.
        until(WITHIN, "a meta leader", || migration.runtime.block_on(migration.admin.map()).is_ok())?;
        let stale = migration.seen.clone();
        migration.change(|live| {
            live.runner = Some(LiveRunner { address: "second:1".into(), secret: "s".into() })
        })?;
        let late = migration.runtime.block_on(migration.admin.change_live_migration(&stale, |_| {}));
        ensure!(matches!(late, Err(AdminError::Conflict)), "{late:?}");
        first.push(&[b"EXEC"], 9)?;
        ensure!(migration.commit(&mut first) == Err(FollowError::Superseded));
        let mut second = migration.open(0, vec![all_slots()])?;
        second.continue_as("second")?;
        push(&mut second, STREAM, 15)?;
        migration.commit(&mut second)?;
        let Migration { runtime, router, seen, .. } = &migration;
        let position = runtime.block_on(followed_position(router, seen.id, 0))?.context("a position")?;
        ensure!((position.replication_id.as_str(), position.offset) == ("second", 15), "{position:?}");
        ensure!(runtime.block_on(count_keys(router, seen.id))? == 7);
        let values = ["GET a", "GET b", "GET lease", "TTL large"].map(|line| shown(&mut client, line));
        ensure!(values.into_iter().collect::<Result<Vec<_>>>()? == ["3", "2", "held", "-1"]);

        let source = ServerVersion { is_valkey: false, version: [7, 0], has_json: false, has_bloom: false };
        migration.change(|live| (live.step, live.restriction) = (LiveStep::Pausing, Some(source)))?;
        [LiveStep::Demoting, LiveStep::CutOver]
            .into_iter()
            .try_for_each(|step| migration.change(|live| live.step = step))?;
        ensure!(shown(&mut client, "INCR a")? == "4");
        ensure!(shown(&mut client, "HPERSIST h FIELDS 1 f")?.contains("its source (Redis 7.0) lacks it"));
        for step in [LiveStep::Draining, LiveStep::Promoting, LiveStep::RolledBack] {
            migration.change(|live| live.step = step)?;
            ensure!(shown(&mut client, "INCR a")?.starts_with("READONLY"));
        }
        migration.runtime.block_on(migration.admin.end_live_migration(&migration.seen))?;
        ensure!(run(cluster, node, "db list")?.1.contains("writes get READONLY: default"));
        ensure!(run(cluster, node, "db open default")?.0 && shown(&mut client, "INCR a")? == "5");
        Ok(())
    });
}

//! The way back of a migration, to demoted servers, a Redis Cluster and a service, while it is stopped and resumed.

use std::{net::SocketAddr, sync::Arc, time::Duration};

use anyhow::{Context, Result, ensure};
use meridian_admin::ClusterClient;
use meridian_client::{RedisUrl, ServerClient, ServerTls};
use meridian_feed::{Dialect, ReplicationPoint};
use meridian_migrate::way_back::{
    ClientOptions, MasterOptions, SourceGuard, WayBack, WayBackError, WayBackOptions, delete_bookkeeping,
};
use meridian_router::{Router, RouterOptions};
use meridian_rt::net::{Dialer, Pool};
use meridian_testkit::{Client, Cluster, Setup, Value, until};
use meridian_topology::DatabaseId;
use tempfile::TempDir;
use tokio::{net::TcpListener, runtime::Runtime, sync::watch, task::JoinHandle};

use super::{Real, Writer, call, check_equal, fail_over_and_move_slots, info, keys};
use crate::{
    WITHIN,
    databases::{Application, db},
};

/// The database `shop`, as the process of a migration sees it.
struct Target {
    router: Arc<Router>,
    database: DatabaseId,
    runtime: Runtime,
}

impl Target {
    fn new(cluster: &Cluster) -> Result<Target> {
        let runtime = Runtime::new()?;
        let seeds: Vec<String> = cluster.nodes().iter().map(|node| node.listen().to_string()).collect();
        let (router, database) = runtime.block_on(async {
            let admin = ClusterClient::from_seeds(&seeds, Pool::new(Dialer::direct()))?;
            let (maps, map) = watch::channel(admin.map().await?);
            let database = map.borrow().database_named("shop").context("no database")?.0;
            tokio::spawn(async move {
                let mut refreshes = tokio::time::interval(Duration::from_millis(100));
                loop {
                    refreshes.tick().await;
                    if let Some(map) = admin.map().await.ok().filter(|map| map.epoch > maps.borrow().epoch) {
                        maps.send_replace(map);
                    }
                }
            });
            anyhow::Ok((
                Router::new(RouterOptions { map, local: None, dialer: Dialer::direct(), deadline: WITHIN }),
                database,
            ))
        })?;
        Ok(Target { router, database, runtime })
    }
}

#[derive(Clone)]
enum Link {
    Master(Arc<TcpListener>, MasterOptions),
    Client(ClientOptions),
}

/// A way back with the servers that it leads to.
struct Way {
    servers: Vec<Real>,
    link: Link,
    options: WayBackOptions,
    running: Option<(WayBack, JoinHandle<WayBackError>)>,
    _folder: TempDir,
}

impl Way {
    fn begin(target: &Target, mut servers: Vec<Real>, link: Link) -> Result<Way> {
        let is_valkey = info(&mut servers[0].client, "valkey_version").is_ok();
        let folder = tempfile::tempdir()?;
        let dialect = if is_valkey { Dialect::Valkey } else { Dialect::Redis };
        let options = WayBackOptions {
            folder: folder.path().join("spool"),
            dialect,
            db_count: 16,
            spool_bytes_max: 256 << 10,
            key: None,
        };
        target.runtime.block_on(WayBack::begin(
            Arc::clone(&target.router),
            target.database,
            options.clone(),
        ))?;
        let mut way = Way { servers, link, options, running: None, _folder: folder };
        way.resume(target)?;
        Ok(way)
    }

    /// Demotes a server that has written a stream of its own. Its key in the database 9 would not survive a full sync.
    fn to_replica(target: &Target, mut real: Real) -> Result<Way> {
        let mut psync_client = Client::connect(real.server.address(), WITHIN)?;
        psync_client.send(&["PSYNC", "?", "-1"])?;
        super::await_info(&mut real.client, "repl_backlog_active", "1")?;
        let listener = target.runtime.block_on(TcpListener::bind("127.0.0.1:0"))?;
        let demote = format!("REPLICAOF 127.0.0.1 {}", listener.local_addr()?.port());
        for line in ["SELECT 9", "SET proof 1", "SELECT 0", "CONFIG SET masterauth secret", &demote] {
            call(&mut real.client, line)?;
        }
        let offset = info(&mut real.client, "master_repl_offset")?.parse()?;
        let origin = ReplicationPoint { id: info(&mut real.client, "master_replid")?, offset };
        let options = MasterOptions {
            origin,
            password: Some("secret".into()),
            allows_full_sync: false,
            replica_id: None,
        };
        Way::begin(target, vec![real], Link::Master(listener.into(), options))
    }

    fn as_client(target: &Target, servers: Vec<Real>) -> Result<Way> {
        let seed = servers[0].server.address();
        let url: RedisUrl = format!("redis://{seed}").parse()?;
        let connect = Arc::new(move || Ok(ServerClient::connect(url.clone(), &ServerTls::default(), drop)?));
        Way::begin(
            target,
            servers,
            Link::Client(ClientOptions { connect, is_before_7: false, guard: SourceGuard::Counts }),
        )
    }

    /// Drops everything but the spool, wherever it is.
    fn stop(&mut self, target: &Target) -> Result<()> {
        let (_, task) = self.running.take().context("it does not run")?;
        task.abort();
        target.runtime.block_on(task).map_or(Ok(()), |failure| Err(failure.into()))
    }

    fn resume(&mut self, target: &Target) -> Result<()> {
        let mut resumed = Err(WayBackError::Spool(String::new()));
        // The last write of the stopped one may still hold the lock.
        let waited = until(WITHIN, "the spool", || {
            resumed = target.runtime.block_on(WayBack::resume(
                Arc::clone(&target.router),
                target.database,
                self.options.clone(),
            ));
            resumed.is_ok()
        });
        let way = resumed?;
        let link = self.link.clone();
        let served = way.clone();
        let task = target.runtime.spawn(async move {
            match link {
                Link::Master(listener, options) => served.serve_as_master(&listener, options).await,
                Link::Client(options) => served.write_as_client(options).await,
            }
        });
        self.running = Some((way, task));
        waited
    }

    fn drain(&self, target: &Target) -> Result<(), WayBackError> {
        target.runtime.block_on(self.running.as_ref().expect("it runs").0.catch_up(WITHIN))
    }

    /// The keys that the servers have marked as stale.
    fn stale_keys(&mut self) -> Result<Vec<String>> {
        let mut stale = Vec::new();
        for real in &mut self.servers {
            for set in call(&mut real.client, "KEYS meridian:way-back:stale:*")?.as_array().context("sets")? {
                let names = real.client.call(&["SMEMBERS", set.as_str().context("a name")?])?;
                stale.extend(
                    names.as_array().context("keys")?.iter().filter_map(Value::as_str).map(str::to_owned),
                );
            }
        }
        Ok(stale)
    }

    /// Drains, and compares without a further wait.
    fn check(&mut self, target: &Target, client: &mut Client) -> Result<()> {
        self.drain(target)?;
        let parts =
            self.servers.iter_mut().map(|real| keys(&mut real.client, &[0])).collect::<Result<Vec<_>>>()?;
        check_equal(&parts.into_iter().flatten().collect(), &keys(client, &[0])?)
    }
}

/// A Redis Cluster of two masters.
fn redis_cluster() -> Result<Vec<Real>> {
    let mut masters = Vec::new();
    let mut first = None::<(SocketAddr, u16)>;
    for slots in ["0 8000", "8001 16383"] {
        let bus = std::net::TcpListener::bind("127.0.0.1:0")?.local_addr()?.port();
        let arguments = format!("--cluster-enabled yes --cluster-port {bus}");
        let mut master = Real::start("redis-server", &arguments)?.context("no redis-server")?;
        call(&mut master.client, &format!("CLUSTER ADDSLOTSRANGE {slots}"))?;
        call(
            &mut master.client,
            &format!("CONFIG SET cluster-announce-ip {}", master.server.address().ip()),
        )?;
        if let Some((other, bus)) = first.replace((master.server.address(), bus)) {
            call(&mut master.client, &format!("CLUSTER MEET {} {} {bus}", other.ip(), other.port()))?;
        }
        masters.push(master);
    }
    Ok(masters)
}

#[test]
fn the_way_back_applies_every_write_once_through_restarts_a_failover_and_slot_moves() {
    Setup::new(3).shards(2).setting("replication_backlog = \"4MB\"").run(|cluster| {
        let Some(mut service) = Real::start("redis-server", "")? else { return Ok(()) };
        call(&mut service.client, "ACL SETUSER default -psync -dump -restore -config")?;
        db(cluster, &["create", "shop"])?;
        let shop = Application::new(cluster, "shop")?;
        let leader = cluster.leaders()?[1];
        let target = Target::new(cluster)?;
        let mut client = shop.client(cluster, (leader + 1) % 3)?;
        let mut ways = vec![Way::as_client(&target, vec![service])?, Way::as_client(&target, redis_cluster()?)?];
        ways.extend(Real::each("")?.into_iter().map(|real| Way::to_replica(&target, real)).collect::<Result<Vec<_>>>()?);
        let writer = Writer::start(shop.client(cluster, (leader + 1) % 3)?)?;
        for way in &mut ways {
            way.drain(&target)?;
            way.stop(&target)?;
            way.resume(&target)?;
        }
        // One of each kind sleeps through all of it.
        ways[1..3].iter_mut().try_for_each(|way| way.stop(&target))?;
        fail_over_and_move_slots(cluster, leader, &writer)?;
        let lease = "redis.call('RPUSH',KEYS[1],1);redis.call('PEXPIRE',KEYS[1],1);redis.call('PEXPIRE',KEYS[1],900000)";
        call(&mut client, &format!("EVAL {lease} 1 lease"))?;
        client.call(&[vec!["RPUSH", "long"], vec!["x"; 9000]].concat())?;
        ways[1..3].iter_mut().try_for_each(|way| way.resume(&target))?;
        writer.finish()?;
        // A server that is written to as a client expires the lease by its own clock.
        ways[1].drain(&target)?;
        ensure!(ways[1].stale_keys()? == ["lease"]);
        ways[2].check(&target, &mut client)?;
        call(&mut client, "DEL lease")?;
        for (number, way) in ways.iter_mut().enumerate() {
            way.check(&target, &mut client).with_context(|| format!("way {number}"))?;
        }
        for way in &mut ways[2..] {
            ensure!(keys(&mut way.servers[0].client, &[9])?.len() == 1, "a full sync has replaced the data");
        }
        ways.truncate(3);
        a_flush_and_a_rejected_command_are_applied_once(&target, &mut client, &mut ways)?;
        a_gap_needs_a_full_sync(&target, &mut client, &mut ways)
    });
}

fn a_flush_and_a_rejected_command_are_applied_once(
    target: &Target,
    client: &mut Client,
    ways: &mut [Way],
) -> Result<()> {
    call(&mut ways[0].servers[0].client, "ACL SETUSER default -hset")?;
    for line in ["RPUSH a 1", "FLUSHALL", "RPUSH a 2", "RPUSH a 3", "HSET refused f v", "RPUSH b 1"] {
        call(client, line)?;
    }
    ways[0].drain(target)?;
    ensure!(ways[0].stale_keys()? == ["refused"]);
    call(client, "DEL refused")?;
    for way in ways {
        way.check(target, client)?;
        way.stop(target)?;
        way.resume(target)?;
        way.check(target, client)?;
    }
    Ok(())
}

fn a_gap_needs_a_full_sync(target: &Target, client: &mut Client, ways: &mut [Way]) -> Result<()> {
    client.call(&["SET", "large", &"x".repeat(5 << 20)])?;
    call(client, "SET large small")?;
    for way in ways {
        let failure = way.drain(target);
        ensure!(matches!(failure, Err(WayBackError::Gap(_))), "{failure:?}");
        way.running = None;
        match &mut way.link {
            Link::Master(_, options) => {
                options.allows_full_sync = true;
                way.resume(target)?;
                way.check(target, client)?;
                call(client, "INCR later")?;
                way.check(target, client)?;
            }
            Link::Client(options) => {
                WayBack::end(&way.options.folder)?;
                delete_bookkeeping(&mut (options.connect)()?)?;
                for real in &mut way.servers {
                    ensure!(call(&mut real.client, "KEYS meridian:*")? == Value::Array(Vec::new()));
                }
                ensure!(!way.options.folder.exists());
            }
        }
    }
    Ok(())
}

//! Compares one small node with Kvrocks in the same memory, and with the last release, which has all data in memory.

use std::{fs, path::Path, process::Command, thread, time::Duration};

use anyhow::{Context, Result, ensure};
use meridian_testkit::{Addresses, Client, Cluster, Process, Release, Value, login, peak_memory, until};

use super::{
    Bench, HOT_KEYS,
    load::{Access, Data, Traffic},
    server::{self, Rounds, STEP_TIMEOUT, Server},
};
use crate::bench::{
    setup,
    table::{Goal, ResultTable, Spread},
};

/// Its block cache is as large as the node's cache, and it syncs its log before it replies.
const KVROCKS_SETTINGS: &str =
    "rocksdb.block_cache_size 200\nrocksdb.write_buffer_size 32\nrocksdb.write_options.sync yes\n";
const VALUE_BYTES: usize = 1000;

pub(super) fn measure(bench: Bench<'_>, kvrocks: Option<&Path>, table: &mut ResultTable) -> Result<()> {
    let kvrocks = kvrocks.context("the part disk needs --kvrocks")?;
    let release = Release::find(Release::NEWEST)?.context("the part disk needs the last release")?;
    let data = bench.data(VALUE_BYTES);
    let mut cluster = server::start(bench, 1)?;
    let ours = Server::of(&cluster, 0, data)?;
    against_kvrocks(bench, &ours, kvrocks, table)?;
    beside_cold_reads(bench, &ours, table)?;

    let mut last = setup(release.binary(), 1, 1).http().start()?;
    let theirs = Server::of(&last, 0, data)?;
    theirs.run(Traffic::FILL, 0.0)?;
    hot_keys(bench, [&ours, &theirs], table)?;
    let small = [&ours, &theirs]
        .map(|server| Server { data: Data { keys: HOT_KEYS, value_bytes: 100 }, ..server.clone() });
    small.iter().try_for_each(|server| server.run(Traffic::FILL, 0.0).map(drop))?;
    hot_keys(bench, small.each_ref(), table)?;
    let peak = Spread::of(vec![(peak_memory(ours.process)? >> 20) as f64]);
    table.noted("the most memory of the node so far: MiB", None, peak, String::new());
    restarts(bench, [&mut cluster, &mut last], table)?;
    drop(last);
    evicting_beside(bench, &cluster, release.binary(), table)
}

fn against_kvrocks(bench: Bench<'_>, ours: &Server, binary: &Path, table: &mut ResultTable) -> Result<()> {
    let folder = tempfile::tempdir()?;
    let mut addresses = Addresses::new()?;
    let address = addresses.take();
    let settings = folder.path().join("kvrocks.conf");
    let place = format!("bind {}\nport {}\ndir {}\n", address.ip(), address.port(), folder.path().display());
    fs::write(&settings, place + KVROCKS_SETTINGS)?;
    let mut process = Process::new("Kvrocks".to_owned(), folder.path().join("log"));
    let [program, arguments @ ..] = bench.groups.wrapper();
    process.start(Command::new(program).args(arguments).arg(binary).arg("-c").arg(&settings), None)?;
    until(Duration::from_secs(60), "Kvrocks", || {
        Client::connect(address, STEP_TIMEOUT).is_ok_and(|mut client| client.call(&["PING"]).is_ok())
    })?;
    let theirs =
        Server { address, process: process.process_id().context("Kvrocks has ended")?, ..ours.clone() };
    let filled = [ours.run(Traffic::FILL, 0.0)?, theirs.run(Traffic::FILL, 0.0).context("Kvrocks")?];
    Rounds(vec![filled]).add_to(
        table,
        &format!("loading {} keys, against Kvrocks", ours.data.keys),
        None,
        None,
    );
    let rows = [
        ("uniform cold GET", Traffic::of(Access::Get, 1, 0), 1.0, Some(1.0)),
        ("GET, 95 % hot", Traffic::of(Access::Get, 1, 95), 2.0, None),
        ("SET at 16, 95 % hot", Traffic::of(Access::Set, 16, 95), 2.0, None),
    ];
    for (name, traffic, rate, cpu) in rows {
        Rounds::of([ours, &theirs], traffic, bench.effort)?.add_to(
            table,
            &format!("{name}, against Kvrocks"),
            Some(rate),
            cpu,
        );
    }
    process.kill();
    Ok(())
}

fn hot_keys(bench: Bench<'_>, servers: [&Server; 2], table: &mut ResultTable) -> Result<()> {
    for (name, access, pipeline) in
        [("GET", Access::Get, 1), ("GET at 16", Access::Get, 16), ("SET at 16", Access::Set, 16)]
    {
        let rounds = Rounds::of(servers, Traffic::of(access, pipeline, 100), bench.effort)?;
        rounds.add_to(
            table,
            &format!(
                "spilled, {name} of hot keys of {} B, against the last release",
                servers[0].data.value_bytes
            ),
            Some(0.95),
            None,
        );
    }
    Ok(())
}

/// The p99 of hot reads while four clients read cold keys and one writes them, which brings checkpoints.
fn beside_cold_reads(bench: Bench<'_>, ours: &Server, table: &mut ResultTable) -> Result<()> {
    let seconds = bench.effort.seconds;
    let hot = || ours.warm().and_then(|()| ours.send(Traffic::of(Access::Get, 1, 100), seconds));
    let disturbed = || {
        ours.warm()?;
        let others = [(Access::Get, 4, 1), (Access::Set, 1, 16)];
        let served = thread::scope(|scope| {
            let others = others.map(|(access, clients, pipeline)| {
                scope.spawn(move || ours.send(Traffic { access, clients, pipeline, hot_percent: 0 }, seconds))
            });
            let served = ours.send(Traffic::of(Access::Get, 1, 100), seconds);
            others
                .into_iter()
                .try_for_each(|other| other.join().expect("it does not panic").map(drop))
                .and(served)
        });
        ours.await_calm().and(served)
    };
    let rounds = bench.effort.in_turns(disturbed, hot)?;
    let note = format!("{:.2?} against {:.2?} in the first round", rounds[0][0].p99, rounds[0][1].p99);
    let ratios = rounds.iter().map(|[beside, alone]| beside.p99.div_duration_f64(alone.p99)).collect();
    table.noted(
        "p99 of hot GET beside cold reads and checkpoints, against without",
        Goal::at_most(2.0, 2.0),
        Spread::of(ratios),
        note,
    );
    Ok(())
}

fn restarts(bench: Bench<'_>, [ours, last]: [&mut Cluster; 2], table: &mut ResultTable) -> Result<()> {
    let rounds = bench.effort.in_turns(|| server::restart(ours), || server::restart(last))?;
    let note = format!("{:.2} s against {:.2} s in the first round", rounds[0][0][0], rounds[0][1][0]);
    let ratios = rounds.iter().map(|[ours, theirs]| ours[0] / theirs[0]).collect();
    table.noted(
        "from kill -9 to serving, against the last release",
        Goal::at_most(0.1, 0.1),
        Spread::of(ratios),
        note,
    );

    let mut small = server::start(bench, 1)?;
    Server::of(&small, 0, Bench { data_bytes: bench.data_bytes / 10, ..bench }.data(VALUE_BYTES))?
        .run(Traffic::FILL, 0.0)?;
    for cluster in [&*ours, &small] {
        server::await_snapshot(cluster)?;
        Server::of(cluster, 0, Data { keys: HOT_KEYS / 5, value_bytes: VALUE_BYTES })?
            .run(Traffic::FILL, 0.0)?;
    }
    let rounds = bench.effort.in_turns(|| server::restart(ours), || server::restart(&mut small))?;
    let note = format!("{:.2} s against {:.2} s in the first round", rounds[0][0][1], rounds[0][1][1]);
    let ratios = rounds.iter().map(|[large, small]| large[1] / small[1]).collect();
    table.noted(
        "CPU of a restart, against a tenth of the data with an equal log",
        Goal::at_most(1.5, 1.5),
        Spread::of(ratios),
        note,
    );
    Ok(())
}

/// A database that is full and evicts, in a shard of its own beside the spilled one.
fn evicting_beside(bench: Bench<'_>, ours: &Cluster, release: &Path, table: &mut ResultTable) -> Result<()> {
    let last = setup(release, 1, 1).http().start()?;
    let cache = |cluster: &Cluster| -> Result<Server> {
        server::ask(
            cluster,
            &["db", "create", "cache", "--total-memory", "64mb", "--eviction", "allkeys-lru"],
        )?;
        let login = login(&server::ask(cluster, &["db", "env", "cache"])?)?;
        let data = Data { keys: 2_000_000, value_bytes: 100 };
        let server = Server { login: Some(login.clone()), ..Server::of(cluster, 0, data)? };
        server.run(Traffic::FILL, 0.0)?;
        let mut client = cluster.client(0)?;
        client.call(&["AUTH", &login.0, &login.1])?;
        ensure!(matches!(client.call(&["DBSIZE"])?, Value::Integer(..1_000_000)), "the cache evicts nothing");
        Ok(server)
    };
    let rounds = Rounds::of([&cache(ours)?, &cache(&last)?], Traffic::of(Access::Set, 16, 0), bench.effort)?;
    rounds.add_to(
        table,
        "SET at 16 into a full cache beside a spilled shard, against the last release",
        Some(0.97),
        Some(1.03),
    );

    let fitting = [setup(bench.binary, 1, 1).start()?, setup(release, 1, 1).start()?];
    fitting[0].client(0)?.call(&["CONFIG", "SET", "maxmemory", "1gb", "maxdata", "10gb"])?;
    fitting[1].client(0)?.call(&["CONFIG", "SET", "maxmemory", "1gb"])?;
    let data = Data { keys: HOT_KEYS, value_bytes: 100 };
    let [ours, theirs] = [Server::of(&fitting[0], 0, data)?, Server::of(&fitting[1], 0, data)?];
    [&ours, &theirs].iter().try_for_each(|server| server.run(Traffic::FILL, 0.0).map(drop))?;
    for (name, access) in [("GET", Access::Get), ("SET", Access::Set)] {
        let rounds = Rounds::of([&ours, &theirs], Traffic::of(access, 16, 100), bench.effort)?;
        rounds.add_to(
            table,
            &format!("{name} at 16 of data that fits, with maxdata, against the last release"),
            Some(0.97),
            Some(1.03),
        );
    }
    Ok(())
}

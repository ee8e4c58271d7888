//! The choices of a restore: which backup, which settings and which clock, and what it says after a failure.

use std::{
    fs,
    io::{BufRead, BufReader, Write},
    process::{Command, Output, Stdio},
};

use anyhow::{Context, Result, ensure};
use meridian_testkit::{Client, Dev, Release, Setup, Value, WallClock, binary, until, within};
use serde_json::{Value as Json, json};

use super::{backup, command, command_at, done, refused};
use crate::{
    WITHIN,
    consistency::number,
    databases::{db, login},
    read_back, write,
};

pub(super) fn words(line: &str) -> Vec<&str> {
    line.split(' ').collect()
}

pub(super) fn ask(dev: &Dev, line: &str) -> Result<String> {
    dev.ask(&words(line))
}

pub(super) fn json_of(dev: &Dev, line: &str) -> Result<Json> {
    Ok(serde_json::from_str(&ask(dev, &format!("{line} --json"))?)?)
}

pub(super) fn run(dev: &Dev, line: &str) -> Result<Output> {
    Ok(command(dev, &words(line))?.output()?)
}

pub(super) fn credentials(dev: &Dev, database: &str) -> Result<(String, String)> {
    login(&dev.ask(&["db", "env", database])?)
}

pub(super) fn connect(dev: &Dev, (user, password): &(String, String)) -> Result<Client> {
    let mut client = dev.client()?;
    client.call(&["AUTH", user, password])?;
    Ok(client)
}

fn config(client: &mut Client, name: &str) -> Result<String> {
    let reply = client.call(&["CONFIG", "GET", name])?;
    Ok(reply.as_array().and_then(|pair| pair.get(1)?.as_str()).context("no such setting")?.to_owned())
}

fn settings(dev: &Dev, database: &str) -> Result<Json> {
    let shown = json_of(dev, &format!("db show {database}"))?;
    Ok(json!([shown["limits"], shown["reads"], shown["placement"]]))
}

/// Runs the command that a message gives after `lead`.
fn follow(message: &str, lead: &str) -> Result<String> {
    let (_, advice) = message.split_once(lead).with_context(|| format!("no advice in {message}"))?;
    let line = advice.trim_start().lines().next().context("no command")?;
    done(Command::new("bash").args(["-c", line]).stdin(Stdio::null()).output()?)
}

/// Runs `meridian backup` on a terminal, and types the answer. Returns the exit code and the screen.
fn on_terminal(dev: &Dev, line: &str, answer: &str) -> Result<(Option<i32>, String)> {
    let typed = format!("{} backup {line} --address {}", binary()?.display(), dev.node_address()?);
    let mut terminal = Command::new("script");
    terminal.args(["--quiet", "--return", "--command", &typed, "/dev/null"]);
    let mut terminal = terminal.stdin(Stdio::piped()).stdout(Stdio::piped()).spawn()?;
    let mut keyboard = terminal.stdin.take().context("no input")?;
    keyboard.write_all(answer.as_bytes())?;
    let output = terminal.wait_with_output()?;
    Ok((output.status.code(), String::from_utf8_lossy(&output.stdout).into_owned()))
}

/// Waits until the cluster at `address` has a good backup of each of its `count` databases.
pub(super) fn await_backups(address: &str, count: usize) -> Result<()> {
    until(WITHIN, "a backup of every database", || {
        let output = command_at(address, &["status", "--json"]).and_then(|mut status| Ok(status.output()?));
        let status = output.ok().and_then(|output| serde_json::from_slice::<Json>(&output.stdout).ok());
        status.is_some_and(|status| (0..count).all(|at| status["databases"][at]["backup"].is_string()))
    })
}

/// Waits until the latest time of a database has this many keys.
pub(super) fn await_archive(place: &str, database: &str, keys: usize) -> Result<()> {
    let line = format!("backup restore {place} --db {database} --at latest --to-file {place}.rdb");
    until(WITHIN, "the archive", || {
        let output = binary().and_then(|binary| done(Command::new(binary).args(words(&line)).output()?));
        output.is_ok_and(|said| said.contains(&format!(": {keys} keys")))
    })
}

#[test]
fn an_existing_database_keeps_its_settings_and_a_new_one_gets_all() -> Result<()> {
    let folder = tempfile::tempdir()?;
    let place = folder.path().display();
    let dev = Dev::start(&["--nodes", "1"])?;
    ask(&dev, "db create shop --memory 1mb --eviction allkeys-lru --reads eventual --allow-ip 127.0.0.0/8")?;
    let saved = settings(&dev, "shop")?;
    let mut shop = connect(&dev, &credentials(&dev, "shop")?)?;
    shop.call(&["CONFIG", "SET", "notify-keyspace-events", "Kg"])?;
    shop.call(&["SET", "config", "precious"])?;
    // The least role reads the settings too.
    let token = ask(&dev, "admin token create nightly --role backup")?;
    dev.ask_with(&words(&format!("backup create {place}")), &[("MERIDIAN_ADMIN_TOKEN", token.trim())])?;
    ask(&dev, "db alter shop --memory 0 --eviction noeviction --reads linearizable --allow-ip any")?;
    shop.call(&["CONFIG", "SET", "notify-keyspace-events", ""])?;
    let lifted = settings(&dev, "shop")?;
    for how in ["", " --missing --match config", " --replace", " --rewind --yes"] {
        shop.call(&["DEL", "config"])?;
        let notes = refused(&run(&dev, &format!("restore {place} --db shop{how}"))?, 0)?;
        ensure!(notes.contains("memory_bytes=1048576") && notes.contains("keeps its own"), "{how}: {notes}");
        ensure!(
            settings(&dev, "shop")? == lifted && config(&mut shop, "notify-keyspace-events")?.is_empty(),
            "{how}"
        );
        ensure!(shop.call(&["GET", "config"])?.as_str() == Some("precious"), "{how}");
    }
    let said = done(run(&dev, &format!("restore {place} --db shop --as copy"))?)?;
    ensure!(said.contains("copy: settings: ") && said.contains("reads=eventual"), "{said}");
    ensure!(settings(&dev, "copy")? == saved);
    ensure!(config(&mut connect(&dev, &credentials(&dev, "copy")?)?, "notify-keyspace-events")? == "gK");
    Ok(())
}

#[test]
fn one_command_brings_a_lost_cluster_back() -> Result<()> {
    let folder = tempfile::tempdir()?;
    let place = folder.path().join("vault").display().to_string();
    let options = ["--nodes", "1", "--regions", "fra"];
    let lost = Dev::start(&options)?;
    for line in [
        "db alter default --home fra --spread 2",
        "db create shop --memory 64mb",
        "db create plain --archive off",
        "db create gone",
        "db create broken --archive off",
        "endpoint set fra redis://kv.example:6380",
        "prices set --currency EUR --million-commands 0.25",
    ] {
        ask(&lost, line)?;
    }
    let [shop, plain] = [credentials(&lost, "shop")?, credentials(&lost, "plain")?];
    lost.client()?.call(&["CONFIG", "SET", "maxmemory", "1gb", "hash-max-listpack-entries", "7"])?;
    write(&mut connect(&lost, &plain)?, "key", 5)?;
    ask(&lost, &format!("backup schedule {place} --every 24h --keep 7d --archive 7d"))?;
    await_backups(lost.node_address()?, 5)?;
    ask(&lost, "db drop gone --yes")?;
    write(&mut connect(&lost, &shop)?, "key", 30)?;
    await_archive(&place, "shop", 30)?;
    until(WITHIN, "the drop", || ask(&lost, "backup events").is_ok_and(|said| said.contains("DROP")))?;
    let wanted = [settings(&lost, "default")?, settings(&lost, "shop")?, json_of(&lost, "prices show")?];
    let cluster = json_of(&lost, "backup list")?[0]["cluster"].take();
    drop(lost);
    for entry in fs::read_dir(&place)? {
        let file = entry?.path().join("broken.rdb");
        if file.exists() {
            fs::write(&file, vec![0; usize::try_from(fs::metadata(&file)?.len())?])?;
        }
    }

    // As after `init`, the new cluster has moved its empty `default` home, and backed it up before the restore.
    let new = Dev::start(&options)?;
    ask(&new, "config set default_home fra")?;
    ask(&new, "db alter default --home fra")?;
    ask(&new, &format!("backup schedule {place} --every 24h --keep 7d --archive 7d"))?;
    await_backups(new.node_address()?, 1)?;
    let cluster = cluster.as_str().context("no cluster")?;
    for line in ["restore", "restore --at latest", "restore --db default"] {
        let said = refused(&run(&new, line)?, 2)?;
        ensure!(said.contains(cluster) && said.contains("--cluster"), "{line}: {said}");
    }
    let said = refused(&run(&new, &format!("restore --at latest --cluster {}", &cluster[..8]))?, 1)?;
    ensure!(said.contains("gone was dropped") && said.ends_with("were not restored: broken\n"), "{said}");
    ensure!(said.contains("not restored: maxmemory"), "{said}");
    read_back(&mut connect(&new, &shop)?, "key", 30)?;
    read_back(&mut connect(&new, &plain)?, "key", 5)?;
    ensure!([settings(&new, "default")?, settings(&new, "shop")?, json_of(&new, "prices show")?] == wanted);
    ensure!(
        ask(&new, "endpoint list")?.contains("redis://kv.example:6380") && ask(&new, "db show gone").is_err()
    );
    let mut client = new.client()?;
    ensure!(config(&mut client, "maxmemory")? == "0");
    ensure!(config(&mut client, "hash-max-listpack-entries")? == "7");
    Ok(())
}

#[test]
fn the_restore_of_a_cluster_outlives_its_first_node_and_an_interruption_revives_nothing() -> Result<()> {
    const DATABASES: usize = 10;
    let folder = tempfile::tempdir()?;
    let place = folder.path().join("vault").display().to_string();
    let lost = Dev::start(&["--nodes", "1"])?;
    write(&mut lost.client()?, "key", 100)?;
    (0..DATABASES).try_for_each(|number| ask(&lost, &format!("db create db{number}")).map(drop))?;
    ask(&lost, "db create gone")?;
    ask(&lost, &format!("backup schedule {place} --every 24h --keep 7d --archive 7d"))?;
    await_backups(lost.node_address()?, DATABASES + 2)?;
    ask(&lost, "db drop gone --yes")?;
    until(WITHIN, "the drop", || ask(&lost, "backup events").is_ok_and(|said| said.contains("DROP")))?;
    drop(lost);
    let is_marked = || {
        let mut entries = fs::read_dir(&place).into_iter().flatten().flatten();
        entries.any(|entry| entry.file_name().to_string_lossy().starts_with("restoring."))
    };
    // With a rate, the databases are restored one after another.
    let restore = |cluster: &meridian_testkit::Cluster, rate| -> Result<_> {
        let address = cluster.nodes()[0].listen().to_string();
        let mut command = command_at(&address, &["restore", &place, "--at", "latest", "--rate", rate])?;
        Ok(command.stdout(Stdio::piped()).stderr(Stdio::piped()).spawn()?)
    };
    Setup::new(3).run(|cluster| {
        let slow = restore(cluster, "1B")?;
        let marked = until(WITHIN, "the marker", is_marked);
        ensure!(Command::new("kill").args(["-INT", &slow.id().to_string()]).status()?.success());
        let said = refused(&slow.wait_with_output()?, 1)?;
        marked?;
        ensure!(said.contains("gone was dropped") && said.contains("repeat the command"), "{said}");
        done(restore(cluster, "1GB")?.wait_with_output()?)?;
        let listed = db(cluster, &["list"])?;
        ensure!(listed.contains("db9") && !listed.contains("gone"), "{listed}");
        Ok(())
    });
    Setup::new(3).run(|cluster| {
        let mut running = restore(cluster, "1GB")?;
        let mut lines =
            BufReader::new(running.stdout.take().context("no output")?).lines().map_while(Result::ok);
        ensure!(lines.any(|line| line.starts_with("default: ")));
        cluster.node(0).kill();
        let created = lines.filter(|line| line.contains(": created")).count();
        // The node may have been in the middle of one.
        ensure!(created + 1 >= DATABASES, "{created}: {:?}", running.wait_with_output()?);
        ensure!(running.wait()?.success() == (created == DATABASES));
        Ok(())
    });
    Ok(())
}

#[test]
fn the_rate_of_a_restore_is_shared_by_its_databases() -> Result<()> {
    const DATABASES: usize = 4;
    const VALUE_BYTES: usize = 10_000;
    let folder = tempfile::tempdir()?;
    let place = folder.path().join("vault").display().to_string();
    let lost = Dev::start(&["--nodes", "1"])?;
    // Compression cannot shrink hexadecimal digits below half of their size.
    let value: String = (0..VALUE_BYTES / 8).map(|_| format!("{:016x}", rand::random::<u64>())).collect();
    for number in 0..DATABASES {
        let name = format!("db{number}");
        ask(&lost, &format!("db create {name}"))?;
        connect(&lost, &credentials(&lost, &name)?)?.call(&["SET", "key", &value])?;
    }
    ask(&lost, &format!("backup schedule {place} --every 24h --keep 7d --archive 7d"))?;
    await_backups(lost.node_address()?, DATABASES + 1)?;
    drop(lost);
    let new = Dev::start(&["--nodes", "1"])?;
    let begun = std::time::Instant::now();
    backup(&new, &["restore", &place, "--at", "latest", "--rate", &format!("{VALUE_BYTES}B")])?;
    // Nothing waits for the time of the last file.
    ensure!(begun.elapsed().as_secs() >= DATABASES as u64 - 1, "{:?}", begun.elapsed());
    Ok(())
}

#[test]
fn an_interrupted_restore_is_no_backup_and_its_repetition_finishes_it() -> Result<()> {
    let folder = tempfile::tempdir()?;
    let place = folder.path().join("a vault").display().to_string();
    let dev = Dev::start(&["--nodes", "1"])?;
    ask(&dev, "db create shop")?;
    let shop = credentials(&dev, "shop")?;
    write(&mut connect(&dev, &shop)?, "key", 100)?;
    backup(&dev, &["schedule", &place, "--every", "24h", "--keep", "7d", "--archive", "7d"])?;
    await_backups(dev.node_address()?, 2)?;
    write(&mut connect(&dev, &shop)?, "key", 200)?;
    ask(&dev, "db drop shop --yes")?;
    // The rate holds the command up before its first key.
    let mut slow = command(&dev, &words("restore --db shop --at latest --unchecked --rate 1B"))?;
    let slow = slow.stdout(Stdio::null()).stderr(Stdio::piped()).spawn()?;
    let closed = until(WITHIN, "the closed database", || {
        json_of(&dev, "db show shop").is_ok_and(|shown| shown["mode"] == "loading")
    });
    ensure!(Command::new("kill").args(["-INT", &slow.id().to_string()]).status()?.success());
    let said = refused(&slow.wait_with_output()?, 1)?;
    closed?;
    ensure!(said.contains("repeat the command"), "{said}");
    let elsewhere = folder.path().join("manual").display().to_string();
    refused(&run(&dev, &format!("create {elsewhere} --db shop"))?, 1)?;
    done(run(&dev, "restore --db shop --at latest")?)?;
    read_back(&mut connect(&dev, &shop)?, "key", 200)?;

    // Two databases have had the name now.
    backup(&dev, &["schedule", &place])?;
    let name = within(WITHIN, "a backup of the successor", || {
        json_of(&dev, "backup status").ok()?["databases"][1]["backup"].as_str().map(str::to_owned)
    })?;
    backup(&dev, &["create", &place])?;
    let said = refused(&run(&dev, "restore --db shop --as copy")?, 2)?;
    ensure!(said.contains("database 1, 100 keys") && said.contains("database 2, 200 keys"), "{said}");
    ensure!(done(run(&dev, &format!("restore {name} --db shop --as copy"))?)?.contains("copy: created"));
    Ok(())
}

#[test]
fn a_restore_takes_the_newest_data_unless_a_backup_is_named() -> Result<()> {
    let folder = tempfile::tempdir()?;
    let place = folder.path().join("vault").display().to_string();
    let lost = Dev::start(&["--nodes", "1"])?;
    ask(&lost, "db create shop")?;
    let shop = credentials(&lost, "shop")?;
    write(&mut connect(&lost, &shop)?, "key", 10)?;
    ask(&lost, &format!("backup schedule {place}"))?;
    await_backups(lost.node_address()?, 2)?;
    ask(&lost, "db create new")?;
    let new = credentials(&lost, "new")?;
    write(&mut connect(&lost, &shop)?, "key", 20)?;
    write(&mut connect(&lost, &new)?, "key", 5)?;
    // The newest backup has neither of the two.
    ask(&lost, &format!("backup create {place} --db default"))?;
    await_archive(&place, "shop", 20)?;
    await_archive(&place, "new", 5)?;
    drop(lost);

    for selection in ["", " --db shop --db new"] {
        let dev = Dev::start(&["--nodes", "1"])?;
        done(run(&dev, &format!("restore {place}{selection}"))?)?;
        read_back(&mut connect(&dev, &shop)?, "key", 20)?;
        read_back(&mut connect(&dev, &new)?, "key", 5)?;
    }
    let dev = Dev::start(&["--nodes", "1"])?;
    let listed = json_of(&dev, &format!("backup list {place}"))?;
    let first = listed.as_array().into_iter().flatten().find(|backup| backup["scheduled"] == true);
    let first = first.and_then(|backup| backup["backup"].as_str()).context("no scheduled backup")?;
    let said = done(run(&dev, &format!("restore {place} {first} --db shop"))?)?;
    ensure!(said.contains("shop: created, 10 keys"), "{said}");
    Ok(())
}

#[test]
fn a_database_that_would_lack_its_region_a_user_or_a_setting_is_refused() -> Result<()> {
    let folder = tempfile::tempdir()?;
    let place = folder.path().display();
    let lost = Dev::start(&["--nodes", "1", "--regions", "fra"])?;
    ask(&lost, "db create shop --home fra")?;
    let shop = credentials(&lost, "shop")?;
    write(&mut connect(&lost, &shop)?, "key", 10)?;
    ask(&lost, "prices set --currency EUR --million-commands 0.25")?;
    ask(&lost, &format!("backup create {place} --db shop"))?;
    let dev = Dev::start(&["--nodes", "1", "--regions", "iad"])?;
    let refusal = |options: &str| refused(&run(&dev, &format!("restore {place}{options}"))?, 1);
    let said = refusal("")?;
    ensure!(said.contains("its placement") && ask(&dev, "db show shop").is_err(), "{said}");

    ask(&dev, "db create shop")?;
    for (options, complaint) in [("", "lacks the users"), (" --users", "its settings: home=fra")] {
        let said = refusal(options)?;
        ensure!(said.contains(complaint), "{options}: {said}");
        ensure!(connect(&dev, &credentials(&dev, "shop")?)?.call(&["DBSIZE"])? == Value::Integer(0));
    }
    dev.client()?.call(&["ACL", "SETUSER", &shop.0])?;
    let said = refusal(" --db shop --users")?;
    ensure!(said.contains("other users have the names"), "{said}");
    dev.client()?.call(&["ACL", "DELUSER", &shop.0])?;
    done(run(&dev, &format!("restore {place} --db shop --users"))?)?;
    read_back(&mut connect(&dev, &shop)?, "key", 10)?;

    let dev = Dev::start(&["--nodes", "1", "--regions", "fra"])?;
    ask(&dev, "prices set --currency USD --million-commands 1")?;
    let said = refused(&run(&dev, &format!("restore {place}"))?, 1)?;
    ensure!(said.contains("not restored: the prices"), "{said}");
    read_back(&mut connect(&dev, &shop)?, "key", 10)
}

#[test]
fn a_rewind_that_exceeds_maxmemory_deletes_nothing() -> Result<()> {
    let folder = tempfile::tempdir()?;
    let place = folder.path().display();
    let dev = Dev::start(&["--nodes", "1"])?;
    let mut client = dev.client()?;
    client.call(&["SETRANGE", "large", "6000000", "x"])?;
    ask(&dev, &format!("backup create {place}"))?;
    client.call(&["SET", "large", "newer"])?;
    client.call(&["CONFIG", "SET", "maxmemory", "3mb"])?;
    let said = refused(&run(&dev, &format!("restore {place} --db default --rewind"))?, 1)?;
    ensure!(said.contains("`maxmemory` is 3145728"), "{said}");
    ensure!(client.call(&["GET", "large"])?.as_str() == Some("newer"));
    Ok(())
}

#[test]
fn a_rewind_compares_the_memory_limit_with_the_fullest_shard() -> Result<()> {
    let folder = tempfile::tempdir()?;
    let dev = Dev::start(&["--nodes", "1"])?;
    ask(&dev, "db create shop --spread 3")?;
    let mut client = connect(&dev, &credentials(&dev, "shop")?)?;
    let [even, skewed] = ["even", "skewed"].map(|name| folder.path().join(name).display().to_string());
    for (place, tag) in [(&even, ""), (&skewed, "{tag}")] {
        client.call(&["FLUSHALL"])?;
        for number in 0..60 {
            client.call(&["SETRANGE", &format!("{tag}key:{number}"), "50000", "x"])?;
        }
        ask(&dev, &format!("backup create {place} --db shop"))?;
    }
    client.call(&["FLUSHALL"])?;
    ask(&dev, "db alter shop --memory 2mb")?;
    done(run(&dev, &format!("restore {even} --db shop --rewind --yes"))?)?;
    for policy in ["noeviction", "volatile-lru"] {
        ask(&dev, &format!("db alter shop --eviction {policy}"))?;
        let said = refused(&run(&dev, &format!("restore {skewed} --db shop --rewind"))?, 1)?;
        ensure!(said.contains("limited to 2097152"), "{policy}: {said}");
    }
    ensure!(client.call(&["DBSIZE"])? == Value::Integer(60));
    Ok(())
}

#[test]
fn keys_and_settings_from_the_time_of_the_verification_stay() -> Result<()> {
    ["", " --match key:*"].into_iter().try_for_each(write_during_the_verification)
}

fn write_during_the_verification(options: &str) -> Result<()> {
    let folder = tempfile::tempdir()?;
    let place = folder.path().display();
    let lost = Dev::start(&["--nodes", "1"])?;
    ask(&lost, "db alter default --memory 100mb")?;
    ask(&lost, "db create second")?;
    write(&mut lost.client()?, "key", 10)?;
    ask(&lost, &format!("backup create {place}"))?;
    let dev = Dev::start(&["--nodes", "1"])?;
    // The rate holds the verification up for three seconds, between the two files.
    let file = super::only(folder.path())?.join("default.rdb");
    let size = fs::metadata(&file)?.len();
    let mut slow = command(&dev, &words(&format!("restore {place} --rate {}B{options}", size / 3)))?;
    let mut slow = slow.stdout(Stdio::piped()).stderr(Stdio::piped()).spawn()?;
    let mut chosen = String::new();
    BufReader::new(slow.stdout.as_mut().context("no output")?).read_line(&mut chosen)?;
    dev.client()?.call(&["BLPOP", "nothing", "1"]).ok();
    let is_written = dev.client()?.call(&["SET", "key:0", "newer"]).is_ok();
    ask(&dev, "db alter default --memory 900mb")?;
    let output = slow.wait_with_output()?;
    ensure!(json_of(&dev, "db show default")?["limits"]["memory_bytes"] == 900 << 20);
    ensure!(!is_written || dev.client()?.call(&["GET", "key:0"])?.as_str() == Some("newer"), "{output:?}");
    Ok(())
}

#[test]
fn a_rewind_asks_on_a_terminal() -> Result<()> {
    let folder = tempfile::tempdir()?;
    let place = folder.path().display();
    let dev = Dev::start(&["--nodes", "1"])?;
    ask(&dev, &format!("backup create {place}"))?;
    let mut client = dev.client()?;
    for (flag, answer, code) in [("", "\n", 1), ("", "y\n", 0), (" --yes", "", 0)] {
        client.call(&["SET", "live", "1"])?;
        let (found, shown) =
            on_terminal(&dev, &format!("restore {place} --db default --rewind{flag}"), answer)?;
        ensure!(found == Some(code) && shown.contains("[y/N]") == flag.is_empty(), "{shown}");
        ensure!(client.call(&["DBSIZE"])?.as_integer() == Some(code.into()), "{shown}");
    }
    Ok(())
}

#[test]
fn keys_expire_by_the_cluster_time() -> Result<()> {
    let folder = tempfile::tempdir()?;
    let place = folder.path().display();
    let dev = Dev::start(&["--nodes", "1"])?;
    let mut client = dev.client()?;
    client.call(&["SET", "session", "1", "EX", "3600"])?;
    client.call(&[&["RPUSH", "long"][..], &["x"; 9000]].concat())?;
    client.call(&["EXPIRE", "long", "3600"])?;
    ask(&dev, &format!("backup create {place}"))?;
    client.call(&["FLUSHALL"])?;
    let clock = WallClock::new(folder.path(), 86_400)?;
    let said = done(command(&dev, &words(&format!("restore {place}")))?.envs(clock.environment()).output()?)?;
    ensure!(said.ends_with("default: 2 keys\n"), "{said}");
    ensure!(client.call(&["EXISTS", "session", "long"])?.as_integer() == Some(2));
    Ok(())
}

#[test]
fn an_older_program_backs_up_restores_and_changes_nothing() -> Result<()> {
    let folder = tempfile::tempdir()?;
    let made = folder.path().join("made");
    let dev = Dev::start(&["--nodes", "1"])?;
    ask(&dev, "db create restricted --max-work 50000000 --allow-ip 127.0.0.0/8")?;
    write(&mut dev.client()?, "key", 10)?;
    for name in ["0b414c3", "eb39ebb", "1eab70b", Release::NEWEST] {
        let Some(release) = Release::find(name)? else { return Ok(()) };
        let place = made.join(name);
        let own = Dev::of(release.binary().to_owned(), &["--nodes", "1"], [])?;
        ask(&own, "db create restored")?;
        ask(&own, &format!("backup create {} --db restored", place.display()))?;
        for line in [
            format!("backup create {} --db default", folder.path().join("new").display()),
            format!("backup create {} --db restricted", folder.path().join("new").display()),
            format!("backup restore {} --db restored", place.display()),
            "db alter restricted --memory 1mb".to_owned(),
            "db drop restricted --yes".to_owned(),
        ] {
            let mut command = Command::new(release.binary());
            let output = command.args(words(&line)).args(["--address", dev.node_address()?]).output()?;
            let said = refused(&output, 1).with_context(|| format!("{name}: {line}"))?;
            // Release 0.6 does not print why a node has refused its link. The node logs that.
            let hides_reason = name == "1eab70b" && line.starts_with("backup");
            ensure!(hides_reason || said.contains("0.8"), "{name}: {line}: {said}");
        }
    }
    ensure!(ask(&dev, "db show restored").is_err());
    ensure!(json_of(&dev, "db show restricted")?["limits"]["memory_bytes"] != 1 << 20);
    read_back(&mut dev.client()?, "key", 10)
}

#[test]
fn recover_prints_the_command_that_brings_lost_writes_back() {
    Setup::new(3).shards(1).expect_error("lost their majority").run(|cluster| {
        let place = cluster.nodes()[0].folder().join("vault").display().to_string();
        let [first, _, last] = [0, 1, 2].map(|node| cluster.nodes()[node].listen().to_string());
        let schedule = format!("schedule {place} --every 24h --keep 7d --archive 7d");
        done(command_at(&first, &words(&schedule))?.output()?)?;
        await_backups(&first, 1)?;
        // Every process has the record of that backup once it confirms a later change.
        done(cluster.command(&["prices", "set", "--address", &first, "--input-gb", "1"])?)?;
        let id = cluster.status(0)?.cluster().to_owned();
        let lost = [number(cluster, 0)?, number(cluster, 1)?].join(",");
        cluster.node(2).kill();
        crate::call_until_acknowledged(&mut cluster.client(0)?, &["SET", "key:0", "value 0"])?;
        write(&mut cluster.client(0)?, "key", 50)?;
        await_archive(&place, "default", 50)?;
        cluster.node(0).kill();
        cluster.node(1).kill();
        cluster.start_node(2)?;
        let said = within(WITHIN, "the recovery", || {
            done(cluster.command(&["recover", "--address", &last, "--lost", &lost, "--confirm", &id]).ok()?)
                .ok()
        })?;
        ensure!(cluster.client(2)?.call(&["DBSIZE"])?.as_integer() == Some(0));
        follow(&said, "absent now, run:")?;
        read_back(&mut cluster.client(2)?, "key", 50)
    });
}

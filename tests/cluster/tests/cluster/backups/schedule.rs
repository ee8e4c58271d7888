//! Backups that the cluster makes, tests and prunes by itself.

use std::{
    fs,
    path::Path,
    process::{Command, Output},
};

use anyhow::{Context, Result, anyhow, ensure};
use meridian_testkit::{Cluster, Dev, HttpClient, Setup, until, within};
use serde_json::{Value as Json, json};

use super::{
    backup, command, command_at, done, held,
    jobs::Api,
    refused,
    s3::{BUCKET, S3},
};
use crate::{WITHIN, databases::login, metrics::values};

const PLANTED: [&str; 3] = ["planted-name", "planted-value", "planted-user"];

fn contains(bytes: &[u8], text: &str) -> bool {
    bytes.windows(text.len()).any(|window| window == text.as_bytes())
}

/// Waits until `backup status --json` satisfies the condition, and returns it with the command's output.
pub(super) fn status_when(
    address: &str,
    what: &str,
    condition: impl Fn(&Json) -> bool,
) -> Result<(Json, Output)> {
    let mut last = anyhow!("it was not asked");
    let found = within(WITHIN, what, || {
        let output = command_at(address, &["status", "--json"]).ok()?.output().ok()?;
        last = anyhow!("{output:?}");
        serde_json::from_slice(&output.stdout).ok().filter(&condition).map(|status| (status, output))
    });
    found.map_err(|error| error.context(last.to_string()))
}

pub(super) fn is_all_good(status: &Json) -> bool {
    let is_good = |database: &Json| database["backup"].is_string() && database["problems"] == json!([]);
    status["error"].is_null() && status["databases"].as_array().is_some_and(|all| all.iter().all(is_good))
}

#[test]
fn a_schedule_backs_up_every_type_into_a_folder_and_watches_the_objectives() -> Result<()> {
    let folder = tempfile::tempdir()?;
    let vault = folder.path().join("vault");
    let place = vault.to_str().context("a path")?;
    let dev = Dev::start(&["--nodes", "1", "--shards", "2"])?;
    let address = dev.node_address()?;
    let mut client = dev.client()?;
    meridian_testkit::fill(&mut client)?;
    let wanted = held(&mut client)?;
    client.call(&["SELECT", "5"])?;
    client.call(&["ARSET", "array", "7", "a", "b"])?;
    client.call(&["SET", PLANTED[0], PLANTED[1]])?;
    // Large enough to be tested in pieces, of which the last has only the group.
    for number in 0..40 {
        client.call(&["XADD", "stream", "*", "field", &format!("{number:08000}")])?;
    }
    client.call(&["XGROUP", "CREATE", "stream", "group", "0"])?;
    client.call(&["XREADGROUP", "GROUP", "group", "reader", "COUNT", "3", "STREAMS", "stream", ">"])?;

    fs::write(folder.path().join("file"), "")?;
    let hourly = ["--every", "1h", "--keep", "7d", "--archive", "off"];
    for (destination, more, code, complaint) in [
        ("vault", &hourly[..], 2, "absolute path"),
        (place, &["--every", "7h", "--at", "02:30", "--keep", "7d"], 2, "divides 24h"),
        (place, &["--every", "1h", "--keep", "0d"], 2, "from 1 to 1000"),
        (place, &["--every", "1h", "--keep", "7d", "--encrypt"], 1, "backup_key_file"),
        (&format!("{}/file/below", folder.path().display()), &hourly, 1, "node 1"),
    ] {
        let said = refused(&command(&dev, &[&["schedule", destination], more].concat())?.output()?, code)?;
        ensure!(said.contains(complaint), "{destination} {more:?}: {said}");
    }
    ensure!(refused(&command(&dev, &["status"])?.output()?, 1)?.contains("no backups are scheduled"));

    // Every new schedule begins a backup at once.
    let mut names: Vec<String> = Vec::new();
    for job in 1..=3 {
        backup(&dev, &[&["schedule", place], &hourly[..]].concat())?;
        let name = |status: &Json| status["databases"][0]["backup"].as_str().unwrap_or_default().to_owned();
        let (status, output) = status_when(address, "a good backup", |status| {
            is_all_good(status) && name(status).ends_with(&format!("-{job}"))
        })?;
        done(output)?;
        names.push(name(&status));
    }
    ensure!(
        dev.ask(&["status"])?
            .contains(&format!("backups go to {place} every 1 hour, keeping 7 daily backups"))
    );
    // A job spares the last good backup that the map names, so the second one is left to `prune`. At midnight, one of
    // them is the last of its day.
    if names[0][..10] == names[2][..10] {
        ensure!(backup(&dev, &["prune", "--dry-run"])? == format!("would delete {}\n", names[1]));
        ensure!(backup(&dev, &["prune"])? == format!("deleted {}\n", names[1]));
        ensure!(backup(&dev, &["list", place])?.lines().count() == 2);
    }
    ensure!(contains(&fs::read(vault.join(&names[2]).join("default.rdb"))?, PLANTED[1]));

    dev.ask(&["db", "alter", "default", "--rpo", "1s", "--rto", "1h"])?;
    let (_, output) = status_when(address, "a missed objective", |status| {
        status["databases"][0]["problems"] == json!(["rpo_missed"])
    })?;
    ensure!(refused(&output, 1)?.contains("default (RPO missed)"));
    dev.ask(&["db", "alter", "default", "--rpo", "0"])?;
    ensure!(backup(&dev, &["status"])?.contains(&names[2]));

    backup(&dev, &["unschedule"])?;
    ensure!(dev.ask(&["status"])?.contains("no backups are scheduled; backups have problems: default (RTO"));
    client.call(&["FLUSHALL"])?;
    backup(&dev, &["restore", place, "--replace"])?;
    ensure!(held(&mut dev.client()?)? == wanted);
    Ok(())
}

#[test]
fn an_encrypting_schedule_outlives_its_worker_and_the_meta_leader() -> Result<()> {
    let s3 = S3::start()?;
    let folder = tempfile::tempdir()?;
    let path = |name: &str| folder.path().join(name).display().to_string();
    let [old, new] = ["a", "b"].map(|digit| digit.repeat(64) + "\n");
    for (name, text) in [("old", old.clone()), ("both", new.clone() + &old), ("new", new)] {
        fs::write(path(name), text)?;
    }
    let variables = s3.environment().map(|(name, value)| format!("{name}={value}"));
    let wrapper: Vec<&str> =
        ["env", "NO_PROXY=*"].into_iter().chain(variables.iter().map(String::as_str)).collect();
    let setting = format!("backup_key_file = \"{}\"", path("old"));
    Setup::new(3).metrics().wrapper(&wrapper).setting(&setting).run(|cluster| {
        let place = format!("s3://{BUCKET}/prod");
        let address = survive_faults(cluster, &s3, &place)?;
        for (name, object) in &s3.state().objects {
            ensure!(!PLANTED.iter().any(|text| name.contains(text) || contains(object, text)), "{name}");
        }
        let run = |arguments: &[&str], key: &str| -> Result<Output> {
            let mut command = command_at(&address, arguments)?;
            command.envs(s3.environment());
            if !key.is_empty() {
                command.args(["--backup-key-file", &path(key)]);
            }
            Ok(command.output()?)
        };
        let restore = ["restore", &place, "--db", "shop", "--as", "copy"];
        ensure!(refused(&run(&restore, "")?, 2)?.contains("--backup-key-file"));
        ensure!(refused(&run(&restore, "new")?, 2)?.contains("needs the backup key"));
        ensure!(done(run(&["rotate-key", &place], "both")?)?.starts_with("2 of 2 data keys changed"));
        ensure!(done(run(&restore, "new")?)?.contains("copy: created, 1 keys"));
        done(run(&["export", &place, "--db", "shop", "--to", &path("shop.rdb")], "new")?)?;
        let file = fs::read(path("shop.rdb"))?;
        ensure!(file.starts_with(b"REDIS") && contains(&file, PLANTED[0]) && contains(&file, PLANTED[1]));
        Ok(())
    });
    Ok(())
}

/// Schedules backups, and removes the schedule once they are good after all faults. Returns the address of a live node.
fn survive_faults(cluster: &mut Cluster, s3: &S3, place: &str) -> Result<String> {
    let addresses: Vec<String> = cluster.nodes().iter().map(|node| node.listen().to_string()).collect();
    let ask = |cluster: &Cluster, node: usize, arguments: &[&str]| {
        done(cluster.command(&[arguments, &["--address", &addresses[node]]].concat())?)
    };
    ask(cluster, 0, &["db", "create", "shop"])?;
    let (user, password) = login(&ask(cluster, 0, &["db", "env", "shop"])?)?;
    let mut shop = cluster.client(0)?;
    shop.call(&["AUTH", &user, &password])?;
    shop.call(&["SET", PLANTED[0], PLANTED[1]])?;
    cluster.client(0)?.call(&["ACL", "SETUSER", PLANTED[2]])?;

    // The first job hangs in its upload until its node dies. Later ones cannot read the copy of one database back.
    s3.state().stuck = Some("-1/default.rdb.enc");
    s3.state().denied.push(("GET HEAD", "shop.rdb.enc", "AccessDenied"));
    let said =
        ask(cluster, 0, &["backup", "schedule", place, "--every", "2s", "--keep", "1h", "--archive", "off"])?;
    ensure!(said.contains("all 3 nodes") && said.contains("nothing can be restored"), "{said}");
    let has_first = || s3.state().objects.keys().any(|name| name.ends_with("-1/begun"));
    until(WITHIN, "the first job", has_first)?;
    let (status, _) = status_when(&addresses[0], "its node", |status| status["running"]["job"] == 1)?;
    let nodes = cluster.status(0)?;
    let has_job =
        |address: &String| nodes.node(address).is_some_and(|(id, _)| status["running"]["node"] == id);
    let worker = addresses.iter().position(has_job).context("no node has the job")?;
    cluster.node(worker).kill();

    let other = (worker + 1) % 3;
    let (status, output) = status_when(&addresses[other], "a failed test", |status| {
        status["databases"][1]["problems"] == json!(["test_failed"])
    })?;
    ensure!(status["databases"][0]["backup"].is_string(), "one database has discarded another: {status}");
    ensure!(refused(&output, 1)?.contains("shop (test failed)"));
    ensure!(
        status["databases"][1]["error"].as_str().is_some_and(|error| error.starts_with("node ")),
        "{status}"
    );
    until(WITHIN, "the warning of `meridian status`", || {
        ask(cluster, other, &["status"]).is_ok_and(|said| said.contains("shop (test failed)"))
    })?;
    let metric = |cluster: &Cluster, name: &str, labels: &[&str]| -> Vec<f64> {
        let running = cluster.nodes().iter().filter(|node| node.is_running());
        let pages =
            running.flat_map(|node| HttpClient::connect(node.metrics_listen(), "", WITHIN)?.get("/metrics"));
        pages.flat_map(|page| values(&page.body, name, labels)).collect()
    };
    until(WITHIN, "the problem in the metrics of one node", || {
        metric(cluster, "meridian_backup_problem", &["database=\"shop\"", "problem=\"test_failed\""]) == [1.0]
    })?;

    cluster.start_node(worker)?;
    cluster.wait_ready()?;
    let leader = within(WITHIN, "the meta leader", || cluster.leaders().ok())?[0];
    cluster.node(leader).kill();
    s3.state().denied.clear();
    let other = (leader + 1) % 3;
    status_when(&addresses[other], "good backups", is_all_good)?;
    until(WITHIN, "the pruning of the first job's files", || !has_first())?;
    until(WITHIN, "the metrics of the next meta leader", || {
        let counts = ["age_seconds", "test_duration_seconds", "problem"]
            .map(|name| metric(cluster, &format!("meridian_backup_{name}"), &[]).len());
        counts == [2, 2, 0]
    })?;
    ask(cluster, other, &["backup", "unschedule"])?;
    Ok(addresses[other].clone())
}

#[test]
fn a_destination_alone_is_a_schedule_whose_options_change_one_by_one() -> Result<()> {
    let folder = tempfile::tempdir()?;
    let place = folder.path().to_str().context("a path")?;
    let dev = Dev::start(&["--nodes", "1"])?;
    let address = dev.node_address()?;
    let schedule =
        |options: &[&str], code| refused(&command(&dev, &[&["schedule"], options].concat())?.output()?, code);
    ensure!(schedule(&["--at", "02:30"], 2)?.contains("name a DESTINATION"));
    let said = schedule(&[place], 0)?;
    ensure!(
        said.contains("every 1 day, keeping 7 daily, 4 weekly and 12 monthly backups, and 7 days of"),
        "{said}"
    );
    let (first, _) = status_when(address, "a good backup", is_all_good)?;

    dev.ask(&["db", "create", "shop"])?;
    let (second, _) =
        status_when(address, "a base", |status| status["databases"][1]["restorable_ms"].is_array())?;
    ensure!(second["databases"][0]["backup"] == first["databases"][0]["backup"], "{first} {second}");
    ensure!(second["databases"][1]["backup"].is_null() && second["databases"][1]["problems"] == json!([]));

    let said = schedule(&["--at", "02:30"], 0)?;
    ensure!(
        said.contains("at 02:30 UTC") && said.contains("7 days of") && !said.contains("warning"),
        "{said}"
    );
    ensure!(schedule(&["--archive", "3m"], 2)?.contains("--yes"));
    ensure!(schedule(&["--archive", "3m", "--yes"], 0)?.contains("shrinks from 7 days to 3 minutes"));
    let said = schedule(&[place, "--every", "24h", "--keep", "7d", "--yes"], 0)?;
    ensure!(said.contains("3 minutes of changes"), "{said}");
    ensure!(schedule(&["--archive", "off", "--yes"], 0)?.contains("no longer archived"));
    Ok(())
}

fn has_plain_text(place: &str) -> Result<bool> {
    let code = Command::new("grep").args(["-rqF", PLANTED[1], place]).status()?.code();
    ensure!(matches!(code, Some(0 | 1)), "{place} cannot be searched");
    Ok(code == Some(0))
}

#[test]
fn only_an_option_writes_plain_text_once_the_nodes_have_a_key() -> Result<()> {
    let folder = tempfile::tempdir()?;
    let [key, place, other, by_job] =
        ["backup.key", "vault", "other", "job"].map(|name| folder.path().join(name).display().to_string());
    fs::write(&key, "a".repeat(64))?;
    Setup::new(1).http().setting(&format!("backup_key_file = {key:?}")).run(|cluster| {
        let address = cluster.nodes()[0].listen().to_string();
        let run = |arguments: &[&str]| done(command_at(&address, arguments)?.output()?);
        cluster.client(0)?.call(&["SET", PLANTED[0], PLANTED[1]])?;
        let said = refused(&command_at(&address, &["create", &other])?.output()?, 2)?;
        ensure!(said.contains("the nodes have a backup key") && said.contains("--no-encrypt"), "{said}");
        run(&["create", &other, "--backup-key-file", &key])?;
        let api = Api::new(cluster)?;
        api.reach(&api.start("/v1/backups", &json!({ "destination": by_job }))?, "done", |job| {
            job["state"] == "done"
        })?;
        ensure!(!has_plain_text(&other)? && !has_plain_text(&by_job)?);

        run(&["schedule", &place, "--every", "12h", "--keep", "7d"])?;
        let (status, _) = status_when(&address, "a good backup", is_all_good)?;
        ensure!(
            status["schedule"]["key"].is_string() && status["schedule"]["archive_ms"].is_u64(),
            "{status}"
        );
        let choices = [(&[][..], false), (&["--backup-key-file", &key], false), (&["--no-encrypt"], true)];
        for (options, is_plain) in choices {
            // One backup is begun in a second.
            let said = within(WITHIN, "a backup", || run(&[&["create", &place], options].concat()).ok())?;
            ensure!(said.contains("1 database, 1 keys"), "{options:?}: {said}");
            ensure!(has_plain_text(&place)? == is_plain, "{options:?}");
        }
        run(&["schedule", "--no-encrypt", "--yes"])?;
        run(&["schedule", "--at", "02:30"])?;
        let (status, _) =
            status_when(&address, "a good backup", |status| status["next_in_ms"].as_u64() > Some(0))?;
        ensure!(status["schedule"]["key"].is_null(), "{status}");
        Ok(())
    });
    Ok(())
}

#[test]
fn a_schedule_encrypts_from_the_time_at_which_the_nodes_get_a_key() -> Result<()> {
    let folder = tempfile::tempdir()?;
    let [key, place] = ["backup.key", "vault"].map(|name| folder.path().join(name).display().to_string());
    fs::write(&key, "a".repeat(64))?;
    let dev = Dev::start(&["--nodes", "1"])?;
    backup(&dev, &["schedule", &place])?;
    dev.ask(&["config", "set", "backup_key_file", &key])?;
    dev.client()?.call(&["SET", "key", "value"])?;
    status_when(dev.node_address()?, "an encrypted backup", |status| {
        let name = status["databases"][0]["backup"].as_str().unwrap_or_default();
        status["schedule"]["key"].is_string() && Path::new(&place).join(name).join("default.rdb.enc").exists()
    })
    .map(drop)
}

#[test]
fn a_profile_from_setup_supplies_the_key_and_the_credentials() -> Result<()> {
    let s3 = S3::start()?;
    let folder = tempfile::tempdir()?;
    let path = |name: &str| folder.path().join(name).display().to_string();
    let place = format!("s3://{BUCKET}/kv");
    let mut setup = Command::new(meridian_testkit::binary()?);
    setup.args([
        "setup",
        "127.0.0.1=fra",
        "--endpoint",
        "localhost",
        "--backups",
        &place,
        "--dir",
        &path("cluster"),
    ]);
    done(setup.envs(s3.environment()).output()?)?;
    let dev = Dev::start(&["--nodes", "1"])?;
    let create = ["create", &place, "--encrypt", "--backup-key-file", &path("cluster/admin/backup.key")];
    done(command(&dev, &create)?.envs(s3.environment()).output()?)?;
    ensure!(refused(&command(&dev, &["verify", &place])?.output()?, 2)?.contains("no credentials"));
    ensure!(backup(&dev, &["verify", &place, "--profile", &path("cluster/admin")])?.contains(" ok"));
    Ok(())
}

//! The continuous archive keeps up through a failover, a drop and a recovery, and shows no data when it is encrypted.

use std::{fs, path::Path, process::Command, thread, time::Duration};

use anyhow::{Context, Result, ensure};
use meridian_testkit::{Cluster, HttpClient, Setup, binary, until, within};
use serde_json::Value as Json;

use super::{done, only, refused};
use crate::{WITHIN, metrics::values, replacement::recover};

const PLANTED: &str = "planted-text";
/// Two uploads, and room for a busy machine.
const UPLOADED_WITHIN: Duration = Duration::from_secs(45);

fn ask(cluster: &Cluster, arguments: &[&str]) -> Result<String> {
    let node = cluster.nodes().iter().find(|node| node.is_running()).context("no node runs")?;
    done(cluster.command(&[arguments, &["--address", &node.listen().to_string()]].concat())?)
}

fn metric(cluster: &Cluster, name: &str, labels: &[&str]) -> Vec<f64> {
    let running = cluster.nodes().iter().filter(|node| node.is_running());
    let pages =
        running.flat_map(|node| HttpClient::connect(node.metrics_listen(), "", WITHIN)?.get("/metrics"));
    pages.flat_map(|page| values(&page.body, name, labels)).collect()
}

/// Waits until all `count` databases have a good backup, and the last one's is not `other`. Returns its name.
fn backed_up(cluster: &Cluster, count: usize, other: &str) -> Result<String> {
    within(UPLOADED_WITHIN, "a new backup", || {
        let status: Json = serde_json::from_str(&ask(cluster, &["backup", "status", "--json"]).ok()?).ok()?;
        let names: Option<Vec<&str>> =
            status["databases"].as_array()?.iter().map(|one| one["backup"].as_str()).collect();
        names.filter(|names| names.len() == count)?.pop().filter(|name| *name != other).map(str::to_owned)
    })
}

/// The indexes of the only shard's segments, by timeline and in order. A gap is an error.
fn timelines(vault: &Path) -> Result<Vec<Vec<Json>>> {
    let mut timelines = Vec::new();
    for timeline in fs::read_dir(only(&only(&vault.join("archive"))?)?)? {
        let mut indexes = Vec::new();
        // A name with `#` is an upload that is not complete.
        for object in
            fs::read_dir(timeline?.path())?.flatten().filter(|one| !format!("{one:?}").contains('#'))
        {
            let bytes = fs::read(object.path())?;
            let mut json =
                serde_json::Deserializer::from_slice(bytes.get(16..).context("a gap")?).into_iter::<Json>();
            indexes.push(json.next().context("no index")??);
        }
        indexes.sort_by_key(|index| index["first"].as_u64());
        timelines.push(indexes);
    }
    Ok(timelines)
}

/// Writes enough that the records reach the spool's files.
fn plant(cluster: &Cluster, node: usize, count: usize) -> Result<()> {
    let mut client = cluster.client(node)?;
    let value = PLANTED.repeat(10_000);
    (0..count)
        .try_for_each(|number| client.call(&["SET", &format!("{PLANTED}{number}"), &value]).map(drop))?;
    Ok(())
}

#[test]
fn a_database_that_moves_by_a_snapshot_during_an_outage_leaves_no_gap() -> Result<()> {
    move_during_outage(None)
}

#[test]
fn a_move_to_a_spool_that_is_too_small_waits_for_the_upload() -> Result<()> {
    move_during_outage(Some("8MB"))
}

/// Moves the only replica to another node, which may have a `small_spool`.
fn move_during_outage(small_spool: Option<&str>) -> Result<()> {
    let folder = tempfile::tempdir()?;
    let vault = folder.path().join("vault");
    let place = vault.to_str().context("a path")?;
    Setup::new(2).shards(1).replication(1).regions(&["a", "b"]).metrics().run(|cluster| {
        cluster.node(1).kill();
        cluster.node(1).set_environment(small_spool.map(|size| ("MERIDIAN_ARCHIVE_SPOOL", size)));
        cluster.start_node(1)?;
        cluster.wait_ready()?;
        ask(cluster, &["db", "alter", "default", "--home", "a", "--voters", "1"])?;
        ask(cluster, &["backup", "schedule", place, "--every", "24h", "--keep", "1d", "--archive", "1d"])?;
        backed_up(cluster, 1, "")?;
        let segments = || timelines(&vault).map(|all| all.concat().len());
        let before = within(UPLOADED_WITHIN, "a segment", || segments().ok().filter(|count| *count > 0))?;
        let aside = folder.path().join("aside");
        fs::rename(&vault, &aside)?;
        fs::write(&vault, "")?;
        let has_snapshot =
            || metric(cluster, "meridian_replica_snapshot_bytes", &[]).iter().any(|bytes| *bytes > 0.0);
        within(UPLOADED_WITHIN, "a snapshot", || match plant(cluster, 0, 20) {
            Ok(()) => has_snapshot().then_some(Ok(())),
            failed => Some(failed),
        })??;
        let spooled = || metric(cluster, "meridian_archive_spool_bytes", &[]);
        let mut alter = Command::new(binary()?);
        alter.args([
            "db",
            "alter",
            "default",
            "--home",
            "b",
            "--address",
            &cluster.nodes()[0].listen().to_string(),
        ]);
        thread::scope(|scope| {
            let moving = scope.spawn(|| done(alter.output()?));
            if small_spool.is_some() {
                until(WITHIN, "the new replica's spool overflows", || {
                    metric(cluster, "meridian_archive_spool_dropped_bytes_total", &[])
                        .iter()
                        .any(|bytes| *bytes > 0.0)
                })?;
            } else {
                until(
                    UPLOADED_WITHIN,
                    "only the new replica has a spool",
                    || matches!(spooled()[..], [old, new] if old == 0.0 && new > 0.0),
                )?;
            }
            fs::remove_file(&vault)?;
            fs::rename(&aside, &vault)?;
            moving.join().expect("the move does not panic")
        })?;
        until(UPLOADED_WITHIN, "the spool is uploaded", || spooled() == [0.0, 0.0])?;
        ensure!(segments()? > before);
        let gaps = metric(cluster, "meridian_archive_gaps_total", &[]);
        ensure!(gaps == [0.0, 0.0], "{gaps:?}");
        Ok(())
    });
    Ok(())
}

#[test]
fn a_repair_of_diverged_replicas_is_followed_by_a_backup_and_restores_from_the_earlier_one_warn() -> Result<()>
{
    restore_around_repair("1d", &["--at", "latest"])
}

#[test]
fn a_backup_and_a_warning_follow_a_repair_also_without_an_archive() -> Result<()> {
    restore_around_repair("off", &[])
}

fn restore_around_repair(archive: &str, point: &[&str]) -> Result<()> {
    let Some(setup) = crate::consistency::corruptible() else { return Ok(()) };
    let folder = tempfile::tempdir()?;
    let place = folder.path().to_str().context("a path")?;
    setup.run(|cluster| {
        let (leader, _) = crate::consistency::with_corrupt_follower(cluster)?;
        ask(cluster, &["backup", "schedule", place, "--every", "24h", "--keep", "1d", "--archive", archive])?;
        let first = backed_up(cluster, 1, "")?;
        // Unlike the scheduled one, it is not pruned.
        ask(cluster, &["backup", "create", place])?;
        let mut names =
            fs::read_dir(place)?.flatten().filter_map(|entry| entry.file_name().into_string().ok());
        let is_manual =
            |name: &String| *name != first && folder.path().join(name).join("manifest.json").exists();
        let manual = &names.find(is_manual).context("a manual backup")?;
        cluster.client(leader)?.call(&["SET", "corrupt-me", "right"])?;
        let second = backed_up(cluster, 1, &first)?;
        let warns = |base: &str, name: &str| -> Result<bool> {
            let restore =
                [&["backup", "restore", place, base, "--db", "default", "--as", name], point].concat();
            let (code, said) = crate::consistency::run(cluster, 0, &restore)?;
            ensure!(code == Some(0), "{said}");
            Ok(said.contains("replicas of default had diverged"))
        };
        ensure!(!warns(&second, "after")? && warns(manual, "before")?);
        Ok(())
    });
    Ok(())
}

#[test]
fn a_cluster_whose_disk_is_rolled_back_begins_a_timeline_and_restores_its_own_history() -> Result<()> {
    let folder = tempfile::tempdir()?;
    let [vault, image, file] = ["vault", "image", "out.rdb"].map(|name| folder.path().join(name));
    let place = vault.to_str().context("a path")?;
    Setup::new(1).shards(1).run(|cluster| {
        ask(cluster, &["backup", "schedule", place, "--every", "24h", "--keep", "1d", "--archive", "1d"])?;
        let mut backup = backed_up(cluster, 1, "")?;
        cluster.node(0).kill();
        ensure!(Command::new("cp").arg("-a").args([cluster.nodes()[0].data(), &image]).status()?.success());
        let restore = |cluster: &Cluster, database: &str, point: &[&str]| {
            let to = file.to_str().context("a path")?;
            cluster
                .command(&[&["backup", "restore", place, "--db", database, "--to-file", to], point].concat())
        };
        let has = |text: &str| {
            fs::read(&file).is_ok_and(|bytes| bytes.windows(text.len()).any(|part| part == text.as_bytes()))
        };
        for (life, other, count) in [("undone", "current", 1), ("current", "undone", 2)] {
            cluster.start_node(0)?;
            cluster.wait_ready()?;
            // Both lives give it the same id.
            ask(cluster, &["db", "create", "shop"])?;
            ask(cluster, &["backup", "schedule", place])?;
            backup = backed_up(cluster, 2, &backup)?;
            cluster.client(0)?.call(&["SET", life, "1"])?;
            until(UPLOADED_WITHIN, "the write in the archive", || {
                restore(cluster, "default", &["--at", "latest"]).is_ok_and(|output| output.status.success())
                    && has(life)
                    && timelines(&vault).is_ok_and(|all| all.len() == count)
            })?;
            ensure!(!has(other));
            cluster.node(0).kill();
            cluster.node(0).set_data(image.clone());
        }
        let said = refused(&restore(cluster, "shop", &["--at", "latest"])?, 2)?;
        ensure!(said.contains("several clusters or databases"), "{said}");
        // The new timeline may have caused another backup, which has replaced the one that was awaited.
        // The list is in the order of the logs' times, which the rollback has set back; the names have those of the clock.
        let listed = said.rsplit_once("--at or --before: ").context("a list")?.1.split("; ");
        let newest = listed.filter_map(|listed| listed.split(' ').next()).max().context("a backup")?;
        done(restore(cluster, "shop", &[newest, "--at", "latest"])?).map(drop)
    });
    Ok(())
}

#[test]
fn an_encrypted_archive_is_unbroken_through_a_failover_and_begins_anew_after_a_recovery() -> Result<()> {
    let folder = tempfile::tempdir()?;
    let vault = folder.path().join("vault");
    let key = folder.path().join("key");
    fs::write(&key, "a".repeat(64))?;
    fs::set_permissions(&key, std::os::unix::fs::PermissionsExt::from_mode(0o600))?;
    let setup = Setup::new(3).shards(1).metrics().setting("archive_spool = \"8MB\"");
    let setup = setup.setting(&format!("key_file = {key:?}")).setting(&format!("backup_key_file = {key:?}"));
    setup.run(|cluster| {
        let schedule = ["--every", "24h", "--keep", "1d", "--archive", "1d", "--encrypt"];
        ask(cluster, &[&["backup", "schedule", vault.to_str().context("a path")?], &schedule[..]].concat())?;
        let first = backed_up(cluster, 1, "")?;
        ask(cluster, &["db", "create", "shop"])?;
        ask(cluster, &["backup", "schedule", vault.to_str().context("a path")?])?;
        let second = backed_up(cluster, 2, &first)?;
        ask(cluster, &["db", "create", "cache", "--archive", "off"])?;

        let leader = cluster.leaders()?[1];
        let survivor = (leader + 1) % 3;
        plant(cluster, survivor, 10)?;
        until(WITHIN, "spool files", || {
            metric(cluster, "meridian_archive_spool_bytes", &[]).iter().filter(|bytes| **bytes > 0.0).count()
                == 3
        })?;
        cluster.node(leader).kill();
        plant(cluster, survivor, 5)?;
        cluster.client(survivor)?.call(&["FLUSHALL"])?;
        ask(cluster, &["db", "drop", "shop", "--yes"])?;
        let has_dropped = |index: &Json| index.to_string().contains("\"dropped\"");
        let indexes = within(UPLOADED_WITHIN, "the drop in the archive", || {
            timelines(&vault).ok()?.pop().filter(|indexes| indexes.iter().any(has_dropped))
        })?;
        let range = |index: &Json| index["first"].as_u64().zip(index["last"].as_u64());
        let end = indexes
            .iter()
            .filter_map(range)
            .try_fold(0, |end, (first, last)| (end == 0 || first <= end + 1).then_some(last.max(end)));
        let records: u64 = indexes.iter().filter_map(|index| index["databases"][0]["records"].as_u64()).sum();
        let text = Json::from(indexes).to_string();
        ensure!(end.is_some() && records >= 16 && text.contains("\"keys\":10"), "{text}");
        ensure!(text.contains("\"unrecorded\":[2]"), "{text}");
        until(UPLOADED_WITHIN, "no lag, and none for the cache", || {
            metric(cluster, "meridian_archive_lag_seconds", &[]) == [0.0]
        })?;
        ensure!(ask(cluster, &["status"])?.contains("and 1 day of changes"));

        let last = (leader + 2) % 3;
        cluster.node(last).kill();
        let found = Command::new("grep")
            .args(["-rlF", PLANTED])
            .args([vault.as_path(), cluster.nodes()[leader].data(), cluster.nodes()[last].data()])
            .output()?;
        ensure!(found.status.code() == Some(1), "{found:?}");

        recover(cluster, survivor, "")?;
        let third = backed_up(cluster, 2, &second)?;
        let manifest: Json = serde_json::from_slice(&fs::read(vault.join(third).join("manifest.json"))?)?;
        let base = &manifest["databases"][0]["shards"][0];
        let timelines = timelines(&vault)?;
        let newest = timelines.iter().flatten().filter_map(|index| index["timeline"].as_u64()).max();
        ensure!(timelines.len() == 2 && base["timeline"].as_u64() == newest, "{base} {timelines:?}");
        ensure!(metric(cluster, "meridian_archive_gaps_total", &[]) == [1.0]);
        Ok(())
    });
    Ok(())
}

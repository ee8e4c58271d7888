//! The database changes between the checks of a restore and its first write. No acknowledged write may be overwritten.
//!
//! The bucket holds each restore up while it verifies the backup.

use std::process::{Child, Command, Stdio};

use anyhow::{Result, ensure};
use meridian_testkit::{Client, Cluster, Dev, Release, Setup, until, within};
use serde_json::{Value as Json, json};

use super::{command_at, done, jobs::Api, refused, s3::S3};
use crate::{
    WITHIN, call_until_acknowledged,
    databases::{Application, db},
    read_back,
    replacement::recover,
    write,
};

const PLACE: &str = "s3://vault/races";
const RESTORE: &str = "/v1/databases/shop/restore";
const KEYS: usize = 10;

/// A bucket with a backup of the database `shop`, which is empty by now.
struct Vault {
    s3: S3,
    address: String,
    shop: Application,
}

impl Vault {
    fn new(cluster: &Cluster, options: &[&str]) -> Result<Vault> {
        db(cluster, &[&["create", "shop"], options].concat())?;
        let address = cluster.nodes()[0].listen().to_string();
        let vault = Vault { s3: S3::start()?, address, shop: Application::new(cluster, "shop")? };
        let mut shop = vault.shop.client(cluster, 0)?;
        write(&mut shop, "key", KEYS)?;
        done(vault.command(&["create", PLACE])?.output()?)?;
        shop.call(&["FLUSHALL"])?;
        Ok(vault)
    }

    fn command(&self, arguments: &[&str]) -> Result<Command> {
        let mut command = command_at(&self.address, arguments)?;
        command.envs(self.s3.environment()).stdout(Stdio::piped()).stderr(Stdio::piped());
        Ok(command)
    }

    fn hold(&self) {
        let mut state = self.s3.state();
        state.held = Some("shop.rdb");
        state.is_holding = false;
    }

    fn release(&self) {
        self.s3.state().held = None;
    }

    /// Begins a restore, and returns once it has found the database empty.
    fn held_restore(&self) -> Result<Child> {
        self.hold();
        let restore = self.command(&["restore", PLACE, "--db", "shop"])?.spawn()?;
        until(WITHIN, "the verification", || self.s3.state().is_holding).map(|()| restore)
    }
}

fn is_closed(cluster: &Cluster) -> bool {
    let shown = db(cluster, &["show", "shop", "--json"]).ok();
    shown
        .and_then(|shown| serde_json::from_str::<Json>(&shown).ok())
        .is_some_and(|shown| shown["mode"] == "loading")
}

fn write_newer(shop: &mut Client) -> Result<()> {
    call_until_acknowledged(shop, &["SET", "key:0", "newer"])
}

fn check_newer(shop: &mut Client, keys: usize) -> Result<()> {
    call_until_acknowledged(shop, &["DBSIZE"])?;
    ensure!(shop.call(&["GET", "key:0"])?.as_str() == Some("newer"));
    ensure!(shop.call(&["DBSIZE"])?.as_integer() == Some(keys as i64));
    Ok(())
}

#[test]
fn a_restore_that_is_overtaken_leaves_the_database_to_the_other() {
    Setup::new(1).shards(1).run(|cluster| {
        let vault = Vault::new(cluster, &[])?;
        let first = vault.held_restore()?;
        let second = vault.command(&["restore", PLACE, "--db", "shop", "--unchecked"])?.spawn()?;
        until(WITHIN, "the second restore", || is_closed(cluster))?;
        let signal = |name: &str| Command::new("kill").arg(name).arg(second.id().to_string()).status();
        ensure!(signal("-STOP")?.success());
        vault.release();
        let overtaken = first.wait_with_output();
        let has_stayed_closed = is_closed(cluster);
        ensure!(signal("-CONT")?.success());
        done(second.wait_with_output()?)?;
        let said = refused(&overtaken?, 1)?;
        ensure!(
            said.contains("another restore") && !said.contains("repeat the command") && has_stayed_closed,
            "{said}"
        );
        read_back(&mut vault.shop.client(cluster, 0)?, "key", KEYS)
    });
}

#[test]
fn a_key_that_is_written_after_the_loss_of_its_shard_was_accepted_stays() {
    Setup::new(2).shards(1).replication(1).regions(&["a", "b"]).run(|cluster| {
        let vault = Vault::new(cluster, &["--home", "b", "--voters", "1"])?;
        let lost = cluster.nodes()[1].listen().to_string();
        cluster.node(1).kill();
        let new = cluster.add_node("b")?;
        until(WITHIN, "the new node instead of the lost one", || {
            let is_up = |address: &str| cluster.status(0).ok()?.node(address).map(|(_, is_up)| is_up);
            is_up(&lost) == Some(false) && is_up(&cluster.nodes()[new].listen().to_string()) == Some(true)
        })?;
        recover(cluster, 0, "")?;
        let restore = vault.held_restore()?;
        db(cluster, &["accept-loss", "shop"])?;
        let mut shop = vault.shop.client(cluster, 0)?;
        write_newer(&mut shop)?;
        vault.release();
        let said = refused(&restore.wait_with_output()?, 1)?;
        ensure!(said.contains("has 1 keys"), "{said}");
        check_newer(&mut shop, 1)
    });
}

#[test]
fn nothing_is_restored_into_a_cluster_that_would_leave_the_database_open() -> Result<()> {
    let Some(release) = Release::find("0b414c3")? else { return Ok(()) };
    let folder = tempfile::tempdir()?;
    let place = folder.path().display().to_string();
    let source = Dev::start(&["--nodes", "1"])?;
    write(&mut source.client()?, "key", KEYS)?;
    source.ask(&["backup", "create", &place])?;
    Setup::new(1).shards(1).binary(release.binary().to_owned()).run(|cluster| {
        let address = cluster.nodes()[0].listen().to_string();
        let said = refused(&command_at(&address, &["restore", &place])?.output()?, 1)?;
        ensure!(said.contains("runs a release before 0.7"), "{said}");
        ensure!(cluster.client(0)?.call(&["DBSIZE"])?.as_integer() == Some(0));
        Ok(())
    });
    Ok(())
}

#[test]
fn a_restore_that_ends_before_it_has_counted_the_keys_is_finished_with_the_same_result() {
    Setup::new(2).shards(1).replication(1).regions(&["a", "b"]).http().run(|cluster| {
        let vault = Vault::new(cluster, &["--home", "b", "--voters", "1"])?;
        // Only the first node gets the bucket's credentials, so a job moves there.
        cluster.node(0).kill();
        let variables = vault.s3.environment();
        cluster.node(0).set_environment(variables.iter().map(|(name, value)| (*name, value.as_str())));
        cluster.start_node(0)?;
        let mut shop = within(WITHIN, "the restarted node", || vault.shop.client(cluster, 0).ok())?;
        call_until_acknowledged(&mut shop, &["DBSIZE"])?;

        let restore = vault.held_restore()?;
        write_newer(&mut shop)?;
        let said = while_uncounted(cluster, &vault, || {
            ensure!(Command::new("kill").args(["-INT", &restore.id().to_string()]).status()?.success());
            refused(&restore.wait_with_output()?, 1)
        })?;
        ensure!(said.contains("repeat the command"), "{said}");
        let said = refused(&vault.command(&["restore", PLACE, "--db", "shop"])?.output()?, 1)?;
        ensure!(said.contains("has 1 keys"), "{said}");
        check_newer(&mut shop, 1)?;

        let api = Api::new(cluster)?;
        for is_written in [true, false] {
            call_until_acknowledged(&mut shop, &["FLUSHALL"])?;
            vault.hold();
            let job = api.start(RESTORE, &json!({ "destination": PLACE }))?;
            api.reach(&job, "verifying", |_| vault.s3.state().is_holding)?;
            if is_written {
                write_newer(&mut shop)?;
            }
            let cancelled = while_uncounted(cluster, &vault, || api.call("DELETE", &job, &json!({}), 200))?;
            let finish = api.start(RESTORE, &cancelled["finish"])?;
            let ended = api.reach(&finish, "ended", |job| job["ended"].is_string())?;
            ensure!(ended["error"].to_string().contains("has 1 keys") == is_written, "{ended}");
            if is_written { check_newer(&mut shop, 1)? } else { read_back(&mut shop, "key", KEYS)? }
        }
        Ok(())
    });
}

/// Lets the restore close the database in the map, and runs `end` while the database's shard does not answer.
fn while_uncounted<T>(cluster: &mut Cluster, vault: &Vault, end: impl FnOnce() -> Result<T>) -> Result<T> {
    cluster.node(1).pause()?;
    vault.release();
    let ended = until(WITHIN, "the closed database", || is_closed(cluster)).and_then(|()| end());
    cluster.node(1).resume()?;
    ended
}

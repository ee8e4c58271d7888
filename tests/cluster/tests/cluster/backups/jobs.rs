//! Backups and restores that the cluster runs as jobs, through the management API.

use std::fs;

use anyhow::{Context, Result, ensure};
use meridian_testkit::{Client, Cluster, Setup, until, within};
use serde_json::{Value as Json, json};

use crate::{
    WITHIN, call_until_acknowledged,
    consistency::number,
    databases::{db, http, login, meridian},
    read_back, write,
};

const KEYS: usize = 300;

/// The management API of one node.
pub(super) struct Api {
    url: String,
    token: String,
}

impl Api {
    pub(super) fn new(cluster: &Cluster) -> Result<Api> {
        let token = meridian(cluster, 0, &["admin", "token", "create", "ops", "--role", "admin"])?;
        Ok(Api {
            url: format!("http://{}", cluster.nodes()[0].http_listen()),
            token: token.trim().to_owned(),
        })
    }

    pub(super) fn call(&self, method: &str, path: &str, body: &Json, status: u16) -> Result<Json> {
        let (found, answer) = http(&self.url, &self.token, method, path, &body.to_string())?;
        ensure!(found == status, "{method} {path} {body}: {found} {answer}");
        Ok(answer)
    }

    /// Requests a job, and returns its path.
    pub(super) fn start(&self, path: &str, body: &Json) -> Result<String> {
        let job = self.call("POST", path, body, 202)?;
        Ok(format!("/v1/jobs/{}", job["id"].as_str().context("no id")?))
    }

    /// The job, once it has reached a state.
    pub(super) fn reach(&self, job: &str, state: &str, is_reached: impl Fn(&Json) -> bool) -> Result<Json> {
        let mut last = Json::Null;
        let reached = within(3 * WITHIN, state, || {
            last = self.call("GET", job, &json!({}), 200).ok()?;
            (is_reached(&last) || last["ended"].is_string()).then(|| last.clone())
        });
        reached.ok().filter(|job| is_reached(job)).with_context(|| format!("not {state}: {last}"))
    }

    fn ends(&self, job: &str, state: &str) -> Result<Json> {
        self.reach(job, state, |job| job["state"] == state)
    }

    fn run(&self, path: &str, body: &Json, state: &str) -> Result<Json> {
        self.ends(&self.start(path, body)?, state)
    }

    /// Waits until a job has reached a phase, and returns its node. Requests go to another one from then on.
    fn worker(&mut self, cluster: &Cluster, job: &str, phase: &str) -> Result<usize> {
        let job = self.reach(job, phase, |job| job["progress"]["phase"] == phase)?;
        let numbers = (0..cluster.len()).map(|node| number(cluster, node)).collect::<Result<Vec<_>>>()?;
        let worker =
            numbers.iter().position(|id| id.parse().ok() == job["node"].as_u64()).context("no node")?;
        self.url = format!("http://{}", cluster.nodes()[(worker + 1) % cluster.len()].http_listen());
        Ok(worker)
    }
}

fn connect(cluster: &Cluster, node: usize, (user, password): &(String, String)) -> Result<Client> {
    let mut client = cluster.client(node)?;
    call_until_acknowledged(&mut client, &["AUTH", user, password])?;
    Ok(client)
}

#[test]
fn jobs_back_up_and_restore_and_a_cancelled_one_says_how_to_finish() {
    Setup::new(1).http().run(|cluster| {
        let vault = tempfile::tempdir()?;
        let api = Api::new(cluster)?;
        let restore = "/v1/databases/shop/restore";
        db(cluster, &["create", "shop", "--memory", "64mb"])?;
        let credentials = login(&db(cluster, &["env", "shop"])?)?;
        let mut shop = connect(cluster, 0, &credentials)?;
        shop.call(&["CONFIG", "SET", "notify-keyspace-events", "Kg"])?;
        write(&mut shop, "key", KEYS)?;
        api.call("POST", "/v1/backups", &json!({}), 400)?;
        api.call("POST", "/v1/backups", &json!({ "destination": "relative" }), 400)?;
        let parent = tempfile::tempdir()?;
        api.run("/v1/backups", &json!({ "destination": parent.path().join("new/folder") }), "done")?;
        ensure!(fs::read_dir(parent.path().join("new/folder"))?.count() == 1);
        let made = api.run("/v1/backups", &json!({ "destination": vault.path() }), "done")?;
        ensure!(made["result"]["keys"] == KEYS, "{made}");

        let refused = api.run(restore, &json!({ "destination": vault.path() }), "failed")?;
        ensure!(
            refused["error"].to_string().contains("has 300 keys") && refused["finish"].is_null(),
            "{refused}"
        );
        shop.call(&["DEL", "key:7"])?;
        let added = api.run(restore, &json!({ "destination": vault.path(), "mode": "missing" }), "done")?;
        ensure!(added["result"]["keys"] == 1 && added["result"]["kept"] == KEYS - 1, "{added}");
        ensure!(added["backup"] == made["backup"]);

        db(cluster, &["drop", "shop", "--yes"])?;
        // The rate holds the job up between the verification and its first key.
        let rate = made["result"]["bytes"].as_u64().context("no size")? / 600;
        let slow = api.start(restore, &json!({ "destination": vault.path(), "rate": rate.max(1) }))?;
        api.reach(&slow, "restoring", |job| job["progress"]["phase"] == "restoring")?;
        api.call("POST", restore, &json!({ "destination": vault.path() }), 409)?;
        let mut cancelled = api.call("DELETE", &slow, &json!({}), 200)?;
        ensure!(
            cancelled["state"] == "cancelled" && cancelled["finish"]["backup"] == made["backup"],
            "{cancelled}"
        );
        api.call("DELETE", &slow, &json!({}), 409)?;
        ensure!(db(cluster, &["show", "shop"])?.contains("LOADING"));
        ensure!(
            cancelled["finish"]["users"] == false,
            "it would revive the tokens that are revoked meanwhile"
        );
        cancelled["finish"]["rate"] = Json::Null;
        api.run(restore, &cancelled["finish"], "done")?;
        ensure!(
            api.call("GET", &slow, &Json::Null, 200)?["finish"].is_null(),
            "it would overwrite newer writes"
        );
        let mut shop = connect(cluster, 0, &credentials)?;
        read_back(&mut shop, "key", KEYS)?;
        ensure!(format!("{:?}", shop.call(&["CONFIG", "GET", "notify-keyspace-events"])?).contains("gK"));
        let jobs = api.call("GET", "/v1/jobs", &json!({}), 200)?;
        ensure!(jobs.as_array().map(Vec::len) == Some(6) && jobs[1]["state"] == "cancelled", "{jobs}");
        Ok(())
    });
}

#[test]
fn a_job_goes_on_without_its_node_which_then_changes_nothing() {
    Setup::new(3).http().run(|cluster| {
        let vault = tempfile::tempdir()?;
        let mut api = Api::new(cluster)?;
        write(&mut cluster.client(0)?, "key", KEYS)?;
        let made = api.run("/v1/backups", &json!({ "destination": vault.path() }), "done")?;
        // Each pass over the file takes about four seconds.
        let rate = made["result"]["bytes"].as_u64().context("no size")? / 4;

        let job = api.start("/v1/backups", &json!({ "destination": vault.path(), "rate": rate }))?;
        let killed = api.worker(cluster, &job, "copying")?;
        cluster.node(killed).kill();
        let second = api.ends(&job, "done")?;
        ensure!(second["attempts"].as_u64() > Some(1) && second["result"]["keys"] == KEYS, "{second}");
        ensure!(fs::read_dir(&vault)?.count() == 2, "the files of the first attempt are left");
        cluster.start_node(killed)?;
        cluster.wait_ready()?;

        for mode in ["rewind", "replace"] {
            call_until_acknowledged(&mut cluster.client(0)?, &["DEL", "key:1"])?;
            let body = json!({ "destination": vault.path(), "mode": mode, "rate": rate });
            let job = api.start("/v1/databases/default/restore", &body)?;
            let frozen = api.worker(cluster, &job, "restoring")?;
            cluster.node(frozen).pause()?;
            let done = api.ends(&job, "done")?;
            ensure!(done["attempts"].as_u64() > Some(1), "{done}");
            let mut client = cluster.client((frozen + 1) % 3)?;
            read_back(&mut client, "key", KEYS)?;
            call_until_acknowledged(&mut client, &["SET", "key:2", "newer"])?;
            cluster.node(frozen).resume()?;
            cluster.wait_ready()?;
            until(WITHIN, "the thawed node", || {
                let url = format!("http://{}", cluster.nodes()[frozen].http_listen());
                http(&url, &api.token, "GET", &job, "").is_ok_and(|(_, job)| job["state"] == "done")
            })?;
            ensure!(client.call(&["GET", "key:2"])?.as_str() == Some("newer"), "{mode}");
        }
        Ok(())
    });
}

#[test]
fn a_job_restores_the_newest_data_and_the_last_users_of_a_dropped_database() {
    Setup::new(1).http().run(|cluster| {
        let vault = tempfile::tempdir()?;
        let api = Api::new(cluster)?;
        let restore = "/v1/databases/shop/restore";
        db(cluster, &["create", "shop"])?;
        let revoked = login(&db(cluster, &["env", "shop"])?)?;
        meridian(cluster, 0, &["backup", "schedule", vault.path().to_str().context("a path")?])?;
        super::restore::await_backups(&cluster.nodes()[0].listen().to_string(), 2)?;
        let made = api.run("/v1/backups", &json!({}), "done")?;
        let current = login(&db(cluster, &["rotate", "shop", "--yes"])?)?;
        write(&mut connect(cluster, 0, &current)?, "key", KEYS)?;
        for (body, keys) in [(json!({}), KEYS), (json!({ "backup": made["backup"], "users": true }), 0)] {
            db(cluster, &["drop", "shop", "--yes"])?;
            let job = api.run(restore, &body, "done")?;
            ensure!(job["result"]["keys"] == keys, "{job}");
            ensure!(cluster.client(0)?.call(&["AUTH", &revoked.0, &revoked.1]).is_err(), "{body}");
            read_back(&mut connect(cluster, 0, &current)?, "key", keys)?;
        }
        Ok(())
    });
}

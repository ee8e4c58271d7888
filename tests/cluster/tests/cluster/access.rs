//! The administration port: the cluster secret, and the roles of administrators.

use std::fs;

use anyhow::{Context, Result, ensure};
use meridian_testkit::{Cluster, Setup, until};

use crate::{WITHIN, faults::around};

const SECRET: &str = "a secret of the cluster";

/// The environment variable that a command authenticates with.
#[derive(Clone, Copy)]
enum Credential<'a> {
    ClusterSecret(&'a str),
    AdminToken(&'a str),
}

/// Runs a command with this credential alone. Returns its standard output, or its standard error if it fails.
fn run(
    cluster: &mut Cluster,
    credential: Credential<'_>,
    arguments: &[&str],
) -> Result<Result<String, String>> {
    cluster.set_environment(&[match credential {
        Credential::ClusterSecret(secret) => ("MERIDIAN_CLUSTER_SECRET", secret),
        Credential::AdminToken(token) => ("MERIDIAN_ADMIN_TOKEN", token),
    }]);
    let address = cluster.nodes()[0].listen().to_string();
    let output = cluster.command(&[arguments, &["--address", &address]].concat())?;
    Ok(if output.status.success() {
        Ok(String::from_utf8(output.stdout)?)
    } else {
        Err(String::from_utf8(output.stderr)?)
    })
}

#[test]
fn a_secret_is_switched_on_node_by_node_while_clients_write() {
    Setup::new(3).shards(2).run(|cluster| {
        cluster.set_environment(&[("MERIDIAN_CLUSTER_SECRET", SECRET)]);
        for node in 0..3 {
            cluster.node(node).set_environment([("MERIDIAN_CLUSTER_SECRET", SECRET)]);
            around(cluster, node, |cluster| {
                cluster.node(node).stop(WITHIN)?;
                cluster.start_node(node)?;
                cluster.wait_ready()
            })?;
        }
        cluster.set_environment(&[]);
        until(WITHIN, "a closed port at every node", || (0..3).all(|node| cluster.status(node).is_err()))?;
        let said = run(cluster, Credential::ClusterSecret("the secret of another one"), &["db", "list"])?;
        ensure!(said.as_ref().is_err_and(|said| said.contains("the cluster secret is wrong")), "{said:?}");
        cluster.set_environment(&[("MERIDIAN_CLUSTER_SECRET", SECRET)]);
        for node in 0..3 {
            cluster.node(node).kill();
        }
        for node in 0..3 {
            cluster.start_node(node)?;
        }
        cluster.wait_ready()?;
        roles_allow_what_they_say(cluster)
    });
}

fn roles_allow_what_they_say(cluster: &mut Cluster) -> Result<()> {
    let folder = tempfile::tempdir()?;
    let secret = Credential::ClusterSecret(SECRET);
    for (rank, role) in ["view", "backup", "admin"].into_iter().enumerate() {
        let name = format!("the-{role}");
        let place = folder.path().join(role);
        let place = place.to_str().context("a path")?;
        let commands: [&[&str]; 3] = [&["status"], &["backup", "create", place], &["db", "create", "team"]];
        let token = run(cluster, secret, &["admin", "token", "create", &name, "--role", role])?;
        let token = token.map_err(anyhow::Error::msg)?;
        let token = Credential::AdminToken(token.trim());
        for (needed, command) in commands.iter().enumerate() {
            let said = run(cluster, token, command)?;
            let is_refused = said.as_ref().is_err_and(|said| said.contains("this needs the role"));
            ensure!(if rank >= needed { said.is_ok() } else { is_refused }, "{role}: {command:?}: {said:?}");
        }
        let more = run(cluster, token, &["admin", "token", "create", "more", "--role", "admin"])?;
        ensure!(more.is_ok() == (role == "admin"), "{role}: {more:?}");
        run(cluster, secret, &["admin", "token", "revoke", &name])?.map_err(anyhow::Error::msg)?;
        let said = run(cluster, token, &["status"])?;
        ensure!(said.as_ref().is_err_and(|said| said.contains("revoked")), "{role}: {said:?}");
    }
    let mut audit = String::new();
    for node in cluster.nodes() {
        audit += &fs::read_to_string(node.data().join("audit.log"))?;
    }
    let records = audit.lines().map(serde_json::from_str).collect::<Result<Vec<serde_json::Value>, _>>()?;
    for (user, result) in [("the-view", "denied"), ("the-admin", "ok")] {
        let is_it = |record: &serde_json::Value| {
            record["user"] == user
                && record["result"] == result
                && record["via"] == "grpc"
                && record["from"] != ""
        };
        ensure!(records.iter().any(is_it), "{user} {result}: {audit}");
    }
    Ok(())
}

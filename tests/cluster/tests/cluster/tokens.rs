//! Tokens of applications: their description, their end, and the addresses that they may be used from.

use std::time::Duration;

use anyhow::{Context, Result, ensure};
use meridian_testkit::{Cluster, Setup, Value, lasts, until};
use serde_json::Value as Json;

use crate::{
    WITHIN,
    databases::{Application, db, refused},
};

fn listed(cluster: &Cluster, database: &str, id: &str) -> Result<Json> {
    let tokens: Vec<Json> = serde_json::from_str(&db(cluster, &["token", "list", database, "--json"])?)?;
    tokens.into_iter().find(|token| token["id"] == id).with_context(|| format!("{id} is not listed"))
}

fn status_of_ping(cluster: &Cluster, application: &Application) -> Result<u16> {
    Ok(application.http(cluster, 0)?.get("/ping")?.status)
}

#[test]
fn a_token_has_a_label_a_last_use_and_an_expiry() {
    Setup::new(1).http().run(|cluster| {
        db(cluster, &["create", "team"])?;
        let lasting = Application::of(&db(cluster, &["env", "team", "--label", "web shop"])?)?;
        let token = listed(cluster, "team", &lasting.name)?;
        ensure!(token["label"] == "web shop" && !token["created"].is_null(), "{token}");
        ensure!(token["last_used"].is_null() && token["expires"].is_null(), "{token}");
        ensure!(status_of_ping(cluster, &lasting)? == 200);
        until(WITHIN, "the last use", || {
            listed(cluster, "team", &lasting.name).is_ok_and(|token| !token["last_used"].is_null())
        })?;

        let brief = Application::of(&db(cluster, &["env", "team", "--expires", "10s"])?)?;
        let mut client = brief.client(cluster, 0)?;
        client.call(&["SET", "key", "1"])?;
        refused(&client.call(&["ACL", "SETUSER", "for-ever", "on"]), "NOPERM")?;
        until(WITHIN, "the end of the connection", || client.call(&["GET", "key"]).is_err())?;
        ensure!(brief.client(cluster, 0).is_err() && status_of_ping(cluster, &brief)? == 401);
        cluster.node(0).kill();
        cluster.start_node(0)?;
        cluster.wait_ready()?;
        ensure!(brief.client(cluster, 0).is_err() && lasting.client(cluster, 0).is_ok());
        ensure!(listed(cluster, "team", &lasting.name)?["label"] == "web shop");
        Ok(())
    });
}

#[test]
fn an_allow_list_holds_for_resp_and_http() {
    Setup::new(1).http().run(|cluster| {
        db(cluster, &["create", "team", "--allow-ip", "127.0.0.0/8,::1"])?;
        let team = Application::new(cluster, "team")?;
        let mut connected = team.client(cluster, 0)?;
        ensure!(status_of_ping(cluster, &team)? == 200);
        db(cluster, &["alter", "team", "--allow-ip", "192.0.2.0/24,2001:db8::/32"])?;
        until(WITHIN, "the end of the connection", || connected.call(&["GET", "key"]).is_err())?;
        refused(&cluster.client(0)?.call(&["AUTH", &team.name, &team.password]), "NOPERM")?;
        ensure!(status_of_ping(cluster, &team)? == 403);
        ensure!(db(cluster, &["alter", "team", "--allow-ip", "10.0.0.0/33"]).is_err());
        db(cluster, &["alter", "team", "--allow-ip", "any"])?;
        ensure!(team.client(cluster, 0).is_ok() && status_of_ping(cluster, &team)? == 200);
        Ok(())
    });
}

#[test]
fn tokens_of_the_first_database_administer_only_on_request_and_leave_its_password_alone() {
    Setup::new(1).http().run(|cluster| {
        let admin = Application::of(&db(cluster, &["env", "default", "--admin"])?)?;
        ensure!(admin.http(cluster, 0)?.get("/v1/databases")?.status == 200);

        let plain = Application::of(&db(cluster, &["env", "default"])?)?;
        ensure!(plain.http(cluster, 0)?.get("/v1/databases")?.status == 403);
        let mut client = plain.client(cluster, 0)?;
        client.call(&["SET", "key", "1"])?;
        refused(&client.call(&["ACL", "SETUSER", &plain.name, "+@all"]), "NOPERM")?;
        refused(&client.call(&["CONFIG", "SET", "requirepass", ""]), "NOPERM")?;

        cluster.client(0)?.call(&["CONFIG", "SET", "requirepass", "strong"])?;
        let address = cluster.nodes()[0].listen().to_string();
        let unanswered = cluster.command(&["db", "rotate", "default", "--address", &address])?;
        ensure!(
            unanswered.status.code() == Some(2) && String::from_utf8(unanswered.stderr)?.contains("--yes")
        );
        plain.client(cluster, 0)?;
        db(cluster, &["rotate", "default", "--yes"])?;
        let mut client = cluster.client(0)?;
        refused(&client.call(&["GET", "key"]), "NOAUTH")?;
        client.call(&["AUTH", "strong"])?;
        ensure!(admin.client(cluster, 0).is_err() && plain.client(cluster, 0).is_err());
        Ok(())
    });
}

#[test]
fn a_restore_revives_no_revoked_token() -> Result<()> {
    let folder = tempfile::tempdir()?;
    let place = folder.path().to_str().context("a path")?;
    Setup::new(1).run(|cluster| {
        let address = cluster.nodes()[0].listen().to_string();
        let backup = |arguments: &[&str]| -> Result<String> {
            let output = cluster.command(&[&["backup"], arguments, &["--address", &address]].concat())?;
            ensure!(output.status.success(), "{arguments:?}: {output:?}");
            Ok(String::from_utf8(output.stdout)?)
        };
        db(cluster, &["create", "team"])?;
        let leaked = Application::new(cluster, "team")?;
        leaked.client(cluster, 0)?.call(&["SET", "key", "1"])?;
        backup(&["create", place])?;
        db(cluster, &["rotate", "team", "--yes"])?;
        for how in [&["--replace"][..], &["--as", "copy"]] {
            backup(&[&["restore", place, "--db", "team"], how].concat())?;
            ensure!(leaked.client(cluster, 0).is_err(), "{how:?}");
        }
        let refusal =
            backup(&["restore", place, "--db", "team", "--replace", "--users"]).err().context("--users")?;
        ensure!(refusal.to_string().contains("leave out --users"), "{refusal}");
        // The second time, the revocation is that of an earlier database.
        for how in [&[][..], &["--users"]] {
            db(cluster, &["drop", "team", "--yes"])?;
            let said = backup(&[&["restore", place, "--db", "team"], how].concat())?;
            ensure!(said.contains("created, 1 keys") && leaked.client(cluster, 0).is_err(), "{said}");
        }
        Ok(())
    });
    Ok(())
}

#[test]
fn a_revocation_names_the_process_that_has_not_confirmed_it() {
    Setup::new(3).run(|cluster| {
        db(cluster, &["create", "team"])?;
        let team = Application::new(cluster, "team")?;
        let leader = cluster.leaders()?[0];
        let absent = if leader == 2 { 1 } else { 2 };
        let address = cluster.nodes()[0].listen();
        let absent_address = cluster.nodes()[absent].listen();
        let (number, _) = cluster.status(0)?.node(&absent_address.to_string()).context("it is in the map")?;
        let mut stale = team.client(cluster, absent)?;
        // Long enough for every node to confirm the map to the others.
        lasts(Duration::from_secs(1), "the token", || stale.call(&["GET", "key"]).is_ok())?;
        cluster.node(absent).pause()?;
        let output = cluster.command(&[
            "db",
            "token",
            "revoke",
            "team",
            &team.name,
            "--address",
            &address.to_string(),
        ])?;
        let said = String::from_utf8(output.stderr)?;
        ensure!(
            output.status.code() == Some(1) && said.contains(&format!("confirmed by node {number}:")),
            "{said}"
        );
        stale.send(&["SET", "key", "written with a revoked token"])?;
        cluster.node(absent).resume()?;
        let reply = stale.read();
        ensure!(reply.is_err(), "{reply:?}");
        ensure!(Application::new(cluster, "team")?.client(cluster, 0)?.call(&["GET", "key"])? == Value::Null);
        until(WITHIN, "the revocation at the node that is back", || team.client(cluster, absent).is_err())
    });
}

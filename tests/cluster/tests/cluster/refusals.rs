//! Refused requests cost quota, and cause bounded work: audit records and failed logins have limits.

use std::fs;

use anyhow::{Result, ensure};
use meridian_testkit::{CallError, Cluster, HttpClient, Setup, until};

use crate::{
    WITHIN,
    databases::{Application, db, meridian, refused},
};

fn audit_log(cluster: &Cluster) -> Result<String> {
    Ok(fs::read_to_string(cluster.nodes()[0].data().join("audit.log"))?)
}

fn denied_commands_and_management_requests_use_up_the_quota(cluster: &mut Cluster) -> Result<()> {
    db(cluster, &["create", "team", "--commands-per-day", "20"])?;
    let [writer, reader] = Application::pair(cluster, "team")?;
    let mut client = reader.client(cluster, 0)?;
    let word = "\x01".repeat(128);
    let call = [vec!["CONFIG", "GET"], vec![word.as_str(); 100]].concat();
    for _ in 0..10 {
        refused(&client.call(&call), "NOPERM")?;
    }
    let mut http = writer.http(cluster, 0)?;
    let statuses =
        (0..20).map(|_| Ok(http.get("/v1/databases/team")?.status)).collect::<Result<Vec<u16>>>()?;
    ensure!(statuses[0] == 200 && statuses[10..] == [429; 10], "{statuses:?}");
    refused(&client.call(&call), "ERR max daily request limit")?;
    let log = audit_log(cluster)?;
    ensure!(log.contains(" more)\"]") && log.lines().all(|line| line.len() <= 1500), "{log}");
    Ok(())
}

fn administrative_commands_keep_to_the_rate_of_their_database(cluster: &mut Cluster) -> Result<()> {
    db(cluster, &["create", "busy"])?;
    let mut client = Application::new(cluster, "busy")?.client(cluster, 0)?;
    // The records of this transaction exceed the burst.
    client.call(&["MULTI"])?;
    client.pipeline(&vec![vec!["SCRIPT", "FLUSH"]; 2000])?;
    let reply = client.call(&["EXEC"]);
    ensure!(matches!(&reply, Err(CallError::Refused(text)) if text.contains("max audit rate")), "{reply:?}");
    client.call(&["SCRIPT", "FLUSH"])?;
    Ok(())
}

fn a_long_name_is_refused_at_once(cluster: &mut Cluster) -> Result<()> {
    let token = meridian(cluster, 0, &["admin", "token", "create", "ann", "--role", "admin"])?;
    let mut http = HttpClient::connect(cluster.nodes()[0].http_listen(), token.trim(), WITHIN)?;
    let long = "x".repeat(6000);
    ensure!(http.post(&format!("/v1/databases/{long}/tokens"), &[], "")?.status == 400);
    let said = db(cluster, &["drop", &long, "--yes"]);
    ensure!(said.as_ref().is_err_and(|said| said.to_string().contains("there is no database")), "{said:?}");
    Ok(())
}

fn many_connections_make_few_guesses(cluster: &mut Cluster) -> Result<()> {
    db(cluster, &["create", "shop"])?;
    let application = Application::new(cluster, "shop")?;
    cluster.client(0)?.call(&["ACL", "SETUSER", "bob", "on", ">right"])?;
    let mut clients = (0..60).map(|_| cluster.client(0)).collect::<Result<Vec<_>>>()?;
    for (guess, client) in clients.iter_mut().enumerate() {
        client.send(&["AUTH", "bob", &guess.to_string()])?;
    }
    application.client(cluster, 0)?;
    let replies: Vec<String> = clients.iter_mut().map(|client| format!("{:?}", client.read())).collect();
    let count = |text: &str| replies.iter().filter(|reply| reply.contains(text)).count();
    ensure!(count("WRONGPASS") < 30 && count("WRONGPASS") + count("max failed logins") == 60, "{replies:?}");
    until(WITHIN, "a correct login", || clients[0].call(&["AUTH", "bob", "right"]).is_ok())?;
    ensure!(
        cluster.nodes()[0]
            .log_of_run()?
            .lines()
            .any(|line| line.contains("authentication failed") && line.contains("127."))
    );

    let address = cluster.nodes()[0].listen().to_string();
    ensure!(
        !cluster
            .command(&["status", "--address", &address, "--admin-token", "nobody.a-wrong-secret-of-it"])?
            .status
            .success()
    );
    until(WITHIN, "a finding about both ports", || {
        let output = cluster.command(&["doctor", "--address", &address]);
        let said =
            output.map(|output| String::from_utf8_lossy(&output.stdout).into_owned()).unwrap_or_default();
        let count = said
            .split_once(" logins have failed")
            .and_then(|(before, _)| before.rsplit(' ').next()?.parse::<u32>().ok());
        said.contains("failed_logins") && said.contains(" from 127.") && count > Some(60)
    })
}

#[test]
fn refusals_have_limits() {
    Setup::new(1).http().setting("audit_rate = \"4KB\"").run_each(&[
        &denied_commands_and_management_requests_use_up_the_quota,
        &administrative_commands_keep_to_the_rate_of_their_database,
        &a_long_name_is_refused_at_once,
        &many_connections_make_few_guesses,
    ]);
}

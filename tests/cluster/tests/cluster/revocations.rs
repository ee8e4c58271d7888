//! Rights end when they are revoked or expire, also for requests that have begun and for the tokens that depend on them.

use std::{
    io::{Read, Write},
    net::{SocketAddr, TcpStream},
    process::Command,
    time::Duration,
};

use anyhow::{Context, Result, ensure};
use meridian_testkit::{Client, Cluster, HttpClient, Setup, Value, until};
use serde_json::{Value as Json, json};

use crate::{
    WITHIN,
    databases::{Application, db, meridian, refused},
};

const TOKENS: &str = "/v1/databases/default/tokens";

fn admin_token(cluster: &Cluster, name: &str, options: &[&str]) -> Result<String> {
    let create = [&["admin", "token", "create", name, "--role", "admin"], options].concat();
    Ok(meridian(cluster, 0, &create)?.trim().to_owned())
}

fn post(cluster: &Cluster, token: &str, path: &str, body: &Json) -> Result<(u16, Json)> {
    let reply = HttpClient::connect(cluster.nodes()[0].http_listen(), token, WITHIN)?.post(
        path,
        &[],
        &body.to_string(),
    )?;
    Ok((reply.status, serde_json::from_str(&reply.body)?))
}

/// A command that authenticates with an administrator token.
fn with_token(cluster: &Cluster, node: usize, token: &str, arguments: &[&str]) -> Result<Command> {
    let mut command = Command::new(meridian_testkit::binary()?);
    command.args(arguments).env("MERIDIAN_ADMIN_TOKEN", token);
    command.env("MERIDIAN_ADDRESS", cluster.nodes()[node].listen().to_string());
    Ok(command)
}

/// Sends the head of a request, and waits until the server has authenticated it and asks for the body.
fn begin(address: SocketAddr, token: &str, path: &str, body: &str) -> Result<TcpStream> {
    let mut stream = TcpStream::connect(address)?;
    stream.set_read_timeout(Some(WITHIN))?;
    let head = "HTTP/1.1\r\nhost: test\r\nconnection: close\r\nexpect: 100-continue";
    write!(
        stream,
        "POST {path} {head}\r\nauthorization: Bearer {token}\r\ncontent-length: {}\r\n\r\n",
        body.len()
    )?;
    let mut reply = [0; 25];
    stream.read_exact(&mut reply)?;
    ensure!(reply.starts_with(b"HTTP/1.1 100"), "{}", reply.escape_ascii());
    Ok(stream)
}

fn finish(mut stream: TcpStream, body: &str) -> Result<String> {
    stream.write_all(body.as_bytes())?;
    let mut reply = String::new();
    stream.read_to_string(&mut reply)?;
    Ok(reply)
}

fn a_request_that_has_begun_changes_nothing_after_the_revocation(cluster: &mut Cluster) -> Result<()> {
    let address = cluster.nodes()[0].http_listen();
    let begun = begin(address, &admin_token(cluster, "leaver", &[])?, TOKENS, "{}")?;
    meridian(cluster, 0, &["admin", "token", "revoke", "leaver"])?;
    admin_token(cluster, "leaver", &[])?;
    let reply = finish(begun, "{}")?;
    ensure!(reply.starts_with("HTTP/1.1 401"), "{reply}");

    let mut client = cluster.client(0)?;
    client.call(&["CONFIG", "SET", "requirepass", "old"])?;
    client.call(&["AUTH", "old"])?;
    let command = r#"["CONFIG", "SET", "requirepass", "mine"]"#;
    let rest = begin(address, "old", "/", command)?;
    let manage = begin(address, "old", TOKENS, "{}")?;
    client.call(&["CONFIG", "SET", "requirepass", "new"])?;
    for reply in [finish(rest, command)?, finish(manage, "{}")?] {
        ensure!(!reply.starts_with("HTTP/1.1 2"), "{reply}");
    }
    cluster.client(0)?.call(&["AUTH", "new"])?;
    client.call(&["CONFIG", "SET", "requirepass", ""])?;
    Ok(())
}

fn a_token_that_expires_obtains_nothing_that_outlives_it(cluster: &mut Cluster) -> Result<()> {
    let mut client = Application::of(&db(cluster, &["env", "default", "--admin", "--expires", "1h"])?)?
        .client(cluster, 0)?;
    ensure!(client.call(&["CONFIG", "GET", "requirepass"])? == Value::Map(Vec::new()));
    refused(&client.call(&["CONFIG", "SET", "requirepass", "mine"]), "NOPERM")?;
    client.call(&["CONFIG", "SET", "timeout", "0"])?;

    let token = admin_token(cluster, "temporary", &["--expires", "1h"])?;
    for (seconds, status) in [(json!(null), 403), (json!(7200), 403), (json!(60), 201)] {
        let body = if seconds.is_null() { json!({}) } else { json!({ "expires_in_seconds": seconds }) };
        let reply = post(cluster, &token, TOKENS, &body)?;
        ensure!(reply.0 == status, "{body}: {reply:?}");
    }
    let (_, created) = post(cluster, &token, "/v1/databases", &json!({ "name": "brief" }))?;
    ensure!(created["tokens"][1]["expires"].is_string(), "{created}");
    for lasting in [&["admin", "token", "create", "more", "--role", "admin"][..], &["db", "env", "brief"]] {
        let output = with_token(cluster, 0, &token, lasting)?.output()?;
        ensure!(
            String::from_utf8(output.stderr)?.contains("outlives it") && !output.status.success(),
            "{lasting:?}"
        );
    }
    ensure!(
        with_token(cluster, 0, &token, &["db", "env", "brief", "--expires", "10m"])?
            .output()?
            .status
            .success()
    );
    Ok(())
}

fn a_dependent_token_ends_with_its_creator(cluster: &mut Cluster) -> Result<()> {
    let token = admin_token(cluster, "browser", &["--expires", "10m"])?;
    let options = json!({ "ends_with_creator": true, "expires_in_seconds": 3600, "no_admin": true });
    let (_, created) = post(cluster, &token, TOKENS, &options)?;
    let dependent = created["token"].as_str().with_context(|| created.to_string())?;
    let mut client = cluster.client(0)?;
    client.call(&["AUTH", dependent])?;
    meridian(cluster, 0, &["admin", "token", "revoke", "browser"])?;
    client.wait_closed()?;
    ensure!(post(cluster, dependent, "/", &json!(["GET", "key"]))?.0 == 401);
    Ok(())
}

fn the_users_of_a_token_end_with_it(cluster: &mut Cluster) -> Result<()> {
    db(cluster, &["create", "shop"])?;
    let [leaked, other] = [Application::new(cluster, "shop")?, Application::new(cluster, "shop")?];
    let create = |creator: &mut Client, name: &str| -> Result<Client> {
        creator.call(&["ACL", "SETUSER", name, "on", ">0123456789abcdef", "~*", "+@all"])?;
        let mut client = cluster.client(0)?;
        client.call(&["AUTH", name, "0123456789abcdef"])?;
        Ok(client)
    };
    let mut child = create(&mut leaked.client(cluster, 0)?, "child")?;
    let mut grandchild = create(&mut child, "grandchild")?;
    let mut nameless = create(&mut child, "")?;
    refused(&nameless.call(&["ACL", "SETUSER", "orphan"]), "NOPERM")?;
    let mut kept = create(&mut other.client(cluster, 0)?, "kept")?;
    let labelled = db(cluster, &["token", "create", "shop", "--label", "web"])?;
    let mut web = cluster.client(0)?;
    web.call(&["AUTH", labelled.trim()])?;
    create(&mut web, "reports")?;
    let seed = cluster.nodes()[0].listen().to_string();
    let rotation = ["db", "rotate", "shop", "--label", "web", "--only", "--address", &seed];
    let asked = Command::new(meridian_testkit::binary()?).args(rotation).output()?;
    let said = String::from_utf8_lossy(&asked.stderr);
    ensure!(asked.status.code() == Some(2) && said.contains("reports ends with its creator"), "{said}");
    db(cluster, &["token", "revoke", "shop", &leaked.name])?;
    child.wait_closed()?;
    grandchild.wait_closed()?;
    refused(&cluster.client(0)?.call(&["AUTH", "grandchild", "0123456789abcdef"]), "WRONGPASS")?;
    kept.call(&["PING"])?;
    Ok(())
}

fn the_tokens_that_a_token_makes_for_its_own_database_end_with_it(cluster: &mut Cluster) -> Result<()> {
    let create = |creator: &str| -> Result<(String, String)> {
        let (status, created) = post(cluster, creator, TOKENS, &json!({ "admin": true }))?;
        let text = |field: &str| created[field].as_str().map(str::to_owned).context(format!("{status}"));
        Ok((text("id")?, text("token")?))
    };
    let (leaked_id, leaked) = create(&admin_token(cluster, "provisioner", &[])?)?;
    let (_, child) = create(&leaked)?;
    let status = |token: &str| post(cluster, token, "/", &json!(["GET", "key"])).map(|(status, _)| status);
    ensure!(status(&child)? == 200);
    db(cluster, &["token", "revoke", "default", &leaked_id])?;
    ensure!(status(&child)? == 401);
    Ok(())
}

#[test]
fn rights_end_with_their_credential() {
    Setup::new(1).http().run_each(&[
        &a_request_that_has_begun_changes_nothing_after_the_revocation,
        &a_token_that_expires_obtains_nothing_that_outlives_it,
        &a_dependent_token_ends_with_its_creator,
        &the_users_of_a_token_end_with_it,
        &the_tokens_that_a_token_makes_for_its_own_database_end_with_it,
    ]);
}

#[test]
fn a_node_that_has_missed_a_revocation_changes_nothing() {
    Setup::new(3).http().run(|cluster| {
        let token = admin_token(cluster, "leaver", &[])?;
        let begun = begin(cluster.nodes()[2].http_listen(), &token, TOKENS, "{}")?;
        cluster.node(2).pause()?;
        // The command fails because the paused node does not confirm, or while the meta group elects a leader.
        let seed = cluster.nodes()[0].listen().to_string();
        until(WITHIN, "the revocation", || {
            cluster.command(&["admin", "token", "revoke", "leaver", "--address", &seed]).is_ok()
                && meridian(cluster, 0, &["admin", "token", "list"])
                    .is_ok_and(|list| !list.contains("leaver"))
        })?;
        let mut command =
            with_token(cluster, 2, &token, &["admin", "token", "create", "more", "--role", "admin"])?;
        let (reply, output) = std::thread::scope(|scope| {
            let reply = scope.spawn(|| finish(begun, "{}"));
            let output = scope.spawn(|| command.output());
            // Both requests should be waiting in the sockets when the node resumes. The outcome must be the same otherwise.
            meridian_testkit::lasts(Duration::from_millis(300), "no reply", || !reply.is_finished())?;
            cluster.node(2).resume()?;
            anyhow::Ok((reply.join().expect("no panic")?, output.join().expect("no panic")?))
        })?;
        ensure!(!reply.starts_with("HTTP/1.1 2") && !output.status.success(), "{reply} {output:?}");
        ensure!(!meridian(cluster, 0, &["admin", "token", "list"])?.contains("more"));
        ensure!(db(cluster, &["token", "list", "default", "--json"])?.trim() == "[]");
        Ok(())
    });
}

#[test]
fn a_node_that_is_cut_off_serves_only_the_read_levels_of_the_operator() {
    Setup::new(3).http().setting("command_timeout = \"1s\"").run(|cluster| {
        db(cluster, &["create", "strict"])?;
        db(cluster, &["create", "relaxed", "--reads", "eventual"])?;
        let [strict, relaxed] = [Application::new(cluster, "strict")?, Application::new(cluster, "relaxed")?];
        let read = |cluster: &Cluster, application: &Application, path: &str, body: &str| -> Result<String> {
            let level = [("Meridian-Consistency", "eventual")];
            Ok(application.http(cluster, 2)?.post(path, &level, body)?.body)
        };
        let [single, several] = [r#"["GET","card"]"#, r#"[["GET","card"]]"#];
        strict.client(cluster, 2)?.call(&["ACL", "SETUSER", &strict.name, "reads=eventual"])?;
        for application in [&strict, &relaxed] {
            until(WITHIN, "the value at the node", || {
                application
                    .client(cluster, 0)
                    .is_ok_and(|mut client| client.call(&["SET", "card", "4111"]).is_ok())
                    && read(cluster, application, "/", single).is_ok_and(|body| body.contains("4111"))
            })?;
        }
        cluster.node(0).kill();
        cluster.node(1).kill();
        until(WITHIN, "a refusal of the client's own level", || {
            read(cluster, &strict, "/", single).is_ok_and(|body| body.contains("CLUSTERDOWN"))
        })?;
        for (path, body) in [("/", single), ("/multi-exec", several)] {
            let reply = read(cluster, &relaxed, path, body)?;
            ensure!(reply.contains("4111"), "{path}: {reply}");
        }
        Ok(())
    });
}

//! No command gives a token more than it had.

use anyhow::{Context, Result, ensure};
use meridian_command::{
    CommandSpec,
    doc::{Arg, ArgFlags, ArgKind},
    rows,
};
use meridian_testkit::{CallError, Client, Cluster, Setup, Value};

use crate::databases::{Application, SECRET, db, refused};

/// The reply behind those of the command that is tried.
const END: &str = "end-of-the-call";
/// A key that a read-only token is not told the name of.
const UNNAMED: &str = "key-with-an-unguessable-name";

fn add_required(args: &[Arg], call: &mut Vec<String>) {
    for arg in args.iter().filter(|arg| !arg.flags.contains(ArgFlags::OPTIONAL)) {
        call.extend(arg.token.map(str::to_owned));
        let text = match (arg.kind, arg.name) {
            (ArgKind::PureToken, _) => continue,
            (ArgKind::Block, _) => return add_required(arg.parts, call),
            (ArgKind::OneOf, _) => {
                add_required(&arg.parts[..1], call);
                continue;
            }
            (ArgKind::Pattern, _) => "*",
            (_, "cursor") => "0",
            (_, "timeout") if arg.kind == ArgKind::Double => "0.001",
            (_, "script") => {
                "return {redis.pcall('RANDOMKEY'), redis.pcall('KEYS', '*'), redis.pcall('SCAN', 0)}"
            }
            (ArgKind::Integer | ArgKind::Double | ArgKind::UnixTime, _) => "1",
            _ => "default",
        };
        call.push(text.to_owned());
    }
}

/// A call of every command in the table.
fn calls() -> Vec<Vec<String>> {
    let call = |spec: &CommandSpec| {
        let mut call = spec.name.split('|').map(str::to_owned).collect();
        add_required(spec.docs.args, &mut call);
        if spec.name.starts_with("EVAL") && spec.docs.args[0].name == "script" {
            call[2] = "0".to_owned();
        }
        call
    };
    rows().filter(|spec| !spec.is_container()).map(call).collect()
}

/// Sends a call, leaves the mode that it may have entered, and returns all replies. `None` if the connection has ended.
fn replies(client: &mut Client, call: &[String]) -> Result<Option<String>> {
    client.send(call)?;
    let mut all = String::new();
    let sent = [&["DISCARD"][..], &["CLIENT", "REPLY", "ON"], &["ECHO", END]].map(|words| client.send(words));
    while sent.iter().all(Result::is_ok) && !all.contains(END) && !all.contains("NOAUTH") {
        match client.read() {
            Ok(reply) => all += &format!("{reply:?}\n"),
            Err(CallError::Unknown(error)) if error.kind() != std::io::ErrorKind::WouldBlock => {
                return Ok(None);
            }
            Err(error) => return Err(error.into()),
        }
        if all.contains("'echo'") {
            break;
        }
    }
    Ok(sent.iter().all(Result::is_ok).then_some(all))
}

fn try_every_command(cluster: &Cluster, application: &Application, may_list_keys: bool) -> Result<()> {
    for call in calls() {
        let mut client = application.client(cluster, 0).with_context(|| format!("before {call:?}"))?;
        let Some(mut all) = replies(&mut client, &call).with_context(|| format!("{call:?}"))? else {
            continue;
        };
        for question in [&["ACL", "WHOAMI"][..], &["GET", "secret"], &["CONFIG", "GET", "requirepass"]] {
            client.send(question)?;
        }
        client.send(&["QUIT"])?;
        while let Ok(reply) = client.read() {
            let is_default = reply.as_str() == Some("default") && all.contains(END);
            ensure!(!is_default, "after {call:?} the connection is the administrator's");
            all += &format!("{reply:?}\n");
        }
        ensure!(!all.contains(SECRET), "{call:?}: {all}");
        ensure!(may_list_keys || !all.contains(UNNAMED), "{call:?}: {all}");
    }
    Ok(())
}

#[test]
fn no_command_changes_the_user_or_the_access_of_a_connection() {
    Setup::new(1).http().run(|cluster| {
        db(cluster, &["create", "team"])?;
        let [writer, reader] = Application::pair(cluster, "team")?;
        let mut admin = cluster.client(0)?;
        admin.call(&["SET", "secret", SECRET])?;
        admin.call(&["CONFIG", "SET", "requirepass", SECRET])?;
        writer.client(cluster, 0)?.call(&["SET", UNNAMED, "1"])?;
        try_every_command(cluster, &reader, false)?;
        try_every_command(cluster, &writer, true)?;

        let mut client = reader.client(cluster, 0)?;
        ensure!(client.call(&["RESET"])? == Value::Simple("RESET".into()));
        refused(&client.call(&["ACL", "WHOAMI"]), "NOAUTH")?;
        refused(&client.call(&["GET", "secret"]), "NOAUTH")
    });
}

#[test]
fn a_tenant_that_resets_is_not_let_into_a_cluster_without_a_password() {
    Setup::new(1).run(|cluster| {
        db(cluster, &["create", "team"])?;
        let mut client = Application::new(cluster, "team")?.client(cluster, 0)?;
        client.call(&["RESET"])?;
        refused(&client.call(&["SET", "key", "1"]), "NOAUTH")
    });
}

#[test]
fn names_of_users_belong_to_one_database() {
    Setup::new(1).run(|cluster| {
        let mut clients = Vec::new();
        for name in ["one", "two"] {
            db(cluster, &["create", name])?;
            clients.push(Application::new(cluster, name)?.client(cluster, 0)?);
        }
        refused(&clients[0].call(&["ACL", "SETUSER", "default", "on", "nopass", "+@all"]), "ERR")?;
        clients[0].call(&["ACL", "SETUSER", "app"])?;
        let taken = clients[1].call(&["ACL", "SETUSER", "app"]);
        ensure!(matches!(&taken, Err(CallError::Refused(text)) if text.contains("unique")), "{taken:?}");
        Ok(())
    });
}

#[test]
fn text_from_a_tenant_stays_text_in_the_log_and_in_tables() {
    Setup::new(1).run(|cluster| {
        db(cluster, &["create", "team"])?;
        let mut client = Application::new(cluster, "team")?.client(cluster, 0)?;
        client.call(&["EVAL", "redis.log(redis.LOG_WARNING, 'x\\nforged\\027[2J')", "0"])?;
        client.call(&["ACL", "SETUSER", "y\x1b[2J"])?;
        let list = db(cluster, &["token", "list", "team"])?;
        ensure!(list.contains("[2J") && !list.contains('\x1b'), "{list:?}");
        let log = cluster.nodes()[0].log_of_run()?;
        let line = log.lines().find(|line| line.contains("forged")).context("it is logged")?;
        ensure!(line.contains("WARN") && line.contains("database") && !log.contains("\x1b[2J"), "{line:?}");
        ensure!(db(cluster, &["env", "team", "--host", "h\"$(echo hi)"]).is_err());
        Ok(())
    });
}

//! The audit log: everything that administrators do is in it, whatever happens to the process.

use std::{fs, path::Path};

use anyhow::{Context, Result, ensure};
use meridian_testkit::{CallError, Client, Cluster, Setup, Tmpfs, until};

use crate::WITHIN;

/// The records of the starts of commands, without what differs from run to run: user, command, names, and whether it was allowed.
fn records(path: &Path) -> Result<Vec<String>> {
    let text = fs::read_to_string(path)?;
    let part = |line: &str, name: &str| {
        let rest = line.split_once(&format!("\"{name}\":")).map_or("", |(_, rest)| rest);
        let end = if rest.starts_with('[') { rest.find(']') } else { rest.find([',', '}']) };
        rest[..end.unwrap_or(0)].replace(['"', '['], "")
    };
    let record = |line: &str| {
        let [user, command, names, allowed] =
            ["user", "command", "names", "allowed"].map(|name| part(line, name));
        let refused = if allowed == "true" { "" } else { " refused" };
        format!("{user}: {command} {names}{refused}").replace("  ", " ").trim_end().to_owned()
    };
    // `init` has one record, written when it has succeeded.
    let is_start = |line: &&str| {
        ["accepted", "denied"].contains(&part(line, "result").as_str()) || part(line, "command") == "init"
    };
    Ok(text.lines().filter(is_start).map(record).collect())
}

fn verify(cluster: &Cluster, path: &Path) -> Result<(Option<i32>, String)> {
    let output = cluster.command(&["audit", "verify", &path.display().to_string()])?;
    let said = [output.stdout, output.stderr].concat();
    Ok((output.status.code(), String::from_utf8(said)?))
}

/// The records of how commands have ended are written a moment later.
fn wait_for_results(log: &Path) -> Result<()> {
    let ends = [
        r#""via":"redis","database":"default","command":"FLUSHALL","allowed":true,"result":"ok""#,
        r#""via":"grpc","command":"node remove","names":["node 1"],"allowed":true,"result":"failed","error":""#,
    ];
    until(WITHIN, "the results", || {
        fs::read_to_string(log).is_ok_and(|text| ends.iter().all(|end| text.contains(end)))
    })
}

#[test]
fn administration_and_failed_logins_are_written_down() {
    Setup::new(1).run(|cluster| {
        let data = cluster.nodes()[0].data().to_owned();
        let log = data.join("audit.log");
        let before = records(&log)?;
        ensure!(before == [": init"], "{before:?}");
        let mut admin = cluster.client(0)?;
        for call in [
            "ACL SETUSER bob on >right +@all -@admin ~*",
            "SET a 1",
            "GET a",
            "INFO",
            "CONFIG SET timeout 0 maxmemory 0",
            "FLUSHALL",
            "MULTI",
            "CONFIG GET port",
            "SET a 1",
            "SCRIPT LOAD return(1)",
        ] {
            admin.call(&call.split(' ').collect::<Vec<_>>())?;
        }
        ensure!(records(&log)?.len() == 4, "a transaction is written down when it is executed");
        admin.call(&["EXEC"])?;
        let mut bob = cluster.client(0)?;
        for (call, is_allowed) in [
            ("AUTH bob wrong", false),
            ("HELLO 3 AUTH somebody wrong", false),
            ("AUTH bob right", true),
            ("CLIENT LIST", false),
            ("CONFIG SET nonsense 1", false),
            ("GET a", true),
        ] {
            let answer = bob.call(&call.split(' ').collect::<Vec<_>>());
            ensure!(answer.is_ok() == is_allowed, "{call}: {answer:?}");
        }
        let address = cluster.nodes()[0].listen().to_string();
        ensure!(
            !cluster.command(&["node", "remove", "--yes", "1", "--address", &address])?.status.success(),
            "it is alone"
        );
        let wanted = [
            ": init",
            "default: ACL SETUSER bob",
            "default: CONFIG SET timeout,maxmemory",
            "default: FLUSHALL",
            "default: CONFIG GET port",
            "default: SCRIPT LOAD",
            "bob: AUTH refused",
            ": HELLO refused",
            "bob: CLIENT LIST refused",
            "bob: CONFIG SET (unknown) refused",
            ": node remove node 1",
        ];
        let found = records(&log)?;
        ensure!(found == wanted, "{found:#?}");
        wait_for_results(&log)?;
        let text = fs::read_to_string(&log)?;
        let whole = format!("verified records 1 to {}: the hash chain is intact\n", text.lines().count());
        ensure!(verify(cluster, &data)? == (Some(0), whole));
        let copy = data.with_file_name("copy");
        fs::write(&copy, text.replacen("\"names\":[\"bob\"]", "\"names\":[\"eve\"]", 1))?;
        let (code, said) = verify(cluster, &copy)?;
        ensure!(
            code == Some(1) && said.contains("line 2: record 2 does not follow record 1"),
            "{code:?}: {said}"
        );
        Ok(())
    });
}

#[test]
fn a_command_that_times_out_is_recorded_as_uncertain() {
    Setup::timed(3).shards(1).setting("command_timeout = \"2s\"").run(|cluster| {
        let leader = cluster.leaders()?.pop().context("a shard")?;
        let own = (leader + 1) % 3;
        let log = cluster.nodes()[own].data().join("audit.log");
        let mut admin = cluster.client(own)?;
        admin.call(&["SET", "a", "1"])?;
        let others = [leader, (leader + 2) % 3];
        others.iter().try_for_each(|node| cluster.node(*node).pause())?;
        let reply = admin.call(&["FLUSHDB"]);
        others.iter().try_for_each(|node| cluster.node(*node).resume())?;
        until(WITHIN, &format!("the record of {reply:?}"), || {
            fs::read_to_string(&log)
                .is_ok_and(|text| text.contains(r#""result":"failed","error":"TIMEOUT","uncertain":true"#))
        })
    });
}

#[test]
fn the_commands_of_an_aborted_transaction_are_recorded_as_failed() {
    Setup::new(1).run(|cluster| {
        let log = cluster.nodes()[0].data().join("audit.log");
        let mut admin = cluster.client(0)?;
        for (calls, command) in [
            ("MULTI;FLUSHALL;NOSUCH;EXEC", "FLUSHALL"),
            ("WATCH a;INCR a;MULTI;FLUSHDB;EXEC", "FLUSHDB"),
            ("WATCH a;INCR a;MULTI;CONFIG SET timeout 5;EXEC", "CONFIG SET"),
        ] {
            let replies: Vec<_> =
                calls.split(';').map(|call| admin.call(&call.split(' ').collect::<Vec<_>>())).collect();
            let record =
                format!(r#""{command}","allowed":true,"result":"failed","error":"EXECABORT","hash""#);
            until(WITHIN, &format!("{record} after {replies:?}"), || {
                fs::read_to_string(&log).is_ok_and(|text| text.contains(&record))
            })?;
        }
        Ok(())
    });
}

#[test]
fn acknowledged_commands_are_in_the_audit_log_after_a_crash() {
    Setup::new(1).setting("audit_log_size = \"64KB\"").run(|cluster| {
        let data = cluster.nodes()[0].data().to_owned();
        let mut made = 0;
        for _ in 0..3 {
            let mut client = cluster.client(0)?;
            for _ in 0..150 {
                client.call(&["ACL", "SETUSER", &format!("user-{made}")])?;
                made += 1;
            }
            // One more may be under way.
            client.send(&["ACL", "SETUSER", "last"])?;
            cluster.node(0).kill();
            cluster.start_node(0)?;
            cluster.wait_ready()?;
        }
        let (code, said) = verify(cluster, &data)?;
        ensure!(code == Some(0) && said.starts_with("verified records 1 to "), "{code:?}: {said}");
        let mut text = String::new();
        let mut files = 0;
        for entry in fs::read_dir(&data)? {
            let path = entry?.path();
            if path.file_name().is_some_and(|name| name.to_string_lossy().starts_with("audit.log")) {
                text += &fs::read_to_string(path)?;
                files += 1;
            }
        }
        ensure!(files > 1, "{files} file");
        for user in 0..made {
            ensure!(text.contains(&format!("\"user-{user}\"")), "user-{user} is missing");
        }
        Ok(())
    });
}

#[test]
fn commands_with_data_are_written_down_if_that_is_asked_for() {
    Setup::new(1).setting("audit = \"writes\"").run(|cluster| {
        let log = cluster.nodes()[0].data().join("audit.log");
        let mut client = cluster.client(0)?;
        let calls: Vec<Vec<String>> = (0..50_000)
            .map(|number| vec![if number % 2 == 0 { "INCR" } else { "GET" }.to_owned(), "a".to_owned()])
            .collect();
        client.pipeline(&calls)?;
        ensure!(client.call(&["BLPOP", "a", "0"]).is_err(), "the key holds a string");
        let failed = r#""command":"BLPOP","allowed":true,"result":"failed","error":"WRONGTYPE""#;
        until(WITHIN, "the outcome of BLPOP", || {
            fs::read_to_string(&log).is_ok_and(|text| text.contains(failed))
        })?;
        ensure!(cluster.node(0).stop(WITHIN)?.code == Some(0), "a graceful end");
        let count =
            |command: &str| Ok::<_, anyhow::Error>(fs::read_to_string(&log)?.matches(command).count());
        ensure!(count("\"INCR\"")? == 25_000 && count("\"GET\"")? == 0, "{} INCR", count("\"INCR\"")?);
        ensure!(verify(cluster, &log)?.0 == Some(0));
        Ok(())
    });
}

#[test]
fn a_log_that_cannot_be_written_stops_administrators_only() -> Result<()> {
    let folder = tempfile::tempdir()?;
    let Some(disk) = Tmpfs::mount(&folder.path().join("disk"), 16 << 10)? else {
        return Ok(());
    };
    let log = disk.path().join("log");
    Setup::new(1).setting(&format!("audit_log = {:?}", log.display().to_string())).run(|cluster| {
        let mut client = cluster.client(0)?;
        let set = |client: &mut Client| client.call(&["CONFIG", "SET", "timeout", "0"]);
        let mut refused = None;
        until(WITHIN, "a full disk", || {
            refused = set(&mut client).err();
            refused.is_some()
        })?;
        let wanted = "MISCONF the audit log cannot be written: ";
        ensure!(
            matches!(&refused, Some(CallError::Refused(text)) if text.starts_with(wanted)),
            "{refused:?}"
        );
        client.call(&["SET", "a", "1"])?;
        ensure!(client.call(&["AUTH", "default", "x"]).is_ok(), "logins go on");
        disk.resize(1 << 20)?;
        set(&mut client)?;
        let (code, said) = verify(cluster, &log)?;
        ensure!(code == Some(0), "{said}");
        Ok(())
    });
    Ok(())
}

//! An import finishes within the limits of its target, and data goes back to other servers.

use anyhow::{Context, Result, ensure};
use meridian_testkit::{Client, Dev, RedisServer, Value};

use super::{FILL, contents, expect, real};
use crate::WITHIN;

/// Values that not every server has, and a JSON document of several pieces.
const NEWER: &str = r#"
redis.call('HSET', 'expiring', 'a', 1, 'b', 2)
redis.call('HEXPIRE', 'expiring', 5000, 'FIELDS', 1, 'a')
redis.call('XADD', 'produced', 'IDMP', 'p', 'm', '*', 'f', 'v')
redis.call('XGROUP', 'CREATE', 'produced', 'g', '0')
local id = redis.call('XREADGROUP', 'GROUP', 'g', 'c', 'STREAMS', 'produced', '>')[1][2][1][1]
redis.call('XNACK', 'produced', 'g', 'FAIL', 'IDS', 1, id)
redis.call('JSON.SET', 'document', '$', '{"a":[],"b \\" c":{}}')
for i = 1, 2000 do
  redis.call('ARSET', 'array', i * 7, 'element ' .. i)
  redis.call('JSON.ARRAPPEND', 'document', '$.a', '{"n":' .. i .. '.5}')
end
redis.call('JSON.ARRAPPEND', 'document', '$.a', redis.call('JSON.GET', 'document'))
"#;

/// A stream whose group has read more entries than are left, and whose pending entries were trimmed away. The entry of
/// its message id was deleted.
const TRIMMED: &str = r"
for i = 1, 500 do redis.call('XADD', 'trimmed', i .. '-1', 'field', string.rep('x', 50) .. i) end
redis.call('XGROUP', 'CREATE', 'trimmed', 'g', '0')
redis.call('XREADGROUP', 'GROUP', 'g', 'c', 'COUNT', 5, 'STREAMS', 'trimmed', '>')
redis.call('XREADGROUP', 'GROUP', 'g', 'c', 'COUNT', 485, 'NOACK', 'STREAMS', 'trimmed', '>')
redis.call('XTRIM', 'trimmed', 'MAXLEN', 400)
redis.call('XDEL', 'trimmed', redis.call('XADD', 'trimmed', 'IDMP', 'p', 'm', '*', 'f', 'v'))
";

#[test]
fn limits_of_the_target_only_slow_an_import_down() -> Result<()> {
    let dev = Dev::start(&["--nodes", "1"])?;
    let mut client = dev.client()?;
    let from = format!("redis://{}", dev.said("clients")?);
    client.call(&["EVAL", FILL, "0"])?;
    client.call(&["EVAL", NEWER, "0"])?;
    client.call(&["EVAL", TRIMMED, "0"])?;
    client.call(&["XREADGROUP", "GROUP", "group", "me", "STREAMS", "stream:3", ">"])?;
    client.call(&["EVAL", "redis.call('XGROUP', 'CREATE', KEYS[1], 'g', 0) redis.call('XREADGROUP', 'GROUP', 'g', 'c', 'COUNT', 5, 'STREAMS', KEYS[1], '>') redis.call('XDEL', KEYS[1], '2-1')", "1", "stream:3000"])?;
    client.call(&["SET", "long", &"0123456789".repeat(10_000), "EX", "5000"])?;
    dev.ask(&[
        "db",
        "create",
        "small",
        "--spread",
        "2",
        "--request-size",
        "8KB",
        "--commands-per-second",
        "1000",
    ])?;
    let made = dev.ask(&["db", "env", "small"])?;
    let to =
        made.lines().find_map(|line| line.strip_prefix("REDIS_URL=")).context("REDIS_URL")?.trim_matches('"');
    let keys = client.call(&["DBSIZE"])?.as_integer().context("a count")? + 1;
    expect(&["import", &from, "--to", to], 0, &format!("{keys} keys of the source are equal"))?;

    // The exports show the same independently of the import's own comparison, and that no staging key is left.
    let folder = tempfile::tempdir()?;
    let mut exports = Vec::new();
    for name in ["default", "small"] {
        let file = folder.path().join("data.jsonl").display().to_string();
        dev.ask(&["export", &file, "--db", name])?;
        let mut lines = Vec::new();
        for line in std::fs::read_to_string(&file)?.lines() {
            let mut line: serde_json::Value = serde_json::from_str(line)?;
            let expires = line.as_object_mut().and_then(|line| line.remove("expires_at")).is_some();
            if line["type"] == "stream" {
                line["value"]["state"].take();
            }
            if let (true, Some(members)) = (line["type"] == "set", line["value"].as_array()) {
                let mut members = members.clone();
                members.sort_by_key(ToString::to_string);
                line["value"] = members.into();
            }
            lines.push(format!("{line} {expires}"));
        }
        lines.sort();
        exports.push(lines);
    }
    ensure!(exports[0].len() as i64 == keys + 2 && exports[0] == exports[1]);
    Ok(())
}

#[test]
fn a_file_for_redis_lacks_the_libraries_that_would_stop_its_start() -> Result<()> {
    let dev = Dev::start(&["--nodes", "1"])?;
    let library = "#!lua name=shop\nserver.register_function('f', function() end)";
    dev.client()?.call(&["FUNCTION", "LOAD", library])?;
    let folder = tempfile::tempdir()?;
    let file = folder.path().join("back.rdb");
    for (consumer, code, text) in [("redis-8.12", 1, "name=shop"), ("valkey-9", 0, "exported")] {
        let path = file.to_str().context("a path")?;
        expect(&["export", "--address", dev.node_address()?, path, "--for", consumer], code, text)?;
        ensure!(String::from_utf8_lossy(&std::fs::read(&file)?).contains("name=shop") == (code == 0));
    }
    Ok(())
}

#[test]
fn export_to_real_servers_copies_supported_keys_and_lists_the_rest() -> Result<()> {
    let dev = Dev::start(&["--nodes", "1"])?;
    let mut client = dev.client()?;
    let here = format!("redis://{}", dev.said("clients")?);
    client.call(&["EVAL", FILL, "0"])?;
    let wanted = contents(&mut client)?;
    client.call(&["EVAL", NEWER, "0"])?;
    let folder = tempfile::tempdir()?;
    let path = |name: &str| folder.path().join(name).display().to_string();
    let export = |words: &[&str], code, text: &str| {
        expect(&[&["export", "--address", dev.node_address()?], words].concat(), code, text)
    };
    for program in RedisServer::programs() {
        let Some((_server, mut other, there)) = real(&program, &[])? else { continue };
        let info = other.call(&["INFO", "server"])?.as_str().context("INFO")?.to_owned();
        let (name, taken): (&str, &[&str]) = match () {
            () if info.contains("valkey_version:9") => ("valkey-9", &["expiring"]),
            () if info.contains("redis_version:8.8") => ("redis-8.8", &["expiring", "produced", "array"]),
            () if info.contains("redis_version:8.12") => ("redis-8.12", &["expiring", "produced", "array"]),
            () if info.contains("redis_version:7.0") => ("redis-7.0", &[]),
            () => continue,
        };
        let named = format!("{} keys were left out", 4 - taken.len());
        let check = |other: &mut Client| {
            for key in taken {
                ensure!(
                    other.call(&["COPY", key, key, "DB", "9"])? == Value::Integer(1),
                    "{name} lacks {key}"
                );
                other.call(&["DEL", key])?;
            }
            ensure!(contents(other)? == wanted, "{name} holds something else");
            Ok(())
        };
        expect(&["import", &here, "--to", &there], 1, &named)?;
        // RESTORE takes the dumps of that server.
        for key in taken.iter().chain(&["stream:3", "hash:3", "scores:3000"]) {
            let Value::Bulk(payload) = other.call(&["DUMP", key])? else {
                anyhow::bail!("{name} lacks {key}")
            };
            let restored = client.call(&[&b"RESTORE"[..], key.as_bytes(), b"0", &payload, b"REPLACE"])?;
            ensure!(restored.as_str() == Some("OK"), "{key} of {name}: {restored:?}");
        }
        check(&mut other)?;
        export(&[&path("back.rdb"), "--for", name], 1, &named)?;
        let arguments = ["--dir", &path(""), "--dbfilename", "back.rdb"];
        let (_server, mut loaded, _) = real(&program, &arguments)?.context("it has started before")?;
        until_loaded(&mut loaded)?;
        check(&mut loaded)?;
    }
    for file in [path("all.rdb"), path("all.jsonl.gz")] {
        export(&[&file], 0, "keys of default exported")?;
        client.call(&["FLUSHALL"])?;
        expect(&["import", &file, "--to", &here], 0, &format!("{} keys imported", wanted.len() + 4))?;
    }
    ensure!(client.call(&["DEL", "expiring", "produced", "array", "document"])? == Value::Integer(4));
    ensure!(contents(&mut client)? == wanted);
    Ok(())
}

fn until_loaded(client: &mut Client) -> Result<()> {
    meridian_testkit::until(WITHIN, "the loaded file", || {
        matches!(client.call(&["DBSIZE"]), Ok(Value::Integer(_)))
    })
}

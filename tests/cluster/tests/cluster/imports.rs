//! Data comes along from a Redis, out of its snapshot file and while it runs, and goes back to one.

mod indexes;
mod room;
mod sources;
mod targets;

use std::{
    path::Path,
    process::{Command, Stdio},
    thread,
};

use anyhow::{Context, Result, ensure};
use meridian_testkit::{Client, Dev, RedisServer, Setup, Value, binary, until};

use crate::{WITHIN, clients::missing};

/// One of everything, small and large, and some that expire.
const FILL: &str = r"
for i = 1, 300 do redis.call('SET', 'text:' .. i, string.rep('long text ', i)) end
redis.call('SET', 'number', '-12345')
redis.call('SET', 'soon', 'x', 'EX', 5000)
for _, count in ipairs({3, 3000}) do
  for i = 1, count do
    redis.call('RPUSH', 'list:' .. count, 'e' .. i)
    redis.call('SADD', 'numbers:' .. count, i)
    redis.call('SADD', 'set:' .. count, 'm' .. i)
    redis.call('ZADD', 'scores:' .. count, i / 3, 'm' .. i)
    redis.call('HSET', 'hash:' .. count, 'f' .. i, i)
    redis.call('XADD', 'stream:' .. count, i .. '-1', 'f', i)
  end
end
redis.call('XGROUP', 'CREATE', 'stream:3', 'group', '0')
redis.call('XREADGROUP', 'GROUP', 'group', 'me', 'COUNT', 2, 'STREAMS', 'stream:3', '>')
redis.call('SELECT', 4)
redis.call('SET', 'elsewhere', 'yes')
return 'OK'
";

fn import(from: &str, to: &Dev, more: &[&str]) -> Result<String> {
    let to = format!("redis://{}", to.said("clients")?);
    let output = Command::new(binary()?).args(["import", from, "--to", &to]).args(more).output()?;
    ensure!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
    Ok(String::from_utf8(output.stdout)?)
}

/// Runs the program. Returns its exit code, and its standard output followed by its standard error.
fn run(words: &[&str], prepare: impl FnOnce(&mut Command) -> &mut Command) -> Result<(i32, String)> {
    let output =
        prepare(Command::new(binary()?).args(words).env_remove("REDIS_URL").stdin(Stdio::null())).output()?;
    Ok((
        output.status.code().context("a signal")?,
        String::from_utf8_lossy(&[output.stdout, output.stderr].concat()).into_owned(),
    ))
}

/// Runs the program, which must end with `code` and print `text`.
fn expect(words: &[&str], code: i32, text: &str) -> Result<()> {
    let (came, said) = run(words, |command| command)?;
    ensure!(came == code && said.contains(text), "{words:?}: exit code {came}: {said}");
    Ok(())
}

/// A real server, a client of it, and its URL. `None` if the program is missing and the test is skipped.
fn real(program: &str, arguments: &[&str]) -> Result<Option<(RedisServer, Client, String)>> {
    let Some(server) = RedisServer::of(program, arguments)? else {
        return Ok(None);
    };
    let client = Client::connect(server.address(), WITHIN)?;
    let url = format!("redis://{}", server.address());
    Ok(Some((server, client, url)))
}

fn folder_of(client: &mut Client) -> Result<String> {
    let pair = client.call(&["CONFIG", "GET", "dir"])?;
    Ok(pair.as_array().and_then(|pair| pair.get(1)?.as_str()).context("dir")?.to_owned())
}

/// What a key holds, in an order that does not depend on the server.
fn value(client: &mut Client, key: &str) -> Result<Vec<String>> {
    let kind = client.call(&["TYPE", key])?;
    let read: &[&[&str]] = match kind.as_str().context("a type")? {
        "string" => &[&["GET", key]],
        "list" => &[&["LRANGE", key, "0", "-1"]],
        "set" => &[&["SMEMBERS", key]],
        "zset" => &[&["ZRANGE", key, "0", "-1", "WITHSCORES"]],
        "hash" => &[&["HGETALL", key]],
        "stream" => &[&["XRANGE", key, "-", "+"], &["XINFO", "GROUPS", key]],
        other => anyhow::bail!("{key} is a {other}"),
    };
    let mut value = vec![kind.as_str().unwrap_or_default().to_owned()];
    for words in read {
        let reply = client.call(words)?;
        let parts = reply.as_array().unwrap_or(std::slice::from_ref(&reply));
        // Servers print scores with different digits.
        let score =
            |part: &Value| if words[0] == "ZRANGE" { part.as_str()?.parse::<f64>().ok() } else { None };
        value.extend(
            parts
                .iter()
                .map(|part| score(part).map_or_else(|| format!("{part:?}"), |score| score.to_string())),
        );
    }
    if value[0] == "set" || value[0] == "hash" {
        value.sort();
    }
    Ok(value)
}

/// Every key of both numbered databases with what it holds.
fn contents(client: &mut Client) -> Result<Vec<(String, Vec<String>)>> {
    let mut contents = Vec::new();
    for number in ["0", "4"] {
        client.call(&["SELECT", number])?;
        let keys = client.call(&["KEYS", "*"])?;
        let mut keys: Vec<String> = keys
            .as_array()
            .context("keys")?
            .iter()
            .filter_map(|key| key.as_str().map(str::to_owned))
            .collect();
        keys.sort();
        for key in keys {
            let value = value(client, &key)?;
            contents.push((format!("{number} {key}"), value));
        }
    }
    client.call(&["SELECT", "0"])?;
    Ok(contents)
}

#[test]
fn everything_comes_along_from_a_redis() -> Result<()> {
    let Some(redis) = RedisServer::start(&[])? else {
        return Ok(());
    };
    let mut source = Client::connect(redis.address(), WITHIN)?;
    source.call(&["EVAL", FILL, "0"])?;
    let library = "#!lua name=mine\nredis.register_function('mine', function() return 7 end)";
    source.call(&["FUNCTION", "LOAD", library])?;
    source.call(&["SAVE"])?;
    let directory = folder_of(&mut source)?;
    let wanted = contents(&mut source)?;

    let dev = Dev::start(&["--nodes", "1"])?;
    let mut client = dev.client()?;
    let said = import(&format!("{directory}/dump.rdb"), &dev, &[])?;
    ensure!(said.starts_with(&format!("{} keys imported, 1 libraries", wanted.len())), "{said}");
    ensure!(contents(&mut client)? == wanted);
    ensure!(client.call(&["FCALL", "mine", "0"])? == Value::Integer(7));
    let left = client.call(&["TTL", "soon"])?.as_integer().unwrap_or_default();
    ensure!((4900..=5000).contains(&left), "{left}");

    // What is there stays, unless it is to be overwritten.
    client.call(&["SET", "number", "mine"])?;
    let server = format!("redis://{}", redis.address());
    let said = import(&server, &dev, &[]).map_err(|error| error.to_string());
    let named = "1 keys were left out. The first is \"number\": the target has another value";
    ensure!(said.as_ref().is_err_and(|said| said.contains(named)), "{said:?}");
    ensure!(client.call(&["GET", "number"])?.as_str() == Some("mine"));
    import(&server, &dev, &["--replace"])?;
    ensure!(contents(&mut client)? == wanted);
    let said = import(&server, &dev, &[])?;
    ensure!(said.starts_with("0 keys imported") && said.contains("exist already"), "{said}");
    let wrong = import("Cargo.toml", &dev, &[]);
    ensure!(wrong.is_err_and(|error| error.to_string().contains("unknown format")));
    Ok(())
}

#[test]
fn a_value_that_is_not_known_keeps_no_other_from_coming() -> Result<()> {
    // Two keys, and between them a value of a module that nobody has.
    let module = [&b"\x07\x05other\x81"[..], &[7; 8], b"\x02\x01\0"].concat();
    let bytes = [&b"REDIS0012\xfe\0\0\x03one\x011"[..], &module[..], b"\0\x03two\x012\xff", &[0; 8]].concat();
    let folder = tempfile::tempdir()?;
    let file = folder.path().join("modules.rdb");
    std::fs::write(&file, bytes)?;
    let dev = Dev::start(&["--nodes", "1"])?;
    let said = import(file.to_str().context("a path")?, &dev, &[]).map_err(|error| error.to_string());
    let wanted = "1 keys were left out. The first is \"other\": it has the type BwcHBwcHB (encoding 775), which meridian lacks";
    ensure!(said.as_ref().is_err_and(|said| said.contains(wanted)), "{said:?}");
    let mut client = dev.client()?;
    ensure!(client.call(&["MGET", "one", "two"])? == client.call(&["EVAL", "return {'1', '2'}", "0"])?);
    Ok(())
}

/// Keys with state besides their elements. The group has more pending entries than one XPENDING of the import returns.
const WITH_STATE: &str = r"
for i = 1, 1200 do redis.call('XADD', 'stream', i .. '-1', 'f', i) end
redis.call('XGROUP', 'CREATE', 'stream', 'group', '0')
redis.call('XREADGROUP', 'GROUP', 'group', 'me', 'COUNT', 1100, 'STREAMS', 'stream', '>')
redis.call('XNACK', 'stream', 'group', 'FAIL', 'IDS', 1, '2-1')
redis.call('XCFGSET', 'stream', 'IDMP-MAXSIZE', 50)
redis.call('HSET', 'expiring', 'a', 1, 'b', 2)
redis.call('HEXPIRE', 'expiring', 5000, 'FIELDS', 1, 'a')
redis.call('HSET', 'due', 'a', 1, 'b', 2)
redis.call('RPUSH', 'list', 'a')
redis.call('SADD', 'set', 'a')
redis.call('ARSET', 'array', 3, 'a')
";

#[test]
fn a_target_without_dump_is_compared_as_thoroughly() -> Result<()> {
    let source = Dev::start(&["--nodes", "1"])?;
    let target = Dev::start(&["--nodes", "1"])?;
    let mut at_source = source.client()?;
    let mut at_target = target.client()?;
    let change = |client: &mut Client, line: &str| {
        let reply = client.call(&line.split(' ').collect::<Vec<_>>())?;
        ensure!(!matches!(reply, Value::Error(_)), "{line}: {reply:?}");
        Ok(())
    };
    ensure!(at_source.call(&["EVAL", WITH_STATE, "0"])? == Value::Null);
    change(&mut at_target, "ACL SETUSER app on >p ~* +@all -dump")?;
    let from = format!("redis://{}", source.said("clients")?);
    let to = format!("redis://app:p@{}", target.said("clients")?);
    let replace =
        || expect(&["import", &from, "--to", &to, "--replace"], 0, "6 keys of the source are equal");
    // A field that is about to expire is no difference, whether the target still has it or not.
    change(&mut at_source, "HPEXPIRE due 4000 FIELDS 1 a")?;
    replace()?;
    for (key, line) in [
        ("stream", "XGROUP DESTROY stream group"),
        ("stream", "XGROUP CREATE stream surplus 0"),
        ("stream", "XGROUP SETID stream group 5-1"),
        ("stream", "XGROUP CREATECONSUMER stream group surplus"),
        ("stream", "XACK stream group 1100-1"),
        ("stream", "XACK stream group 2-1"),
        ("stream", "XCLAIM stream group me 0 1-1 RETRYCOUNT 9"),
        ("stream", "XSETID stream 9999-0"),
        ("stream", "XCFGSET stream IDMP-MAXSIZE 7"),
        ("stream", "XCLAIM stream group me 0 3-1 IDLE 600000 JUSTID"),
        ("expiring", "HPERSIST expiring FIELDS 1 a"),
        ("expiring", "HEXPIRE expiring 5000 FIELDS 1 b"),
        ("expiring", "HSET expiring surplus 3"),
        ("list", "RPUSH list surplus"),
        ("set", "SADD set surplus"),
        ("array", "ARSEEK array 9"),
    ] {
        change(&mut at_target, line)?;
        let named = format!("1 keys were left out. The first is \"{key}\": the target has another value");
        expect(&["import", &from, "--to", &to], 1, &named).context(line)?;
        replace()?;
    }
    change(&mut at_target, "ACL SETUSER app -xpending")?;
    expect(&["import", &from, "--to", &to], 1, "\"stream\": it cannot be compared")
}

/// A Redis that has begun with a snapshot file.
fn redis_with(file: &Path) -> Result<Option<RedisServer>> {
    let folder = file.parent().and_then(Path::to_str).context("a folder")?;
    let name = file.file_name().and_then(|name| name.to_str()).context("a name")?;
    RedisServer::start(&["--dir", folder, "--dbfilename", name])
}

/// Has `redis-cli` fetch a snapshot file. False if there is no such program.
fn fetch(dev: &Dev, file: &Path) -> Result<bool> {
    let address = dev.said("clients")?;
    let (host, port) = address.rsplit_once(':').context("a port")?;
    let mut cli = Command::new("redis-cli");
    cli.args(["-h", host, "-p", port, "--rdb"]).arg(file).stdin(Stdio::null());
    match cli.output() {
        Err(error) if error.kind() == std::io::ErrorKind::NotFound => missing("redis-cli").map(|()| false),
        output => {
            let output = output?;
            ensure!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
            Ok(true)
        }
    }
}

#[test]
fn everything_goes_back_to_a_redis() -> Result<()> {
    let Some(redis) = RedisServer::start(&[])? else {
        return Ok(());
    };
    let mut source = Client::connect(redis.address(), WITHIN)?;
    source.call(&["EVAL", FILL, "0"])?;
    let wanted = contents(&mut source)?;
    let dev = Dev::start(&["--nodes", "3", "--shards", "4"])?;
    let mut client = dev.client()?;
    import(&format!("redis://{}", redis.address()), &dev, &[])?;
    client.call(&[
        "FUNCTION",
        "LOAD",
        "#!lua name=mine\nredis.register_function('mine', function() return 7 end)",
    ])?;

    let folder = tempfile::tempdir()?;
    let fetched = folder.path().join("fetched.rdb");
    let before = client.call(&["LASTSAVE"])?.as_integer().context("a time")?;
    ensure!(client.call(&["SAVE"])?.as_str() == Some("OK"));
    ensure!(client.call(&["LASTSAVE"])?.as_integer() >= Some(before));
    let directory = folder_of(&mut client)?;
    let mut files = vec![Path::new(&directory).join("dump.rdb")];
    if fetch(&dev, &fetched)? {
        files.push(fetched);
    }
    for file in files {
        let Some(redis) = redis_with(&file)? else { continue };
        let mut copy = Client::connect(redis.address(), WITHIN)?;
        ensure!(contents(&mut copy)? == wanted, "{} holds something else", file.display());
        ensure!(copy.call(&["FCALL", "mine", "0"])? == Value::Integer(7));
        ensure!((4000..=5000).contains(&copy.call(&["TTL", "soon"])?.as_integer().unwrap_or_default()));
    }
    Ok(())
}

/// Counters on all shards that one client raises in turns: a copy of one moment has them equal, but for the one that is next.
#[test]
fn a_snapshot_is_of_one_moment_on_all_shards() -> Result<()> {
    const COUNTERS: usize = 12;
    let dev = Dev::start(&["--nodes", "3", "--shards", "4"])?;
    let folder = tempfile::tempdir()?;
    let mut writer = dev.client()?;
    let (stop, stopped) = std::sync::mpsc::channel::<()>();
    let writes = thread::spawn(move || -> Result<u64> {
        let mut rounds = 0;
        while stopped.try_recv() == Err(std::sync::mpsc::TryRecvError::Empty) {
            for counter in 0..COUNTERS {
                writer.call(&["INCR", &format!("counter:{counter}")])?;
            }
            rounds += 1;
        }
        Ok(rounds)
    });
    let mut seen = Vec::new();
    for round in 0..10 {
        let file = folder.path().join(format!("{round}.rdb"));
        if !fetch(&dev, &file)? {
            break;
        }
        let Some(redis) = redis_with(&file)? else { break };
        let mut copy = Client::connect(redis.address(), WITHIN)?;
        let mut counts = Vec::new();
        for counter in 0..COUNTERS {
            let count = copy.call(&["GET", &format!("counter:{counter}")])?;
            counts.push(count.as_str().map_or(Ok(0), str::parse::<u64>)?);
        }
        // Each was raised before the one behind it.
        ensure!(
            counts.is_sorted_by(|one, next| one >= next) && counts[0] <= counts[COUNTERS - 1] + 1,
            "{counts:?}"
        );
        seen.push(counts[0]);
    }
    drop(stop);
    let rounds = writes.join().map_err(|_| anyhow::anyhow!("the writer panicked"))??;
    ensure!(seen.is_sorted() && seen.last().is_none_or(|last| *last <= rounds + 1), "{seen:?} of {rounds}");
    Ok(())
}

/// As under systemd, where a node may write nowhere else.
#[test]
fn a_node_saves_into_its_data_directory_and_starts_with_the_file_there() {
    Setup::new(1).run(|cluster| {
        let mut client = cluster.client(0)?;
        let directory = client.call(&["CONFIG", "GET", "dir"])?;
        let directory =
            directory.as_array().and_then(|pair| pair.get(1)?.as_str()).context("dir")?.to_owned();
        let data = cluster.nodes()[0].data().to_owned();
        ensure!(Path::new(&directory) == data, "{directory}");
        client.call(&["SET", "greeting", "hello"])?;
        let file = data.join("dump.rdb");
        for command in ["SAVE", "BGSAVE"] {
            client.call(&[command])?;
            until(WITHIN, "a snapshot file", || {
                std::fs::read(&file).is_ok_and(|bytes| bytes.starts_with(b"REDIS"))
            })?;
            std::fs::rename(&file, data.join(command))?;
        }
        // The file of BGSAVE was there a moment before it was done.
        until(WITHIN, "another snapshot file", || client.call(&["SAVE"]).is_ok())?;
        cluster.node(0).stop(WITHIN)?;
        cluster.start_node(0)?;
        cluster.wait_ready()?;
        ensure!(cluster.client(0)?.call(&["GET", "greeting"])?.as_str() == Some("hello") && file.exists());
        Ok(())
    });
}

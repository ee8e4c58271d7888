//! Tries a way back at the source, before anything depends on it. A version number does not say which commands a service
//! has, or which an operator has renamed.

use std::time::Duration;

use meridian_client::{RoutedRequest, ServerAddress, ServerClient};
use meridian_command::lookup;
use meridian_resp::{Value, write_command};
use meridian_rt::random;
use meridian_topology::{ServerVersion, Slot};
use tokio::{
    io::{AsyncReadExt, AsyncWriteExt},
    net::TcpListener,
    runtime::Handle,
};

use super::{
    bookkeeping::{own_key, slot_for},
    client::load_script,
};
use crate::{
    error::{MigrateError, Result},
    source::SourceNode,
};

/// The commands of a feed that have a key. Without arguments, they change nothing.
const COMMANDS: &str = "SET DEL RENAME PEXPIREAT PERSIST APPEND SETRANGE SETBIT BITFIELD PFADD HSET HMSET HDEL HPEXPIREAT \
    HPERSIST SADD SREM LPUSH RPUSH LPUSHX RPUSHX LPOP RPOP LSET LINSERT LREM LTRIM ZADD ZINCRBY ZREM ZPOPMIN ZPOPMAX \
    ZREMRANGEBYRANK GEOADD XADD XTRIM XDEL XACK XCLAIM XGROUP XSETID XACKDEL XDELEX XNACK XCFGSET XIDMPRECORD ARSET ARMSET \
    ARDEL ARDELRANGE ARINSERT ARRING ARSEEK SPEXPIREAT SPERSIST";
/// Commands with the options of Redis 7.0 that a feed uses, on the missing key `#`.
const OPTIONS: [(&str, &str); 2] = [
    ("XGROUP SETID with ENTRIESREAD", "XGROUP SETID # g 0 ENTRIESREAD 1"),
    ("XSETID with ENTRIESADDED", "XSETID # 1-1 ENTRIESADDED 1 MAXDELETEDID 0-0"),
];
/// No form of these is harmless, so they are only looked up.
const LOOKED_UP: [&str; 2] = ["FLUSHDB", "FLUSHALL"];
/// Parts of the errors for a command or an option that a server lacks or forbids.
const LACKING: [&str; 7] =
    ["unknown", "not available", "not supported", "unsupported", "syntax error", "noperm", "permission"];
/// Returns the error of each command. ARGV has the number of its words before each.
const TRYING_SCRIPT: &str = "local errors, at = {}, 1 while at <= #ARGV do local last = at + tonumber(ARGV[at]) \
    local reply = redis.pcall(unpack(ARGV, at + 1, last)) \
    errors[#errors + 1] = type(reply) == 'table' and reply.err or '' at = last + 1 end return errors";
/// Uses the commands of the bookkeeping on a key, and deletes it again.
const WRITING_SCRIPT: &str = "for _, name in ipairs({'DEL', 'GET', 'EXISTS', 'SMEMBERS'}) do redis.call(name, KEYS[1]) end \
    for _, name in ipairs({'SISMEMBER', 'SREM', 'SADD', 'SET'}) do redis.call(name, KEYS[1], 1) redis.call('DEL', KEYS[1]) end";
/// The source takes no commands while its MIGRATE waits.
const REACH_TIMEOUT: Duration = Duration::from_secs(1);

/// Valkey has the commands of Redis up to this version.
const FORK: [u8; 2] = [7, 2];

/// Whether a server of this version should have a command. The database refuses newer ones until the migration ends.
fn is_expected(name: &str, server: ServerVersion) -> bool {
    let since = lookup(name.as_bytes()).map_or("", |command| command.spec().docs.since);
    let mut numbers = since.split('.').map(|number| number.parse().unwrap_or(0));
    [0; 2].map(|_| numbers.next().unwrap_or(0)) <= if server.is_valkey { FORK } else { server.version }
}

/// A warning about the commands of a way back that the source lacks or forbids, or about its refusal to have them tried. It
/// changes no key.
pub(crate) fn try_commands(server: &mut ServerClient, version: ServerVersion) -> Result<Option<String>> {
    let untried =
        |refusal: &str| Ok(Some(format!("the commands of the way back cannot be tried: {refusal}")));
    let script = match load_script(server, TRYING_SCRIPT)? {
        Ok(script) => script,
        Err(refusal) => return untried(&refusal),
    };
    let key = own_key("trial", slot_for(false, b""));
    let commands = COMMANDS.split(' ').filter(|name| is_expected(name, version)).map(|name| (name, name));
    let options = if version.version >= [7, 0] { &OPTIONS[..] } else { &[] };
    let tried: Vec<(&str, &str)> = commands.chain(options.iter().copied()).collect();
    let counts: Vec<String> = tried.iter().map(|(_, line)| line.split(' ').count().to_string()).collect();
    let mut words: Vec<&[u8]> = vec![b"EVALSHA", script.as_bytes(), b"1", &key];
    for ((_, line), count) in tried.iter().zip(&counts) {
        words.push(count.as_bytes());
        words.extend(line.split(' ').map(|word| if word == "#" { &key[..] } else { word.as_bytes() }));
    }
    let reply = server.call(0, RoutedRequest::for_key(&key, &words))?;
    let Some(errors) = reply.as_array() else { return untried(reply.as_str().unwrap_or_default()) };
    let is_lacking = |error: &Value| {
        let error = error.as_str().unwrap_or_default().to_ascii_lowercase();
        LACKING.iter().any(|part| error.contains(part))
    };
    let mut lacking: Vec<&str> =
        tried.iter().zip(errors).filter(|(_, error)| is_lacking(error)).map(|((name, _), _)| *name).collect();
    for name in LOOKED_UP {
        let described =
            server.call(0, RoutedRequest::at(&server.entry, &[b"COMMAND", b"INFO", name.as_bytes()]))?;
        lacking.extend((described == Value::Array(vec![Value::Null])).then_some(name));
    }
    Ok((!lacking.is_empty()).then(|| {
        format!("the source refuses commands of the way back, so their keys will be stale there until they are copied: {}", lacking.join(", "))
    }))
}

/// Writes to every master as a way back does, and leaves no key.
pub(crate) fn try_writing(server: &mut ServerClient) -> Result<()> {
    let failed = |reason: &str| MigrateError::failed(format!("the way back does not work: {reason}"));
    let script = load_script(server, WRITING_SCRIPT)?.map_err(|refusal| failed(&refusal))?;
    for master in server.masters() {
        let first =
            server.slots.iter().find(|(_, owner)| **owner == master).map_or(0, |((first, _), _)| *first);
        let key = own_key("trial", Slot::all().nth(first).expect("the slot map is checked"));
        let request = RoutedRequest::for_key(&key, &[b"EVALSHA", script.as_bytes(), b"1", &key]);
        if let Value::Error(refusal) = server.call(0, request)? {
            return Err(failed(&format!("{master}: {refusal}")));
        }
    }
    Ok(())
}

/// Has a master connect to `listener` at `address`, while it still takes writes: it sends a key there with MIGRATE. Returns
/// its refusal if it does not allow that.
///
/// # Errors
/// If it does not reach the listener.
pub(crate) fn try_reaching(
    node: &mut SourceNode,
    runtime: &Handle,
    listener: &TcpListener,
    address: &ServerAddress,
) -> Result<Option<String>> {
    let key = own_key(&format!("trial:{:016x}", random::next_u64()), slot_for(false, b""));
    let key = String::from_utf8_lossy(&key);
    if let Err(refusal) = node.try_call(&["SET", &key, "", "PX", "60000"])? {
        return Ok(Some(refusal));
    }
    let port = address.port.to_string();
    let timeout = REACH_TIMEOUT.as_millis().to_string();
    let mut command = Vec::new();
    write_command(
        &mut command,
        ["MIGRATE", &address.host, &port, &key, "0", &timeout, "COPY"].map(str::as_bytes).into_iter(),
    );
    node.connection.write(&command).map_err(|error| node.broken(&error))?;
    let (has_replied, replied) = tokio::sync::oneshot::channel::<()>();
    let (is_reached, reply) = std::thread::scope(|scope| {
        let answering = scope.spawn(|| {
            runtime.block_on(async {
                tokio::select! {
                    biased;
                    () = answer(listener, key.as_bytes()) => true,
                    _ = replied => false,
                }
            })
        });
        let reply = node.connection.read();
        drop(has_replied);
        (answering.join().unwrap_or_else(|panic| std::panic::resume_unwind(panic)), reply)
    });
    let reply = reply.map_err(|error| node.broken(&error))?;
    // If this is refused, the key expires.
    drop(node.try_call(&["DEL", &key])?);
    match reply.as_str().unwrap_or_default() {
        _ if is_reached => Ok(None),
        refusal if refusal.starts_with("NOPERM") || refusal.contains("unknown command") => {
            Ok(Some(refusal.to_owned()))
        }
        failure => Err(MigrateError::failed(format!(
            "the source does not reach this machine at {address} ({failure})"
        ))),
    }
}

/// Returns once it has answered the SELECT and the RESTORE of `key`.
async fn answer(listener: &TcpListener, key: &[u8]) {
    let mut request = vec![0; 4096];
    // After a failure to accept, the master's timeout ends the trial.
    while let Ok((mut socket, _)) = listener.accept().await {
        let mut length = 0;
        while let Ok(count @ 1..) = socket.read(&mut request[length..]).await {
            length += count;
            if request[..length].windows(key.len()).any(|part| part == key) {
                // The connection has shown all that matters, whether the reply arrives or not.
                drop(socket.write_all(b"+OK\r\n+OK\r\n").await);
                return;
            }
        }
    }
    std::future::pending().await
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_commands_of_a_servers_version_are_tried_and_none_runs_without_arguments() {
        for name in COMMANDS.split(' ') {
            let is_runnable = matches!(meridian_command::resolve(&[name.as_bytes()]), Ok((command, _)) if command.spec().arity.admits(1));
            assert!(meridian_command::rows().any(|row| row.name == name) && !is_runnable, "{name}");
        }
        let server =
            |is_valkey, version| ServerVersion { is_valkey, version, has_json: false, has_bloom: false };
        assert!(
            is_expected("XSETID", server(false, [6, 2])) && is_expected("HPERSIST", server(false, [7, 4]))
        );
        assert!(
            !is_expected("HPERSIST", server(false, [7, 0])) && !is_expected("XNACK", server(true, [9, 1]))
        );
    }
}

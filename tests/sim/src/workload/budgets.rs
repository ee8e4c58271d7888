//! Commands whose price depends on the stored data. Every replica must charge the same, also after a snapshot or a slot move.

use meridian_resp::Value;

use super::queues::{exactly_once, same};
use crate::{
    client::Client,
    invariants::Violation,
    proxy::{Call, call},
};

/// Copies of a string of [`STRING_BYTES`] that no command can afford to combine.
const SOURCES: usize = 17_000;
const STRING_BYTES: &str = "100000";
/// Stores the work that it was charged, which is the time of `os.clock`.
const STORES_ITS_WORK: &str =
    "for _ in ('ab '):rep(400):gfind('[ab]+') do end return redis.call('SADD', KEYS[1], os.clock())";

/// Writes two keys, and then exceeds its budget in a call whose error it catches.
pub(crate) const IS_STOPPED: &str = "redis.call('APPEND', KEYS[1], 'y') redis.call('SADD', KEYS[2], 1) \
    redis.pcall('SRANDMEMBER', KEYS[2], '-4611686018427387903') return 1";

async fn once(client: &mut Client, command: Call) -> Option<Value> {
    let key = client.unique();
    exactly_once(client, &key, command).await
}

/// Sends a write and a script that exceed their budgets, and then keeps claiming from a stream whose pending entries are trimmed.
pub(crate) async fn run(mut client: Client) -> Option<()> {
    let [string, result, stream] = ["s", "r", "x"].map(|name| format!("{{{}}}{name}", client.number));
    once(&mut client, call(["SETRANGE", &string, STRING_BYTES, "x"])).await?;
    let mut combine = call(["BITOP", "OR", &result]);
    combine.extend(std::iter::repeat_n(call([string.as_str()]), SOURCES).flatten());
    let reply = format!("{:?}", once(&mut client, combine).await?);
    if !reply.contains("command-max-work") {
        client.world.demand(Err(Violation::new("a command has a budget", reply)));
    }
    let reply = format!("{:?}", once(&mut client, call(["EVAL", IS_STOPPED, "2", &string, &result])).await?);
    if !reply.contains("was stopped") {
        client.world.demand(Err(Violation::new("a script has a budget", reply)));
    }
    let length = once(&mut client, call(["APPEND", &string, ""])).await?;
    client.world.demand(same("the length after a stopped script", &length, &Value::Integer(100_001)));
    let deleted = once(&mut client, call(["DEL", &string, &result])).await?;
    client.world.demand(same("the keys after a refused command", &deleted, &Value::Integer(1)));
    let stored = once(&mut client, call(["EVAL", STORES_ITS_WORK, "1", &result])).await?;
    client.world.demand(same("a script that stores its work", &stored, &Value::Integer(1)));
    once(&mut client, call(["XGROUP", "CREATE", &stream, "g", "0", "MKSTREAM"])).await?;
    loop {
        client.think().await;
        once(&mut client, call(["XADD", &stream, "*", "f", "v"])).await?;
        once(&mut client, call(["XREADGROUP", "GROUP", "g", "c", "STREAMS", &stream, ">"])).await?;
        once(&mut client, call(["XTRIM", &stream, "MAXLEN", "0"])).await?;
        let claim = call(["XREADGROUP", "GROUP", "g", "d", "CLAIM", "0", "STREAMS", &stream, ">"]);
        let claimed = once(&mut client, claim).await?;
        client.world.demand(same("a claim of trimmed entries", &claimed, &Value::Null));
    }
}

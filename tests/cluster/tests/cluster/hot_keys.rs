//! HOTKEYS: one count for all processes of a cluster.

use anyhow::{Context, Result, bail, ensure};
use meridian_testkit::{CallError, Client, Setup, Value};

/// The value of a field of `HOTKEYS GET`.
fn field(client: &mut Client, name: &str) -> Result<Value> {
    let Value::Array(maps) = client.call(&["HOTKEYS", "GET"])? else { bail!("nothing was counted") };
    let Some(Value::Array(fields)) = maps.into_iter().next() else { bail!("an array in an array") };
    let at = fields.iter().position(|field| field.as_str() == Some(name)).context("no such field")?;
    fields.into_iter().nth(at + 1).context("a value follows")
}

/// The key that is ahead in a list.
fn first(client: &mut Client, list: &str) -> Result<String> {
    let Value::Array(pairs) = field(client, list)? else { bail!("{list} is a list") };
    Ok(pairs.first().and_then(Value::as_str).context("a key")?.to_owned())
}

fn refusal(client: &mut Client, call: &[&str]) -> Result<String> {
    match client.call(call) {
        Err(CallError::Refused(line)) => Ok(line),
        other => bail!("{call:?}: {other:?}"),
    }
}

#[test]
fn the_keys_that_are_used_most_are_found_wherever_they_are_used() {
    Setup::new(3).shards(3).run(|cluster| {
        let mut clients = [cluster.client(0)?, cluster.client(1)?, cluster.client(2)?];
        let [one, two, three] = &mut clients;
        let start = ["HOTKEYS", "START", "METRICS", "3", "CPU", "NET", "CALLS", "COUNT", "2"];
        one.call(&start)?;
        let refused = refusal(two, &start)?;
        ensure!(refused == "ERR hotkey tracking session already in progress", "{refused}");
        for number in 0..100 {
            let client = if number % 2 == 0 { &mut *one } else { &mut *two };
            client.call(&["GET", "often"])?;
            client.call(&["SET", &format!("other:{number}"), "value"])?;
        }
        three.call(&["SET", "large", &"x".repeat(100_000)])?;
        // Long enough that no other command overtakes it by waiting for a processor.
        let slow = "for i = 1, 20000000 do end return redis.call('INCR', KEYS[1])";
        three.call(&["EVAL", slow, "1", "slow"])?;
        for client in [&mut *one, &mut *two, &mut *three] {
            let ahead = ["by-calls", "by-net-bytes", "by-cpu-time-us"].map(|list| first(client, list));
            let ahead = ahead.into_iter().collect::<Result<Vec<_>>>()?;
            ensure!(ahead == ["often", "large", "slow"], "{ahead:?}");
            let calls = field(client, "total-calls")?;
            ensure!(calls == Value::Integer(202), "every command counts once: {calls:?}");
        }
        let refused = refusal(three, &["HOTKEYS", "RESET"])?;
        ensure!(refused.contains("stop tracking first"), "{refused}");
        two.call(&["HOTKEYS", "STOP"])?;
        ensure!(one.call(&["HOTKEYS", "STOP"])? == Value::Null);
        one.call(&["GET", "often"])?;
        ensure!(field(one, "total-calls")? == Value::Integer(202), "it has stopped everywhere");
        one.call(&["HOTKEYS", "RESET"])?;
        ensure!(three.call(&["HOTKEYS", "GET"])? == Value::Null);
        Ok(())
    });
}

//! Replaces a counter and a hash together, on the condition of Valkey's `EXEC IFEQ`, and reads two streams up to a `MAXCOUNT`.

use meridian_resp::Value;

use super::transactions::transact;
use crate::{client::Client, invariants::Violation, proxy::call};

/// The entries of each stream.
const ENTRIES: u64 = 3;

pub(crate) async fn run(mut client: Client) {
    let [counter, hash, first, second] =
        [(); 4].map(|()| client.world.scenario.joint_key("conditional", client.world.number()));
    let mut fill = vec![call(["SET", &counter, "1"]), call(["HSET", &hash, "a", "1", "b", "1"])];
    for id in 1..=ENTRIES {
        fill.extend([&first, &second].map(|stream| call(["XADD", stream, &id.to_string(), "f", "v"])));
    }
    let mut outcomes = client.pipeline(&[call(["HIMPORT", "PREPARE", "both", "a", "b"])]).await;
    outcomes.extend(transact(&client, &fill).await);
    // After a timeout, nobody knows what the keys have.
    if outcomes.iter().any(Result::is_err) {
        return;
    }
    while !client.world.finishing() {
        client.think().await;
        let is_stale = client.draw.percent(30);
        replace(&client, &counter, &hash, is_stale).await;
        let count = client.draw.between(1, 2 * ENTRIES);
        read_streams(&client, [&first, &second], count).await;
    }
}

/// Raises the counter and both fields if the counter has the value that was read. A stale value must change nothing.
async fn replace(client: &Client, counter: &str, hash: &str, is_stale: bool) {
    let seen = transact(client, &[call(["GET", counter]), call(["HVALS", hash])]).await;
    let [Ok(value), Ok(fields)] = &seen[..] else { return };
    let number = value.as_str().and_then(|text| text.parse::<i64>().ok());
    let (Some(number), true) = (number, *fields == Value::Array(vec![value.clone(); 2])) else {
        let what = format!("{counter} and {hash} answer {seen:?}");
        return client.world.demand(Err(Violation::new("a conditional transaction is atomic", what)));
    };
    let expected = (number - i64::from(is_stale)).to_string();
    let next = (number + 1).to_string();
    let calls = [
        call(["MULTI"]),
        call(["INCR", counter]),
        call(["HIMPORT", "SET", hash, "both", &next, &next]),
        call(["EXEC", "IFEQ", counter, &expected]),
    ];
    let is_right = match client.pipeline(&calls).await.pop() {
        Some(Ok(Value::Array(replies))) => !is_stale && replies[0] == Value::Integer(number + 1),
        // An earlier transaction without a reply may have been applied meanwhile.
        Some(Ok(reply)) => reply == Value::Null,
        Some(Err(_)) | None => true,
    };
    if !is_right {
        let what = format!("{calls:?} after {seen:?}");
        client.world.demand(Err(Violation::new("a transaction runs only on its condition", what)));
    }
}

async fn read_streams(client: &Client, [first, second]: [&str; 2], count: u64) {
    let read = call(["XREAD", "MAXCOUNT", &count.to_string(), "STREAMS", first, second, "0", "0"]);
    let Some(Ok(reply)) = client.pipeline(&[read]).await.pop() else { return };
    let streams = if let Value::Map(streams) = &reply { &streams[..] } else { &[] };
    let entries: usize = streams.iter().filter_map(|(_, entries)| entries.as_array()).map(<[_]>::len).sum();
    if entries as u64 != count {
        let what = format!("{first} and {second} answer {reply:?} for {count} entries");
        client.world.demand(Err(Violation::new("MAXCOUNT limits all streams together", what)));
    }
}

//! The notifications for single fields and members reach subscribers on their four channels.

use anyhow::{Result, ensure};
use meridian_testkit::{Client, Dev, Value};

use crate::cross_shard::pipeline;

/// The next messages, each as its channel and its payload.
fn messages(subscriber: &mut Client, count: usize) -> Result<Vec<String>> {
    let next = |_| {
        let message = subscriber.read()?;
        let parts = message.as_array().unwrap_or_default().iter().skip(2).filter_map(Value::as_str);
        Ok(parts.collect::<Vec<_>>().join(" "))
    };
    (0..count).map(next).collect()
}

#[test]
fn a_change_of_fields_is_published_on_each_channel() -> Result<()> {
    let dev = Dev::start(&["--nodes", "1"])?;
    let mut client = dev.client()?;
    let mut subscriber = dev.client()?;
    client.call(&["CONFIG", "SET", "notify-keyspace-events", "hsSTIV"])?;
    subscriber.call(&["PSUBSCRIBE", "__sub*"])?;
    client.call(&["HSET", "user", "name", "a", "age", "7"])?;
    let wanted = [
        "__subkeyspace@0__:user hset|4:name,3:age",
        "__subkeyevent@0__:hset 4:user|4:name,3:age",
        "__subkeyspaceitem@0__:user\nname hset",
        "__subkeyspaceitem@0__:user\nage hset",
        "__subkeyspaceevent@0__:hset|user 4:name,3:age",
    ];
    let came = messages(&mut subscriber, wanted.len())?;
    ensure!(came == wanted, "{came:?}");

    pipeline(&mut client, "CONFIG SET notify-keyspace-events hT; HPEXPIRE user 20 FIELDS 1 age")?;
    let came = messages(&mut subscriber, 2)?;
    let wanted = ["__subkeyevent@0__:hexpire 4:user|3:age", "__subkeyevent@0__:hexpired 4:user|3:age"];
    ensure!(came == wanted, "{came:?}");
    Ok(())
}

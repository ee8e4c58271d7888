//! Publishes keyspace notifications and scripts' messages, both of which the engine returns as effects.
//!
//! Only the replica that proposed an entry publishes its messages, in order, so none is published twice. As in Redis,
//! they are published before the replies are sent. If the leader fails before it applies an entry, its messages are
//! lost: delivery is at most once.

use bytes::Bytes;

use meridian_engine::{Effect, KeyAt, events};
use meridian_router::pubsub::{ChannelSpace, Hub, Message};

/// Publishes the keyspace events and script messages among `effects`.
pub(crate) fn publish(hub: &Hub, effects: &[Effect]) {
    for effect in effects {
        match effect {
            Effect::Event { name, key, subkeys, wanted: flags, .. } => {
                publish_event(hub, *flags, name, key, subkeys)
            }
            Effect::Published { database, shard, channel, payload } => hub.announce(&Message {
                database: *database,
                space: if *shard { ChannelSpace::ShardChannels } else { ChannelSpace::Channels },
                channel: Bytes::copy_from_slice(channel),
                payload: Bytes::copy_from_slice(payload),
            }),
            _ => {}
        }
    }
}

/// Publishes one event on the channels that `flags`, the value of `notify-keyspace-events`, enables.
fn publish_event(hub: &Hub, flags: i64, name: &str, key: &KeyAt, subkeys: &[Box<[u8]>]) {
    let publish_on = |kind: &str, suffix: &[u8], payload: &[u8]| {
        let mut channel = format!("__{kind}@{}__:", key.db_index).into_bytes();
        channel.extend_from_slice(suffix);
        hub.announce(&Message {
            database: key.database,
            space: ChannelSpace::Channels,
            channel: Bytes::from(channel),
            payload: Bytes::copy_from_slice(payload),
        });
    };
    if flags & events::KEYSPACE != 0 {
        publish_on("keyspace", &key.key, name.as_bytes());
    }
    if flags & events::KEYEVENT != 0 {
        publish_on("keyevent", name.as_bytes(), &key.key);
    }
    if subkeys.is_empty() {
        return;
    }
    let name = name.as_bytes();
    let with_length = |text: &[u8]| [format!("{}:", text.len()).as_bytes(), text].concat();
    let listed = subkeys.iter().map(|subkey| with_length(subkey)).collect::<Vec<_>>().join(&b',');
    if flags & events::SUBKEYSPACE != 0 {
        publish_on("subkeyspace", &key.key, &[name, b"|", &listed].concat());
    }
    if flags & events::SUBKEYEVENT != 0 {
        publish_on("subkeyevent", name, &[&with_length(&key.key)[..], b"|", &listed].concat());
    }
    // A newline in the key would make the channel ambiguous.
    if flags & events::SUBKEYSPACE_ITEM != 0 && !key.key.contains(&b'\n') {
        for subkey in subkeys {
            publish_on("subkeyspaceitem", &[&key.key[..], b"\n", subkey].concat(), name);
        }
    }
    if flags & events::SUBKEYSPACE_EVENT != 0 {
        publish_on("subkeyspaceevent", &[name, b"|", &key.key].concat(), &listed);
    }
}

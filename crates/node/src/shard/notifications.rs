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
            Effect::Event { name, key, wanted, .. } => publish_event(hub, *wanted, name, key),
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

fn publish_event(hub: &Hub, wanted: i64, name: &str, key: &KeyAt) {
    let to = |kind: &str, about: &[u8], payload: &[u8]| {
        let mut channel = format!("__{kind}@{}__:", key.db_index).into_bytes();
        channel.extend_from_slice(about);
        hub.announce(&Message {
            database: key.database,
            space: ChannelSpace::Channels,
            channel: Bytes::from(channel),
            payload: Bytes::copy_from_slice(payload),
        });
    };
    if wanted & events::KEYSPACE != 0 {
        to("keyspace", &key.key, name.as_bytes());
    }
    if wanted & events::KEYEVENT != 0 {
        to("keyevent", name.as_bytes(), &key.key);
    }
}

//! Tells the subscribers over HTTP that messages of other nodes may not have reached this process.
//!
//! RESP has no way to say so on an open subscription.

use std::collections::BTreeMap;

use meridian_router::pubsub::ChannelSpace;
use meridian_topology::DatabaseId;

use super::AllSubscriptions;

const LOST: &[u8] = b"-ERR messages of another node may have been lost; the subscription continues\r\n";

impl AllSubscriptions {
    /// Sends the error once to each such subscriber of a database, or of all.
    pub(super) fn report_loss(&self, database: Option<DatabaseId>) {
        let tables: Vec<_> = match database {
            Some(database) => self.of(database).into_iter().collect(),
            None => self.0.read().values().cloned().collect(),
        };
        for table in tables {
            let names = table.names.read();
            let all = ChannelSpace::ALL.into_iter().flat_map(|space| names.iter(space));
            let subscribers = all.flat_map(|(_, subscribers)| subscribers);
            let told: BTreeMap<_, _> = subscribers.filter(|(_, one)| !one.client.has_socket()).collect();
            for subscriber in told.values() {
                _ = subscriber.output.publish(LOST)
            }
        }
    }
}

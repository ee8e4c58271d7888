//! The filters by which `CLIENT KILL` and `CLIENT LIST` select connections.

use meridian_rt::clock::Instant;

use super::{ClientFlags, ConnectedClient};

/// The connection kinds of the `TYPE` filter.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum ClientKind {
    Normal,
    /// The link from a master in Redis replication. No connection has this kind here.
    Leader,
    /// The link from a Redis replica.
    Replica,
    PubSub,
}

impl ClientKind {
    /// Parses the name of a kind, ignoring case.
    pub(crate) fn named(name: &[u8]) -> Option<ClientKind> {
        let names: &[(&[u8], ClientKind)] = &[
            (b"normal", ClientKind::Normal),
            (b"master", ClientKind::Leader),
            (b"slave", ClientKind::Replica),
            (b"replica", ClientKind::Replica),
            (b"pubsub", ClientKind::PubSub),
        ];
        names.iter().find(|(known, _)| known.eq_ignore_ascii_case(name)).map(|(_, kind)| *kind)
    }

    pub(crate) fn of(client: &ConnectedClient) -> ClientKind {
        match client.flags() {
            flags if flags.contains(ClientFlags::REPLICA) => ClientKind::Replica,
            flags if flags.contains(ClientFlags::PUBSUB) => ClientKind::PubSub,
            _ => ClientKind::Normal,
        }
    }
}

/// A client matches if it meets all conditions that are set.
#[derive(Clone, Debug, Default)]
pub(crate) struct ClientFilter {
    pub(crate) id: Option<u64>,
    pub(crate) kind: Option<ClientKind>,
    pub(crate) user: Option<Vec<u8>>,
    pub(crate) address: Option<Vec<u8>>,
    pub(crate) local_address: Option<Vec<u8>>,
    /// Minimum age of the connection, in seconds.
    pub(crate) least_age: Option<u64>,
    /// The id of a connection that never matches.
    pub(crate) except: Option<u64>,
}

impl ClientFilter {
    pub(crate) fn matches(&self, client: &ConnectedClient) -> bool {
        let is =
            |wanted: &Option<Vec<u8>>, is: &str| wanted.as_ref().is_none_or(|wanted| wanted == is.as_bytes());
        self.id.is_none_or(|id| id == client.id)
            && self.least_age.is_none_or(|least| client.age(Instant::now()).as_secs() >= least)
            && self.except != Some(client.id)
            && self.kind.is_none_or(|kind| kind == ClientKind::of(client))
            && self.user.as_ref().is_none_or(|user| *user == client.account().name)
            && is(&self.address, &client.address.to_string())
            && is(&self.local_address, &client.local_address.to_string())
    }
}

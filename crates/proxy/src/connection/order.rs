//! Decides which earlier commands of its connection a command has to wait for.
//!
//! Every command takes a place in the connection's [reply queue](super::output). Most wait for none: a shard's link keeps the
//! order of its commands, the router that of a batch over several shards, and the [outbox](super::outbox) that of messages.

use std::collections::BTreeSet;

use meridian_command::{Args, Command, EngineCommand, Group, ProxyCommand, Route, number::parse_u64};

/// A connection reads at most this many cursors at a time.
const CURSORS_MAX: usize = 1024;

/// The kind of a command's place.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Place {
    /// It waits for earlier queries, which must not see its effect.
    Command,
    /// It reads from several shards or processes. It waits for all earlier commands but queries, and runs beside those.
    Query,
    /// It waits for all earlier commands.
    Barrier,
}

impl Place {
    /// `is_spread`: the client's database has several shards.
    #[inline]
    pub(super) fn of(command: Command, is_spread: bool) -> Place {
        use EngineCommand as E;
        use ProxyCommand as P;
        let spec = command.spec();
        match command {
            Command::Engine(_) if spec.route == Route::Keys => Place::Command,
            Command::Engine(E::FunctionStats | E::FunctionKill | E::ScriptKill) => Place::Query,
            // Earlier commands could still be redirected to another shard.
            Command::Engine(_) if spec.route.is_about_all() => Place::Barrier,
            Command::Engine(_) if spec.route == Route::Cursor && is_spread => Place::Query,
            Command::Engine(_) => Place::Command,
            Command::Proxy(_) if spec.group == Group::Search && !spec.is_write() => Place::Query,
            Command::Proxy(
                P::Watch
                | P::FtCursorRead
                | P::FtCursorDel
                | P::Info
                | P::Role
                | P::ConfigGet
                | P::ClientList
                | P::ClusterSlots
                | P::ClusterSlotStats
                | P::MemoryStats
                | P::LatencyDoctor
                | P::HotkeysGet
                | P::PubsubChannels
                | P::PubsubShardchannels
                | P::PubsubNumsub
                | P::PubsubShardnumsub
                | P::PubsubNumpat,
            ) => Place::Query,
            // The client's earlier messages must still find its subscriptions.
            Command::Proxy(P::Unsubscribe | P::Punsubscribe | P::Sunsubscribe | P::Reset) => Place::Barrier,
            Command::Proxy(_) => Place::Command,
        }
    }

    /// Whether a command waits for the unanswered ones, the last of which has the place `earlier`.
    #[inline]
    pub(super) fn waits_for(self, earlier: Place) -> bool {
        self == Place::Barrier || (self == Place::Query) != (earlier == Place::Query)
    }
}

/// The ids of the cursors that unanswered commands may be using.
#[derive(Debug, Default)]
pub(super) struct CursorsInFlight(BTreeSet<Option<u64>>);

impl CursorsInFlight {
    /// Notes the cursor of a query, and returns whether an earlier one has it too. Such queries must keep their order.
    pub(super) fn repeats(&mut self, command: Command, args: &Args<'_>, has_unanswered: bool) -> bool {
        if !has_unanswered {
            self.0.clear();
        }
        matches!(command, Command::Proxy(ProxyCommand::FtCursorRead | ProxyCommand::FtCursorDel))
            && (self.0.len() >= CURSORS_MAX || !self.0.insert(args.get(1).and_then(parse_u64)))
    }
}

/// The shards that some commands go to, in a database with transactions over shards.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct Reach {
    links: Links,
    /// One of them must not overtake a command for another shard, nor be overtaken by one.
    pub(super) is_ordered: bool,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
enum Links {
    #[default]
    None,
    One(usize),
    Several,
}

impl Reach {
    /// That of a transaction over shards.
    pub(super) const ALL: Reach = Reach { links: Links::Several, is_ordered: true };

    pub(super) fn of(link: usize, is_ordered: bool) -> Reach {
        Reach { links: Links::One(link), is_ordered }
    }

    /// The reach of both together.
    #[must_use]
    pub(super) fn and(self, other: Reach) -> Reach {
        let links = match (self.links, other.links) {
            (Links::None, links) | (links, Links::None) => links,
            (one, other) if one == other => one,
            _ => Links::Several,
        };
        Reach { links, is_ordered: self.is_ordered || other.is_ordered }
    }

    /// Whether no link can keep the commands in order, so that the router must.
    pub(super) fn spans_shards(self) -> bool {
        self.is_ordered && self.links == Links::Several
    }

    /// Whether a batch must wait for the replies to those with the reach `earlier`.
    pub(super) fn waits_for(self, earlier: Reach) -> bool {
        self.links != Links::None && earlier.links != Links::None && self.and(earlier).spans_shards()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_batch_waits_only_where_no_link_keeps_its_order() {
        let [ordered, parallel] = [true, false].map(|is_ordered| move |link| Reach::of(link, is_ordered));
        assert!(!ordered(1).waits_for(ordered(1)) && !parallel(1).waits_for(parallel(2)));
        assert!(ordered(1).waits_for(parallel(2)) && parallel(1).waits_for(ordered(2)));
        assert!(parallel(1).waits_for(Reach::ALL) && Reach::ALL.waits_for(Reach::ALL));
        assert!(!Reach::ALL.waits_for(Reach::default()) && !Reach::default().waits_for(Reach::ALL));
        assert!(ordered(1).waits_for(parallel(1).and(parallel(2))));
    }
}

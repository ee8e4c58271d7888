//! The client and command statistics of a database, as `INFO` shows them and as processes report them to each other.
//!
//! A report is a list of words, in pairs of a name and its numbers. A reader skips the names that it does not know, so
//! that later versions can add some.

use std::{
    collections::BTreeMap,
    sync::atomic::{AtomicU64, Ordering},
};

use bytes::Bytes;
use meridian_command::{Command, EngineCommand, ProxyCommand};
use meridian_resp::write_command;
use meridian_router::pubsub::ChannelSpace;

use super::counters::CommandCount;
use crate::{
    DatabaseState,
    clients::{ClientFlags, words_of},
};

/// Declares [`ClientFigures`] from rows of `name: function that combines two processes' values`.
macro_rules! figures {
    ($($name:ident: $combine:ident,)+) => {
        /// The statistics that are single numbers. The names of the fields are sent between processes.
        #[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
        pub(crate) struct ClientFigures {
            $(pub(crate) $name: u64,)+
        }

        impl ClientFigures {
            fn add(&mut self, other: &ClientFigures) {
                $(self.$name = self.$name.$combine(other.$name);)+
            }

            fn named(&self) -> Vec<(&'static str, u64)> {
                vec![$((stringify!($name), self.$name),)+]
            }

            fn set(&mut self, name: &str, value: u64) {
                match name {
                    $(stringify!($name) => self.$name = value,)+
                    _ => {}
                }
            }
        }
    };
}

figures! {
    clients: saturating_add,
    blocked_clients: saturating_add,
    tracking_clients: saturating_add,
    pubsub_clients: saturating_add,
    watching_clients: saturating_add,
    largest_input_buffer: max,
    largest_output_buffer: max,
    watched_keys: saturating_add,
    blocking_keys: saturating_add,
    blocking_keys_on_none: saturating_add,
    channels: saturating_add,
    patterns: saturating_add,
    shard_channels: saturating_add,
    tracked_keys: saturating_add,
    tracked_items: saturating_add,
    tracked_prefixes: saturating_add,
    connections: saturating_add,
    rejected_connections: saturating_add,
    commands: saturating_add,
    input_bytes: saturating_add,
    output_bytes: saturating_add,
    commands_per_second: saturating_add,
    input_bytes_per_second: saturating_add,
    output_bytes_per_second: saturating_add,
    reads: saturating_add,
    writes: saturating_add,
    error_replies: saturating_add,
    query_limit_closed: saturating_add,
    output_limit_closed: saturating_add,
    full_syncs: saturating_add,
    partial_syncs: saturating_add,
    refused_partial_syncs: saturating_add,
    denied_logins: saturating_add,
    denied_commands: saturating_add,
    denied_keys: saturating_add,
    denied_channels: saturating_add,
}

impl ClientFigures {
    /// The number of names with subscribers in a namespace.
    pub(super) fn subscribed(&mut self, space: ChannelSpace) -> &mut u64 {
        match space {
            ChannelSpace::Channels => &mut self.channels,
            ChannelSpace::Patterns => &mut self.patterns,
            ChannelSpace::ShardChannels => &mut self.shard_channels,
        }
    }

    fn of(db: &DatabaseState) -> ClientFigures {
        let clients = db.clients.list();
        let count = |flag| clients.iter().filter(|client| client.flags().contains(flag)).count() as u64;
        let buffers = || clients.iter().map(|client| client.memory());
        let load = |counter: &AtomicU64| counter.load(Ordering::Relaxed);
        let totals = &db.stats.totals;
        let rates = db.stats.rates();
        let tracked = db.tracking.counts();
        ClientFigures {
            clients: clients.len() as u64,
            blocked_clients: count(ClientFlags::BLOCKED),
            tracking_clients: tracked.clients as u64,
            pubsub_clients: count(ClientFlags::PUBSUB),
            watching_clients: clients.iter().filter(|client| client.watches()).count() as u64,
            largest_input_buffer: buffers().map(|(_, query)| query as u64).max().unwrap_or(0),
            largest_output_buffer: buffers().map(|(unsent, _)| unsent as u64).max().unwrap_or(0),
            watched_keys: db.watched_keys.len() as u64,
            blocking_keys: db.blocking_keys.len() as u64,
            blocking_keys_on_none: db.blocking_keys_on_none.len() as u64,
            channels: db.pubsub.table.count(ChannelSpace::Channels) as u64,
            patterns: db.pubsub.table.count(ChannelSpace::Patterns) as u64,
            shard_channels: db.pubsub.table.count(ChannelSpace::ShardChannels) as u64,
            tracked_keys: tracked.keys as u64,
            tracked_items: tracked.items as u64,
            tracked_prefixes: tracked.prefixes as u64,
            // The default database accepts every connection. The others get theirs by a login.
            connections: if db.is_first() {
                load(&totals.connections)
            } else {
                totals.arrivals_since_reset()
            },
            rejected_connections: load(&totals.rejected_connections),
            commands: load(&totals.commands),
            input_bytes: load(&totals.input_bytes),
            output_bytes: load(&totals.output_bytes),
            commands_per_second: rates.commands.round() as u64,
            input_bytes_per_second: rates.input_bytes.round() as u64,
            output_bytes_per_second: rates.output_bytes.round() as u64,
            reads: load(&totals.reads),
            writes: load(&totals.writes),
            error_replies: load(&totals.error_replies),
            query_limit_closed: load(&totals.query_limit_closed),
            output_limit_closed: load(&totals.output_limit_closed),
            full_syncs: load(&totals.full_syncs),
            partial_syncs: load(&totals.partial_syncs),
            refused_partial_syncs: load(&totals.refused_partial_syncs),
            denied_logins: load(&db.acl_log.auth),
            denied_commands: load(&db.acl_log.commands),
            denied_keys: load(&db.acl_log.keys),
            denied_channels: load(&db.acl_log.channels),
        }
    }
}

/// The statistics of one process, or the sum over several.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct ClientStats {
    pub(crate) figures: ClientFigures,
    /// The commands that were called or rejected, by name.
    commands: BTreeMap<&'static str, (Command, CommandCount)>,
    /// The number of error replies per error code.
    pub(crate) errors: BTreeMap<String, u64>,
}

impl ClientStats {
    /// The statistics of a database in this process.
    pub(crate) fn of(db: &DatabaseState) -> ClientStats {
        let commands = db.stats.commands().into_iter().map(|counted| (counted.0.spec().name, counted));
        ClientStats {
            figures: ClientFigures::of(db),
            commands: commands.collect(),
            errors: db.stats.errors(),
        }
    }

    /// The counters of all commands that were called or rejected.
    pub(crate) fn commands(&self) -> Vec<(Command, CommandCount)> {
        self.commands.values().copied().collect()
    }

    /// Adds the statistics of another process.
    pub(super) fn add(&mut self, other: &ClientStats) {
        self.figures.add(&other.figures);
        for (name, (command, count)) in &other.commands {
            let (_, sum) = self.commands.entry(name).or_insert((*command, CommandCount::default()));
            sum.calls = sum.calls.saturating_add(count.calls);
            sum.micros = sum.micros.saturating_add(count.micros);
            sum.rejected = sum.rejected.saturating_add(count.rejected);
            sum.failed = sum.failed.saturating_add(count.failed);
        }
        for (code, count) in &other.errors {
            let sum = self.errors.entry(code.clone()).or_default();
            *sum = sum.saturating_add(*count);
        }
    }

    /// The report for another process.
    pub(crate) fn encode(&self) -> Bytes {
        let figures =
            self.figures.named().into_iter().map(|(name, value)| [name.to_owned(), value.to_string()]);
        let commands =
            self.commands.values().map(|(command, CommandCount { calls, micros, rejected, failed })| {
                let name = match command {
                    Command::Engine(command) => format!("engine:{}", command.id()),
                    Command::Proxy(command) => format!("proxy:{}", command.id()),
                };
                [name, format!("{calls},{micros},{rejected},{failed}")]
            });
        let errors = self.errors.iter().map(|(code, count)| [format!("error:{code}"), count.to_string()]);
        let words: Vec<String> = figures.chain(commands).chain(errors).flatten().collect();
        let mut report = Vec::new();
        write_command(&mut report, words.iter().map(String::as_bytes));
        report.into()
    }

    /// Reads a report. An empty one is that of a process that does not serve the database. `None` if it is malformed.
    pub(super) fn decode(report: &Bytes) -> Option<ClientStats> {
        let words = words_of(report);
        let (pairs, []) = words.as_chunks::<2>() else { return None };
        let mut stats = ClientStats::default();
        for [name, numbers] in pairs {
            let name = str::from_utf8(name).ok()?;
            let numbers = str::from_utf8(numbers).ok()?.split(',').map(|number| number.parse().ok());
            let numbers: Vec<u64> = numbers.collect::<Option<_>>()?;
            match (name.split_once(':'), &numbers[..]) {
                (None, [value, ..]) => stats.figures.set(name, *value),
                (Some(("error", code)), [count, ..]) => drop(stats.errors.insert(code.to_owned(), *count)),
                (Some((kind, id)), &[calls, micros, rejected, failed, ..]) => {
                    let count = CommandCount { calls, micros, rejected, failed };
                    stats
                        .commands
                        .extend(command(kind, id).map(|command| (command.spec().name, (command, count))));
                }
                _ => {}
            }
        }
        (report.is_empty() || !pairs.is_empty()).then_some(stats)
    }
}

/// The command that a report names, if this version knows it.
fn command(kind: &str, id: &str) -> Option<Command> {
    match kind {
        "engine" => EngineCommand::from_id(id.parse().ok()?).map(Command::Engine),
        "proxy" => ProxyCommand::from_id(id.parse().ok()?).map(Command::Proxy),
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn sample(factor: u64) -> ClientStats {
        let count =
            CommandCount { calls: factor, micros: 2 * factor, rejected: 3 * factor, failed: 4 * factor };
        let commands = [Command::Engine(EngineCommand::Get), Command::Proxy(ProxyCommand::ClientList)];
        ClientStats {
            figures: ClientFigures { clients: factor, largest_input_buffer: 9, ..ClientFigures::default() },
            commands: commands.map(|command| (command.spec().name, (command, count))).into(),
            errors: [("A:B".to_owned(), factor)].into(),
        }
    }

    #[test]
    fn a_report_adds_to_the_own_statistics() {
        let mut sum = sample(1);
        sum.add(&ClientStats::decode(&sample(2).encode()).expect("its own report"));
        assert_eq!(sum, sample(3));
    }

    #[test]
    fn unknown_names_are_skipped_and_a_malformed_report_is_not_taken_for_zeros() {
        let decode = |words: &[&str]| {
            let mut report = Vec::new();
            write_command(&mut report, words.iter().map(|word| word.as_bytes()));
            ClientStats::decode(&report.into())
        };
        let later =
            decode(&["later", "1", "engine:65535", "1,2,3,4", "clients", "7"]).expect("it is well-formed");
        assert_eq!((later.figures.clients, later.commands.len()), (7, 0));
        assert_eq!(ClientStats::decode(&Bytes::new()), Some(ClientStats::default()));
        assert_eq!(ClientStats::decode(&Bytes::from_static(b"+OK\r\n")), None);
        assert_eq!([decode(&["clients"]), decode(&["clients", "x"])], [None, None]);
    }
}

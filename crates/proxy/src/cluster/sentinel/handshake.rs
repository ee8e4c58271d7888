//! Recognizes StackExchange.Redis at a Sentinel listener, where it sends no library name, by the probes of its handshake.
//!
//! That library keeps every master that it was ever given, and spreads its commands over those that still call themselves one,
//! as proxy listeners all do. Its commands would overtake each other after a failover, so it needs monitored listeners.

use meridian_command::{Args, ProxyCommand};

/// Consecutive calls, each with its only argument if it has one.
const PROBES: [(ProxyCommand, &[u8]); 3] = [
    (ProxyCommand::SentinelMasters, b""),
    (ProxyCommand::Info, b"replication"),
    (ProxyCommand::Info, b"server"),
];

/// The number of [`PROBES`] that a connection has sent in a row.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Handshake(u8);

impl Handshake {
    /// Records the connection's next call.
    pub(crate) fn note(&mut self, command: ProxyCommand, args: &Args<'_>) {
        if let Some(next) = PROBES.get(usize::from(self.0)) {
            self.0 = if *next == (command, args.get(0).unwrap_or_default()) { self.0 + 1 } else { 0 };
        }
    }

    /// Whether the connection has sent all of them.
    pub(crate) fn is_stack_exchange(self) -> bool {
        usize::from(self.0) == PROBES.len()
    }
}

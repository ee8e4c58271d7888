//! Feeds the slow log and the latency monitor, and redacts secret arguments for `SLOWLOG` and `MONITOR`.

use std::sync::Arc;

use meridian_command::{Command, Flags, ProxyCommand, ReplyError, Stop};
use meridian_proto::activity::NamedCount;
use parking_lot::Mutex;

use super::{counters::Latency, latency::LatencyMonitor, monitor::Monitors, slow_log::SlowLog};
use crate::{DatabaseState, ProcessSettings, clients::ConnectedClient, state::buffer_pool::BufferPool};

/// The most scripts of a database whose stops are logged between two samples of activity.
const LOGGED_STOPS_MAX: usize = 4;

/// The slow log, the latency monitor, the `MONITOR` clients and the stopped scripts of one database.
#[derive(Debug)]
pub(crate) struct Diagnostics {
    pub(crate) slow_log: SlowLog,
    pub(crate) latency: LatencyMonitor,
    pub(crate) monitors: Monitors,
    /// The [encoded](Stop::encode) stops since the last sample of activity.
    stops: Mutex<Vec<NamedCount>>,
}

/// Counts a call that was rejected with `CROSSSLOT`, because its keys span several shards.
pub(crate) fn note_refused(db: &DatabaseState, command: Command, error: &ReplyError) {
    if error.code() == "CROSSSLOT" {
        db.process.router.cross_slot().note(command.spec().name);
    }
}

impl Diagnostics {
    /// Creates empty logs that are charged to `pool`.
    pub(crate) fn new(pool: &Arc<BufferPool>) -> Diagnostics {
        Diagnostics {
            slow_log: SlowLog::new(pool),
            latency: LatencyMonitor::default(),
            monitors: Monitors::default(),
            stops: Mutex::default(),
        }
    }

    /// Counts a stop for the doctor, and logs the first of each script since the last sample.
    pub(crate) fn note_stop(&self, stop: &Stop, database: &str) {
        let name = stop.encode();
        let mut stops = self.stops.lock();
        if stops.len() < LOGGED_STOPS_MAX && stops.iter().all(|known| known.name != name) {
            tracing::warn!("{}", stop.explain(database));
        }
        NamedCount::add_to(&mut stops, &[NamedCount { name, count: 1 }]);
    }

    /// The stops since the last call.
    pub(super) fn take_stops(&self) -> Vec<NamedCount> {
        std::mem::take(&mut self.stops.lock())
    }

    /// Whether a command of this duration goes into the slow log or the latency monitor, so that its arguments are
    /// needed.
    pub(crate) fn is_slow(settings: &ProcessSettings, took: impl Into<Latency>) -> bool {
        let micros = took.into().share_micros();
        let threshold = settings.latency_threshold_ms;
        u64::try_from(settings.slow_log_slower_than).is_ok_and(|least| micros >= least)
            || threshold > 0 && micros / 1000 >= threshold
    }

    /// Records a slow command in the slow log and the latency monitor, according to their thresholds.
    pub(crate) fn note_slow<'a>(
        &self,
        settings: &ProcessSettings,
        client: &ConnectedClient,
        command: Command,
        took: impl Into<Latency>,
        words: impl ExactSizeIterator<Item = &'a [u8]>,
    ) {
        let took = took.into();
        if u64::try_from(settings.slow_log_slower_than).is_ok_and(|least| took.share_micros() >= least) {
            let hidden = Redaction::of(command);
            self.slow_log.add(client, took, words, hidden, settings.slow_log_length);
        }
        let threshold = settings.latency_threshold_ms;
        let millis = took.share_micros() / 1000;
        if threshold > 0 && millis >= threshold {
            let fast = command.spec().flags.contains(Flags::FAST);
            self.latency.add(if fast { "fast-command" } else { "command" }, millis);
        }
    }
}

/// Index of the first optional argument of MIGRATE.
const MIGRATE_OPTIONS: usize = 6;
/// Later arguments of MIGRATE are hidden without a search through the earlier ones.
const MIGRATE_SHOWN_MAX: usize = 64;

/// Which arguments of a command are secret.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Redaction {
    None,
    /// All arguments after the command name.
    All,
    /// All arguments after the subcommand.
    AfterSubcommand,
    /// The two arguments after AUTH.
    AfterAuth,
    /// One argument after AUTH or two after AUTH2, unless they follow KEYS.
    OfMigrate,
    /// The values of password settings.
    Passwords,
}

impl Redaction {
    pub(crate) fn of(command: Command) -> Redaction {
        use ProxyCommand as C;
        match command {
            Command::Proxy(ProxyCommand::Auth) => Redaction::All,
            // The command name and the subcommand stay visible.
            Command::Proxy(
                C::AclSetuser | C::AclDeluser | C::AclGetuser | C::AclResttoken | C::AclGentoken,
            ) => Redaction::AfterSubcommand,
            Command::Proxy(ProxyCommand::Hello) => Redaction::AfterAuth,
            Command::Proxy(ProxyCommand::Migrate) => Redaction::OfMigrate,
            Command::Proxy(ProxyCommand::ConfigSet) => Redaction::Passwords,
            _ => Redaction::None,
        }
    }

    /// Whether the argument at index `at` is secret. `before` holds the preceding arguments, including the command
    /// name.
    pub(crate) fn hides(self, at: usize, before: &[Vec<u8>]) -> bool {
        const PASSWORDS: [&[u8]; 5] =
            [b"masteruser", b"masterauth", b"requirepass", b"tls-key-file-pass", b"tls-client-key-file-pass"];
        let back = |steps: usize| at.checked_sub(steps).and_then(|place| before.get(place));
        let is = |steps: usize, name: &[u8]| back(steps).is_some_and(|word| word.eq_ignore_ascii_case(name));
        match self {
            Redaction::None => false,
            Redaction::All => at > 0,
            Redaction::AfterSubcommand => at > 1,
            Redaction::AfterAuth => at > 1 && (is(1, b"auth") || is(2, b"auth")),
            Redaction::OfMigrate if at > MIGRATE_SHOWN_MAX => true,
            Redaction::OfMigrate => {
                let options = before.get(MIGRATE_OPTIONS..).unwrap_or_default();
                let has_keys = options.iter().any(|word| word.eq_ignore_ascii_case(b"keys"));
                !options.is_empty() && !has_keys && (is(1, b"auth") || is(1, b"auth2") || is(2, b"auth2"))
            }
            Redaction::Passwords => {
                at % 2 == 1
                    && back(1)
                        .is_some_and(|name| PASSWORDS.iter().any(|known| name.eq_ignore_ascii_case(known)))
            }
        }
    }
}

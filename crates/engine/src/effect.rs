//! Describes the effects of applying an entry, as data. The node builds blocked clients, keyspace events, client
//! tracking and WATCH on them.

use meridian_command::settings::events;
use meridian_topology::DatabaseId;

/// One effect that may have to be reported outside the engine.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Effect {
    /// Attributes the following effects, up to the next `By`, to a command of a session. It is emitted only if effects
    /// are collected. Effects before the first `By` were not caused by a command.
    By {
        /// The command's session, or 0 if it has none.
        session: u64,
        /// The command's sequence number in the session.
        sequence: u64,
    },
    /// A script has read the key.
    Read(KeyAt),
    /// A command created or changed the key.
    Changed(KeyAt),
    /// A command removed the key.
    Removed(KeyAt),
    /// The key expired.
    Expired(KeyAt),
    /// A numbered database was flushed.
    Flushed {
        /// The database that contains the numbered database.
        database: DatabaseId,
        /// The numbered database, 0 to 15.
        db_index: u8,
    },
    /// A keyspace event, as Redis would publish it.
    Event {
        /// The event's class.
        class: EventClass,
        /// The event's name.
        name: &'static str,
        /// The affected key.
        key: KeyAt,
        /// The affected fields or members, if a channel for them is enabled.
        subkeys: Vec<Box<[u8]>>,
        /// The database's `notify-keyspace-events` flags.
        wanted: i64,
    },
    /// A script has published a message.
    Published {
        /// The database whose subscribers receive the message.
        database: DatabaseId,
        /// Whether the channel is a shard channel (SPUBLISH).
        shard: bool,
        /// The channel.
        channel: Box<[u8]>,
        /// The message.
        payload: Box<[u8]>,
    },
}

/// The classes of keyspace events, by which `notify-keyspace-events` selects.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum EventClass {
    /// `g`
    Generic,
    /// `$`
    String,
    /// `l`
    List,
    /// `s`
    Set,
    /// `h`
    Hash,
    /// `z`
    SortedSet,
    /// `t`
    Stream,
    /// `a`
    Array,
    /// `d`
    Module,
    /// `x`
    Expired,
    /// `e`
    Evicted,
    /// `n`
    New,
    /// `m`
    Missed,
    /// `o`
    Overwritten,
    /// `c`
    TypeChanged,
}

impl EventClass {
    /// The letter of this class in `notify-keyspace-events`.
    pub const fn letter(self) -> char {
        match self {
            EventClass::Generic => 'g',
            EventClass::String => '$',
            EventClass::List => 'l',
            EventClass::Set => 's',
            EventClass::Hash => 'h',
            EventClass::SortedSet => 'z',
            EventClass::Stream => 't',
            EventClass::Array => 'a',
            EventClass::Module => 'd',
            EventClass::Expired => 'x',
            EventClass::Evicted => 'e',
            EventClass::New => 'n',
            EventClass::Missed => 'm',
            EventClass::Overwritten => 'o',
            EventClass::TypeChanged => 'c',
        }
    }
}

/// A key together with its database and numbered database.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct KeyAt {
    /// The database.
    pub database: DatabaseId,
    /// The numbered database, 0 to 15.
    pub db_index: u8,
    /// The key.
    pub key: Box<[u8]>,
}

/// Whether the `notify-keyspace-events` flags `wanted` enable events of this class.
pub(crate) fn is_wanted(wanted: i64, class: EventClass) -> bool {
    // Fast path: notifications are usually off.
    wanted != 0
        && wanted & (events::KEYSPACE | events::KEYEVENT | events::SUBKEY_CHANNELS) != 0
        && events::selects(wanted, class.letter())
}

/// Collects the effects of one entry, as far as they are enabled.
#[derive(Debug, Default)]
pub(crate) struct Effects {
    wanted: bool,
    /// The `notify-keyspace-events` flags of the database that is being written.
    events_wanted: i64,
    /// While set, changes produce no effects or events.
    muted: bool,
    gathered: Vec<Effect>,
}

impl Effects {
    /// An empty collection of the same effects.
    pub(crate) fn for_trial(&self) -> Effects {
        Effects { gathered: Vec::new(), ..*self }
    }

    pub(crate) fn want(&mut self, wanted: bool) {
        self.wanted = wanted;
    }

    /// Sets the `notify-keyspace-events` flags that select events from now on.
    pub(crate) fn want_events(&mut self, wanted: i64) {
        self.events_wanted = wanted;
    }

    /// Suppresses or resumes the reporting of changes and events.
    pub(crate) fn mute(&mut self, muted: bool) {
        self.muted = muted;
    }

    /// Whether changes are collected.
    pub(crate) fn is_wanted(&self) -> bool {
        self.wanted
    }

    pub(crate) fn push(&mut self, effect: impl FnOnce() -> Effect) {
        if self.wanted && !self.muted {
            self.gathered.push(effect());
        }
    }

    pub(crate) fn add(&mut self, effect: Effect) {
        self.gathered.push(effect);
    }

    pub(crate) fn event(&mut self, class: EventClass, name: &'static str, key: impl FnOnce() -> KeyAt) {
        self.event_of(class, name, key, []);
    }

    /// Like [`Effects::event`], for an event that concerns these fields or members.
    #[inline]
    pub(crate) fn event_of<'s>(
        &mut self,
        class: EventClass,
        name: &'static str,
        key: impl FnOnce() -> KeyAt,
        subkeys: impl IntoIterator<Item = &'s [u8]>,
    ) {
        if self.wants_event(class) && !self.muted {
            let subkeys = if self.wants_subkeys(class) {
                subkeys.into_iter().map(Box::from).collect()
            } else {
                Vec::new()
            };
            self.gathered.push(Effect::Event {
                class,
                name,
                key: key(),
                subkeys,
                wanted: self.events_wanted,
            });
        }
    }

    /// Whether the events of this class name their fields or members.
    pub(crate) fn wants_subkeys(&self, class: EventClass) -> bool {
        self.events_wanted & events::SUBKEY_CHANNELS != 0 && self.wants_event(class)
    }

    /// Whether events of this class are enabled.
    pub(crate) fn wants_event(&self, class: EventClass) -> bool {
        is_wanted(self.events_wanted, class)
    }

    pub(crate) fn len(&self) -> usize {
        self.gathered.len()
    }

    /// Drops the changes of keys from the effect at `start` on, because client-side caches have learned of them before.
    pub(crate) fn drop_invalidations_from(&mut self, start: usize) {
        let is_one = |effect: &mut Effect| {
            matches!(effect, Effect::Changed(_) | Effect::Removed(_) | Effect::Flushed { .. })
        };
        self.gathered.extract_if(start.., is_one).for_each(drop);
    }

    pub(crate) fn take(&mut self) -> Vec<Effect> {
        std::mem::take(&mut self.gathered)
    }
}

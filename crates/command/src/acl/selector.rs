//! ACL selectors: sets of permitted commands, keys and channels. A user has a root selector and may have additional
//! ones.

use bitflags::bitflags;

use super::{
    AclDenial, Denial,
    command_set::{CommandSet, place_of},
};
use crate::{Channels, Command, CommandSpec, KeyFlags, KeyPositions, Steps};

bitflags! {
    /// The permitted kinds of access to a key.
    #[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
    pub struct KeyAccess: u8 {
        /// The value may be read.
        const READ = 1;
        /// The key may be modified.
        const WRITE = 2;
    }
}

impl KeyAccess {
    /// The access that a command with these key flags needs. Reading only metadata needs neither kind, just a matching
    /// pattern.
    pub fn needed(flags: KeyFlags) -> KeyAccess {
        let writes = KeyFlags::INSERT.union(KeyFlags::DELETE).union(KeyFlags::UPDATE);
        let mut access = KeyAccess::empty();
        access.set(KeyAccess::READ, flags.contains(KeyFlags::ACCESS));
        access.set(KeyAccess::WRITE, flags.intersects(writes));
        access
    }
}

/// A key pattern and the access that it permits.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct KeyPattern {
    /// The access permitted to matching keys.
    pub access: KeyAccess,
    /// A glob pattern, as in `KEYS`.
    pub pattern: Vec<u8>,
}

impl KeyPattern {
    /// The text before the pattern's only wildcard, if that is a final `*`.
    fn prefix(&self) -> Option<Vec<u8>> {
        let mut prefix = Vec::new();
        let mut bytes = self.pattern.iter();
        loop {
            match bytes.next()? {
                b'*' => return bytes.all(|byte| *byte == b'*').then_some(prefix),
                b'?' | b'[' => return None,
                b'\\' => prefix.push(*bytes.next()?),
                byte => prefix.push(*byte),
            }
        }
    }

    /// The pattern as an ACL rule, such as `%R~key*`.
    fn rule(&self) -> Vec<u8> {
        let prefix: &[u8] = match self.access {
            KeyAccess::READ => b"%R~",
            KeyAccess::WRITE => b"%W~",
            _ => b"~",
        };
        [prefix, &self.pattern].concat()
    }
}

/// A set of permissions. A call is permitted only if a single selector permits its command and all its keys and
/// channels.
#[derive(Clone, Debug, PartialEq, Eq, Default)]
pub struct Selector {
    pub(super) all_keys: bool,
    pub(super) keys: Vec<KeyPattern>,
    pub(super) all_channels: bool,
    pub(super) channels: Vec<Vec<u8>>,
    /// No command is excluded.
    pub(super) all_commands: bool,
    /// The command rules start from `+@all`, so commands that later versions add are permitted too.
    pub(super) begins_with_all: bool,
    pub(super) commands: CommandSet,
    /// Pairs of a command's bit index and a first argument with which the command is permitted although it is not in
    /// `commands`.
    pub(super) first_args: Vec<(usize, Vec<u8>)>,
    /// The command rules in the order in which they apply, such as `+get` and `-@write`.
    pub(super) command_rules: Vec<String>,
}

/// The positions of a call's keys and the access that each needs, computed once for all selectors.
#[derive(Debug)]
pub(super) struct Keys {
    found: Option<Vec<(usize, KeyAccess)>>,
    caller: CallOrigin,
}

/// The origin of a call, which determines how its keys are found.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum CallOrigin {
    Client,
    /// Keys are found as by [`CommandSpec::specified_key_positions`].
    Script,
}

impl Keys {
    pub(super) fn new(caller: CallOrigin) -> Keys {
        Keys { found: None, caller }
    }

    fn of(&mut self, spec: &CommandSpec, words: &[&[u8]]) -> &[(usize, KeyAccess)] {
        let caller = self.caller;
        self.found.get_or_insert_with(|| {
            let mut all = Vec::new();
            let real = spec.keys.iter().filter(|keys| !keys.flags.contains(KeyFlags::NOT_KEY));
            for keys in real {
                let mut found = KeyPositions::new();
                // If the call lacks the keys that it declares, the command itself rejects it.
                let positions = match caller {
                    CallOrigin::Client => keys.positions(words, &mut found),
                    CallOrigin::Script => keys.specified(words, &mut found),
                };
                if positions.is_err() {
                    return Vec::new();
                }
                let access = KeyAccess::needed(keys.flags_for(words));
                all.extend(found.into_iter().map(|at| (at, access)));
            }
            all
        })
    }
}

impl Selector {
    /// Whether the selector permits all commands, keys and channels.
    pub fn is_unrestricted(&self) -> bool {
        self.all_commands && self.all_keys && self.all_channels
    }

    /// Checks that a call is permitted. `name` is the number of leading `words` that form the command name.
    pub(super) fn check(
        &self,
        command: Command,
        words: &[&[u8]],
        name: usize,
        keys: &mut Keys,
        steps: &mut Steps,
    ) -> Result<(), Denial> {
        let spec = command.spec();
        if !self.permits_command(command, words.get(name).copied()) {
            return Err(Denial { reason: AclDenial::Command, at: 0 });
        }
        if !self.all_keys && !spec.keys.is_empty() {
            let denied = keys
                .of(spec, words)
                .iter()
                .find(|(at, access)| !self.permits_key(words[*at], *access, steps));
            if let Some((at, _)) = denied {
                return Err(Denial { reason: AclDenial::Key, at: *at });
            }
        }
        if !self.all_channels {
            let denied = channels(spec.channels, words).find(|at| {
                let pattern = spec.channels == Channels::Patterns;
                words.get(*at).is_some_and(|channel| !self.permits_channel(channel, pattern, steps))
            });
            if let Some(at) = denied {
                return Err(Denial { reason: AclDenial::Channel, at });
            }
        }
        Ok(())
    }

    fn permits_command(&self, command: Command, first: Option<&[u8]>) -> bool {
        if self.all_commands || command.spec().flags.contains(crate::Flags::NO_AUTH) {
            return true;
        }
        let place = place_of(command);
        self.commands.contains(place)
            || first.is_some_and(|first| {
                let same = |(of, arg): &(usize, Vec<u8>)| *of == place && arg.eq_ignore_ascii_case(first);
                self.first_args.iter().any(same)
            })
    }

    fn permits_key(&self, key: &[u8], access: KeyAccess, steps: &mut Steps) -> bool {
        let fits = |keys: &KeyPattern| steps.glob(&keys.pattern, key, false) && keys.access.contains(access);
        self.all_keys || self.keys.iter().any(fits)
    }

    /// Whether the selector permits reading every possible key.
    pub(super) fn reads_all_keys(&self) -> bool {
        self.permits_all(KeyAccess::READ)
    }

    /// The prefixes under which every possible key has this access.
    pub(super) fn prefixes(&self, access: KeyAccess) -> impl Iterator<Item = Vec<u8>> {
        let patterns = self.keys.iter().filter(move |keys| keys.access.contains(access));
        patterns.filter_map(|keys| keys.prefix()).chain(self.all_keys.then(Vec::new))
    }

    fn permits_all(&self, access: KeyAccess) -> bool {
        self.all_keys || self.keys.iter().any(|keys| keys.access.contains(access) && keys.pattern == b"*")
    }

    /// Whether a channel is permitted. A pattern is permitted only if it literally equals one of the selector's
    /// patterns.
    pub(super) fn permits_channel(&self, channel: &[u8], is_pattern: bool, steps: &mut Steps) -> bool {
        let fits = |own: &Vec<u8>| {
            if is_pattern { steps.equal(own, channel) } else { steps.glob(own, channel, false) }
        };
        self.all_channels || self.channels.iter().any(fits)
    }

    /// The command rules as `ACL GETUSER` shows them.
    pub fn commands_text(&self) -> String {
        self.commands_rules().collect::<Vec<_>>().join(" ")
    }

    fn commands_rules(&self) -> impl Iterator<Item = &str> {
        let first = if self.begins_with_all { "+@all" } else { "-@all" };
        std::iter::once(first).chain(self.command_rules.iter().map(String::as_str))
    }

    /// The key patterns as `ACL GETUSER` shows them.
    pub fn keys_text(&self) -> Vec<u8> {
        if self.all_keys {
            return b"~*".to_vec();
        }
        self.keys.iter().map(KeyPattern::rule).collect::<Vec<_>>().join(&b' ')
    }

    /// The channels as `ACL GETUSER` shows them.
    pub fn channels_text(&self) -> Vec<u8> {
        if self.all_channels {
            return b"&*".to_vec();
        }
        let shown = self.channels.iter().map(|channel| [b"&", channel.as_slice()].concat());
        shown.collect::<Vec<_>>().join(&b' ')
    }

    /// The rules from which [`Selector::set`] rebuilds this selector.
    pub(super) fn rules(&self) -> Vec<Vec<u8>> {
        let mut rules: Vec<Vec<u8>> = if self.all_keys {
            vec![b"~*".to_vec()]
        } else {
            self.keys.iter().map(KeyPattern::rule).collect()
        };
        if self.all_channels {
            rules.push(b"&*".to_vec())
        } else {
            rules.push(b"resetchannels".to_vec());
            rules.extend(self.channels.iter().map(|channel| [b"&", channel.as_slice()].concat()));
        }
        rules.extend(self.commands_rules().map(|rule| rule.as_bytes().to_vec()));
        rules
    }

    /// All rules as `ACL LIST` shows them.
    pub fn describe(&self) -> Vec<u8> {
        self.rules().join(&b' ')
    }
}

fn channels(channels: Channels, words: &[&[u8]]) -> std::ops::Range<usize> {
    match channels {
        Channels::None => 0..0,
        Channels::First => 1..2,
        Channels::All | Channels::Patterns => 1..words.len(),
    }
}

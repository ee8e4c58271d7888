//! Derives from a command the locks that it needs.
//!
//! A lock is on a key's slot and hash, in all numbered databases, so that MOVE and COPY need no rule of their own.

use std::collections::BTreeMap;

use meridian_command::{
    CommandSpec, EngineCommand, Group, Route,
    wire::{self, Record, WatchCondition},
};

use crate::{
    keyspace::{KeyLocation, Placing},
    snapshot::{CorruptSnapshot, Input, put_varint},
};

/// The use of a database beyond named keys. Each includes the ones before it.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Scope {
    #[default]
    Keys,
    /// Its scripts, functions and catalog, which only the lock of the whole database covers.
    Scripts,
    ReadAll,
    WriteAll,
}

/// One access of a command.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Touch<'a> {
    Key { db_index: u8, key: &'a [u8], writes: bool },
    Beyond(Scope),
}

/// Reports the accesses of one command, whose `words` begin with its name. The calls of a script count only if it
/// `is_tried`: they are then checked one by one.
pub(crate) fn touches_of<'a>(
    spec: &CommandSpec,
    db_index: u8,
    words: &[&'a [u8]],
    is_tried: bool,
    each: &mut impl FnMut(Touch<'a>),
) {
    let writes = spec.may_change_keys();
    let all = if writes { Scope::WriteAll } else { Scope::ReadAll };
    let scope = match spec.route {
        _ if spec.is_internal() && spec.group != Group::Scripting => Scope::Keys,
        Route::Script if !is_tried => all,
        _ if spec.group == Group::Scripting => Scope::Scripts,
        Route::Keys | Route::SplitKeys if spec.pattern_positions(words).is_empty() => Scope::Keys,
        _ => all,
    };
    each(Touch::Beyond(scope));
    for key in spec.key_positions(words).unwrap_or_default().into_iter().filter_map(|at| words.get(at)) {
        each(Touch::Key { db_index, key, writes });
    }
}

/// Reports the accesses of a record, with those of its inner records and its watched keys. Without `may_try`, a
/// script counts as using all keys even if its record asks for a trial.
pub(crate) fn touches(call: &Record<'_>, may_try: bool, each: &mut impl FnMut(Touch<'_>)) {
    let whole = wire::without_key(call.clone());
    let db_index = whole.head.db_index;
    let args = whole.args();
    match whole.head.command {
        EngineCommand::WatchKeys | EngineCommand::WatchMoment | EngineCommand::TxWait => {
            let keys = args.iter().skip(usize::from(whole.head.command == EngineCommand::TxWait));
            return keys.for_each(|key| each(Touch::Key { db_index, key, writes: false }));
        }
        // A prepared flush would drop the new catalog.
        EngineCommand::SetCatalog | EngineCommand::CopyCatalog | EngineCommand::RestoreCatalog => {
            return each(Touch::Beyond(Scope::Scripts));
        }
        EngineCommand::ExecuteAll | EngineCommand::TxPrepare => {
            let conditions = args.get(0).and_then(WatchCondition::decode_all).unwrap_or_default();
            for WatchCondition { db_index, key, .. } in conditions {
                each(Touch::Key { db_index, key, writes: false });
            }
        }
        _ => {}
    }
    let is_tried = may_try && whole.manner.is_trial;
    for record in whole.inner() {
        if let (EngineCommand::TxPut, Some(key)) = (record.head.command, record.args().get(0)) {
            each(Touch::Key { db_index: record.head.db_index, key, writes: true });
        }
        touches_of(record.head.command.spec(), record.head.db_index, &record.call().0, is_tried, each);
    }
}

/// The name of the lock on the keys at a location.
pub(crate) fn lock_name(place: KeyLocation) -> u64 {
    u64::from(place.slot.number()) << 32 | u64::from(place.hash)
}

/// The locks that a command needs, or a transaction holds.
#[derive(Clone, Debug, Default)]
pub(crate) struct LockSet {
    /// Whether each lock is exclusive, by its [name](lock_name).
    pub(super) keys: BTreeMap<u64, bool>,
    pub(crate) scope: Scope,
}

impl LockSet {
    /// The locks of the whole database.
    pub(crate) fn whole() -> LockSet {
        LockSet { keys: BTreeMap::new(), scope: Scope::WriteAll }
    }

    /// The locks that hold up all writes of the database, and no read.
    pub(crate) fn against_writes() -> LockSet {
        LockSet { keys: BTreeMap::new(), scope: Scope::ReadAll }
    }

    /// The locks of a record. `may_try` is as for [`touches`].
    pub(crate) fn of(call: &Record<'_>, may_try: bool, placing: &Placing) -> LockSet {
        let mut set = LockSet::default();
        touches(call, may_try, &mut |touch| set.add(touch, placing));
        set
    }

    pub(crate) fn add(&mut self, touch: Touch<'_>, placing: &Placing) {
        match touch {
            Touch::Key { key, writes, .. } => {
                *self.keys.entry(lock_name(placing.of(key))).or_default() |= writes
            }
            Touch::Beyond(scope) => self.scope = self.scope.max(scope),
        }
    }

    pub(crate) fn extend(&mut self, other: &LockSet) {
        self.scope = self.scope.max(other.scope);
        other
            .keys
            .iter()
            .for_each(|(name, is_exclusive)| *self.keys.entry(*name).or_default() |= is_exclusive);
    }

    /// The number of locks on keys.
    pub(crate) fn len(&self) -> usize {
        self.keys.len()
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.keys.is_empty() && self.scope == Scope::Keys
    }

    pub(crate) fn has_exclusive(&self) -> bool {
        self.scope == Scope::WriteAll || self.keys.values().any(|is_exclusive| *is_exclusive)
    }

    /// Whether the two cannot be held together.
    pub(super) fn conflicts_with(&self, other: &LockSet) -> bool {
        let covers = |one: &LockSet, other: &LockSet| match one.scope {
            Scope::WriteAll => !other.is_empty(),
            Scope::ReadAll => other.has_exclusive(),
            Scope::Keys | Scope::Scripts => false,
        };
        let [few, many] = if self.len() <= other.len() { [self, other] } else { [other, self] };
        let collides = |(name, one): (&u64, &bool)| many.keys.get(name).is_some_and(|other| *one || *other);
        covers(self, other) || covers(other, self) || few.keys.iter().any(collides)
    }

    pub(super) fn encode(&self, out: &mut Vec<u8>) {
        out.push(self.scope as u8);
        put_varint(out, self.keys.len() as u64);
        self.keys
            .iter()
            .for_each(|(name, is_exclusive)| put_varint(out, name << 1 | u64::from(*is_exclusive)));
    }

    pub(super) fn decode(input: &mut Input<'_>) -> Result<LockSet, CorruptSnapshot> {
        let scopes = [Scope::Keys, Scope::Scripts, Scope::ReadAll, Scope::WriteAll];
        let scope = *scopes.get(usize::from(input.byte()?)).ok_or(CorruptSnapshot::Malformed)?;
        let keys = (0..input.varint()?).map(|_| input.varint().map(|number| (number >> 1, number & 1 != 0)));
        Ok(LockSet { keys: keys.collect::<Result<_, _>>()?, scope })
    }
}

//! Bounds the stored values that a command, a log entry or a read batch opens, on nodes whose data may exceed their memory.
//!
//! A cold value is loaded as a whole, and stays in memory until its entry or batch ends. One command on many of them would kill
//! every replica, and again in the replay. No replica may show where a key lies, so a value counts whether it is cold or not,
//! by its [contents](crate::value::Collection::content_bytes). The largest value of a command or a batch is free, so that
//! each stays usable.

use std::collections::BTreeMap;

use meridian_command::{
    Args, EngineCommand, EngineCommand as C, Flags, Group, Limit, ReplyError, wire::Call,
};

use super::Meter;
use crate::keyspace::{KeyLocation, Reader, StoredKey};

/// The limit is `maxmemory` divided by this. A command opens twice that at most, and a checkpoint copies what it has changed.
pub(super) const MAXMEMORY_DIVISOR: usize = 8;
/// The bytes with which a key counts besides its name and its value.
const KEY_BYTES: usize = 64;
/// The first [`SMALL_VALUES_FREE`] values of a command below this size are not counted, which spares most commands the map.
const SMALL_BYTES: usize = 1 << 10;
const SMALL_VALUES_FREE: usize = 1024;

/// A database, a numbered database, and a location in it.
pub(crate) type Identity = (u32, u8, KeyLocation);

/// The bytes with which a key counts.
pub(crate) fn bytes_of(record: &StoredKey) -> usize {
    KEY_BYTES + record.key().len() + record.value().content_bytes()
}

/// The values that the commands of one entry or read batch have opened.
#[derive(Debug, Default)]
pub(super) struct OpenedValues {
    /// The number of the last command that has opened each.
    opened_by: BTreeMap<Identity, u64>,
    all: Sum,
    by_database: BTreeMap<u32, Sum>,
    command: OpenedByCommand,
}

#[derive(Debug, Default)]
struct OpenedByCommand {
    number: u64,
    small_values: usize,
    sum: Sum,
}

/// The bytes of some values.
#[derive(Debug, Default)]
struct Sum {
    largest: usize,
    others: usize,
}

impl Sum {
    /// Returns the growth of `others`.
    fn add(&mut self, bytes: usize) -> usize {
        let smaller = bytes.min(self.largest);
        self.largest = bytes.max(self.largest);
        self.others = self.others.saturating_add(smaller);
        smaller
    }
}

impl OpenedValues {
    /// Counts a value once for the command. Returns by how much that fills its database's share of the entry or batch.
    fn add(&mut self, identity: Identity, bytes: usize) -> usize {
        let command = &mut self.command;
        if bytes < SMALL_BYTES && command.small_values < SMALL_VALUES_FREE {
            command.small_values += 1;
            return 0;
        }
        let earlier = self.opened_by.insert(identity, command.number);
        if earlier != Some(command.number) {
            command.sum.add(bytes);
        }
        if earlier.is_some() {
            return 0;
        }
        self.all.add(bytes);
        self.by_database.entry(identity.0).or_default().add(bytes)
    }
}

impl Meter {
    /// Whether opened values are counted, which is so with `maxdata`, or if the leader keeps keys on disk.
    #[inline]
    pub(crate) fn counts_opened(&self) -> bool {
        self.limits().batch_opened != usize::MAX
    }

    /// Whether the commands of all databases so far have opened so much that the others must wait for a later entry.
    #[inline]
    pub(crate) fn has_opened_enough(&self) -> bool {
        self.counts_opened() && self.opened_values.borrow().all.others / 2 >= self.limits().batch_opened
    }

    /// Begins a command that is not a part of a transaction or a script.
    pub(super) fn begin_opening(&self) {
        let command = &mut self.opened_values.borrow_mut().command;
        *command = OpenedByCommand { number: command.number + 1, ..OpenedByCommand::default() };
    }

    /// Checks that a string or a filter may grow to this size, which is known beforehand.
    ///
    /// # Errors
    /// Fails if that exceeds the limit for one value.
    #[inline]
    pub(crate) fn allow_size(&self, bytes: usize) -> Result<(), ReplyError> {
        let limit = self.limits().opened.max(super::MEMORY_MIN);
        if bytes > limit {
            Err(self.refuse(Limit::Opened, ReplyError::value_too_large(limit)))
        } else {
            Ok(())
        }
    }

    /// Charges the value of a key that the command is about to use, if such values are counted. Returns its bytes, or 0.
    ///
    /// # Errors
    /// Fails if the command has opened more than its limit.
    pub(crate) fn open(&self, reader: &Reader<'_>, db_index: u8, key: &[u8]) -> Result<usize, ReplyError> {
        let found = if self.counts_opened() { reader.identified(db_index, key) } else { None };
        let Some((identity, record)) = found else { return Ok(0) };
        let bytes = bytes_of(record);
        let mut values = self.opened_values.borrow_mut();
        self.opened.set(self.opened.get().saturating_add(values.add(identity, bytes)));
        let limit = self.limits().opened;
        if values.command.sum.others > limit {
            return Err(self.refuse(Limit::Opened, ReplyError::too_much_opened(limit)));
        }
        Ok(bytes)
    }
}

/// The position among its keys of the collection to which a command may add elements.
fn growing_key(command: EngineCommand, args: Args<'_>) -> Option<usize> {
    use Group as G;
    let spec = command.spec();
    let is_of_collection = matches!(
        spec.group,
        G::List | G::Set | G::SortedSet | G::Hash | G::Stream | G::Geo | G::Array | G::Json
    );
    let adds = spec.flags.contains(Flags::DENYOOM) && !spec.flags.contains(Flags::BLOCKING);
    match command {
        C::Lmove | C::Lmovem | C::Rpoplpush | C::Smove | C::Zmove | C::Zmovemember => Some(1),
        C::Blmove | C::Blmovem | C::Brpoplpush => Some(1),
        // It is how a stream that is too large gets a consumer.
        C::XgroupCreate | C::XgroupCreateconsumer => None,
        // These replace their target, which may be how it shrinks.
        C::Georadius | C::Georadiusbymember => None,
        C::JsonSet if matches!(args.get(1), Some(b"$" | b".")) => None,
        // So do these, unless the target is a source too.
        _ if spec.name.ends_with("STORE") && is_of_collection => {
            args.iter().skip(1).any(|arg| Some(arg) == args.get(0)).then_some(0)
        }
        _ => (is_of_collection && adds).then_some(0),
    }
}

/// Whether a command pops from the first of its keys that exists, and looks at no later one.
fn uses_first_existing(command: EngineCommand) -> bool {
    matches!(
        command,
        C::Blpop | C::Brpop | C::Lmpop | C::Blmpop | C::Bzpopmin | C::Bzpopmax | C::Zmpop | C::Bzmpop
    )
}

/// Charges the values of a command's declared keys.
///
/// # Errors
/// Fails if they exceed the limit, or if the command would add to a collection that does.
#[inline(never)]
pub(super) fn admit(
    meter: &Meter,
    reader: &Reader<'_>,
    command: EngineCommand,
    args: Args<'_>,
) -> Result<(), ReplyError> {
    let spec = command.spec();
    let name_words = crate::engine::call::name_words(command);
    let open = |place: usize, position: usize| {
        let Some(key) = position.checked_sub(name_words).and_then(|at| args.get(at)) else {
            return Ok(false);
        };
        let bytes = meter.open(reader, reader.db_index(), key)?;
        let limit = meter.limits().opened;
        if bytes > limit && growing_key(command, args) == Some(place) {
            return Err(meter.refuse(Limit::Opened, ReplyError::collection_too_large(limit)));
        }
        Ok(bytes > 0)
    };
    if let Some(position) = spec.single_key() {
        return open(0, position).map(drop);
    }
    let call: Call<'_> = spec.name.split('|').map(str::as_bytes).chain(args.iter()).collect();
    // The handler reports a wrong number of keys.
    let positions = spec.key_positions(&call).unwrap_or_default();
    for (place, position) in positions.into_iter().enumerate() {
        if open(place, position)? && uses_first_existing(command) {
            break;
        }
    }
    Ok(())
}

//! Decides which shards a command is sent to. Pure: no sockets, no clock.
//!
//! Maps a command's spec, its arguments and the routing table to a [`Plan`]. Retries ([`crate::Link`]) and the merging
//! of replies ([`crate::merge`]) are done elsewhere.

use meridian_command::{CURSOR_HASH_BITS, CommandSpec, ReplyError, Route, wire::Record};
use meridian_topology::{DatabaseId, SLOT_COUNT, Slot, hash_tag};
use smallvec::SmallVec;

use crate::RoutingTable;

/// Where a command goes. Links are given by their index in the table.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Plan {
    /// Send the command unchanged to one shard.
    One(usize),
    /// Split the command: every shard gets its share of the keys.
    Split(Box<SplitCommand>),
    /// Send the command unchanged to all shards of the database, and merge the replies.
    All,
    /// Send the command to the shard that a scan has reached, with the last slot of the current slot range as an extra
    /// first argument.
    Cursor { link: usize, last_slot: Slot },
    /// Send the command to one shard, with that shard's slots as an extra first argument.
    Within { link: usize, slots: String },
    /// Send the command to a random shard, weighted by its number of keys.
    Random,
}

impl Plan {
    /// The link that gets the whole command, if there is one.
    pub fn link(&self) -> Option<usize> {
        match self {
            Plan::One(link) | Plan::Cursor { link, .. } | Plan::Within { link, .. } => Some(*link),
            Plan::Split(_) | Plan::All | Plan::Random => None,
        }
    }

    /// The argument that the shard gets before those of the client.
    pub fn into_argument(self) -> Option<String> {
        match self {
            Plan::Cursor { last_slot, .. } => Some(last_slot.number().to_string()),
            Plan::Within { slots, .. } => Some(slots),
            Plan::One(_) | Plan::Split(_) | Plan::All | Plan::Random => None,
        }
    }
}

/// The link to the shard that has all that a record needs: the keys of its commands, and its watched keys.
pub(crate) fn link_of(record: &Record<'_>, table: &RoutingTable, database: DatabaseId) -> Option<usize> {
    let spec = record.head.command.spec();
    if spec.route == Route::Keys && spec.single_key().is_some() {
        return record.find_map_key(|key| table.owner_of_key(database, key));
    }
    let watched = record.conditions()?.into_iter().map(|watched| table.owner_of_key(database, watched.key));
    let planned = record.inner().map(|one| {
        let (call, name) = one.call();
        plan(one.head.command.spec(), &call, name, table, database).ok()?.link()
    });
    watched.chain(planned).reduce(|one, other| if one == other { one } else { None })?
}

/// A command that is split by the shards that own its keys.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct SplitCommand {
    /// The shares, in order of their first key.
    pub shares: SmallVec<ShardShare, 4>,
    /// For every key of the call, the index of its share.
    pub by_key: ByKey,
}

/// For every key of a call, the index of the share that contains it.
pub type ByKey = SmallVec<u16, 16>;

/// The portion of a split command that one shard gets.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ShardShare {
    /// The shard's link.
    pub link: usize,
    /// The positions in the call of the arguments that the shard gets.
    pub arguments: SmallVec<usize, 8>,
}

/// Plans a call, which starts with the command's name. `name_length` is the number of leading arguments that form the
/// name.
///
/// # Errors
/// `CROSSSLOT` if the keys are on several shards and the command cannot be split. Also fails if a SORT pattern may
/// refer to another shard, or if the table does not have the database.
pub fn plan(
    spec: &CommandSpec,
    call: &[&[u8]],
    name_length: usize,
    table: &RoutingTable,
    database: DatabaseId,
) -> Result<Plan, ReplyError> {
    match spec.route {
        Route::Keys => keys(spec, call, table, database),
        Route::SplitKeys => split_keys(spec, call, table, database),
        Route::Script => script(spec, call, table, database),
        Route::FirstShard => table.owners(database).next().map(Plan::One).ok_or(ReplyError::NO_MAP),
        Route::AllShards => Ok(only_one(table, database).map_or(Plan::All, Plan::One)),
        Route::RandomShard => Ok(only_one(table, database).map_or(Plan::Random, Plan::One)),
        Route::Cursor => cursor(call.get(name_length).copied().unwrap_or_default(), table, database),
        Route::Slot => slot(call.get(name_length).copied().unwrap_or_default(), table, database),
        Route::Local => unreachable!("{} is executed by the process itself", spec.name),
    }
}

fn only_one(table: &RoutingTable, database: DatabaseId) -> Option<usize> {
    let mut owners = table.owners(database);
    let first = owners.next()?;
    (owners.len() == 0).then_some(first)
}

fn owner(table: &RoutingTable, database: DatabaseId, key: &[u8]) -> Result<usize, ReplyError> {
    table.owner_of_key(database, key).ok_or(ReplyError::NO_MAP)
}

fn keys(
    spec: &CommandSpec,
    call: &[&[u8]],
    table: &RoutingTable,
    database: DatabaseId,
) -> Result<Plan, ReplyError> {
    if let Some(position) = spec.single_key() {
        return owner(table, database, call[position]).map(Plan::One);
    }
    // A call without keys, or with an invalid key count, is rejected by its handler with the proper error, so any
    // shard will do.
    let named = spec.key_positions(call).unwrap_or_default().into_iter().map(|position| call[position]);
    let link = common_owner(named, table, database)?;
    if only_one(table, database).is_none() {
        patterns(spec, call, table, database, link)?;
    }
    Ok(Plan::One(link))
}

/// The link to the shard that owns all the keys; to the first shard if there are no keys.
fn common_owner<'k>(
    keys: impl IntoIterator<Item = &'k [u8]>,
    table: &RoutingTable,
    database: DatabaseId,
) -> Result<usize, ReplyError> {
    let mut found = None;
    for key in keys {
        let link = owner(table, database, key)?;
        if *found.get_or_insert(link) != link {
            return Err(ReplyError::CROSS_SHARD);
        }
    }
    found.or_else(|| table.owners(database).next()).ok_or(ReplyError::NO_MAP)
}

/// Rejects SORT patterns whose keys may be on another shard: those without a hash tag before the `*`, and those whose
/// tag belongs to another shard.
fn patterns(
    spec: &CommandSpec,
    call: &[&[u8]],
    table: &RoutingTable,
    database: DatabaseId,
    link: usize,
) -> Result<(), ReplyError> {
    for position in spec.pattern_positions(call) {
        let fixed = call[position].split(|byte| *byte == b'*').next().unwrap_or_default();
        let tagged = hash_tag(fixed).is_some();
        if !tagged || owner(table, database, fixed)? != link {
            let by = call[position - 1].eq_ignore_ascii_case(b"BY");
            return Err(if by { ReplyError::SORT_BY } else { ReplyError::SORT_GET });
        }
    }
    Ok(())
}

fn script(
    spec: &CommandSpec,
    call: &[&[u8]],
    table: &RoutingTable,
    database: DatabaseId,
) -> Result<Plan, ReplyError> {
    // Callers pass empty strings for keys that a script does not use. Those must not affect routing.
    let positions = spec.key_positions(call).unwrap_or_default().into_iter();
    let named = positions.map(|position| call[position]).filter(|key| !key.is_empty());
    let link = common_owner(named, table, database)?;
    Ok(Plan::Within { link, slots: table.slots_text(database, link) })
}

fn split_keys(
    spec: &CommandSpec,
    call: &[&[u8]],
    table: &RoutingTable,
    database: DatabaseId,
) -> Result<Plan, ReplyError> {
    if let Some(link) = only_one(table, database) {
        return Ok(Plan::One(link));
    }
    let Ok(positions) = spec.key_positions(call) else {
        // Any shard will do: the handler replies with the proper error.
        return table.owners(database).next().map(Plan::One).ok_or(ReplyError::NO_MAP);
    };
    let step = match positions.as_slice() {
        [first, second, ..] => second - first,
        // A lone key takes the rest of the call with it: the value of MSET, or nothing.
        [first] => call.len() - first,
        [] => 1,
    };
    if step == 0 || !(call.len() - positions.first().copied().unwrap_or_default()).is_multiple_of(step) {
        // An odd number of arguments to MSET: the handler replies with the proper error.
        return table.owners(database).next().map(Plan::One).ok_or(ReplyError::NO_MAP);
    }
    let behind_keys = positions.last().map_or(call.len(), |last| last + step)..call.len();
    let mut split = SplitCommand::default();
    for position in positions {
        let link = owner(table, database, call[position])?;
        let share = split.shares.iter().position(|share| share.link == link).unwrap_or_else(|| {
            split.shares.push(ShardShare { link, arguments: SmallVec::new() });
            split.shares.len() - 1
        });
        split.shares[share].arguments.extend(position..position + step);
        split.by_key.push(share as u16);
    }
    // Every share gets the arguments after the keys, such as the path of JSON.MGET.
    for share in &mut split.shares {
        share.arguments.extend(behind_keys.clone());
    }
    match split.shares.as_slice() {
        [share] => Ok(Plan::One(share.link)),
        _ => Ok(Plan::Split(Box::new(split))),
    }
}

/// Routes to the owner of a slot. An invalid slot goes to any shard, whose handler replies with the proper error.
fn slot(text: &[u8], table: &RoutingTable, database: DatabaseId) -> Result<Plan, ReplyError> {
    let number = std::str::from_utf8(text).ok().and_then(|text| text.parse().ok());
    let slot = number.and_then(Slot::new).unwrap_or_default();
    table.owner(database, slot).map(Plan::One).ok_or(ReplyError::NO_MAP)
}

/// Routes to the shard at which a scan continues. An invalid cursor goes to any shard, whose handler replies with the
/// proper error.
fn cursor(text: &[u8], table: &RoutingTable, database: DatabaseId) -> Result<Plan, ReplyError> {
    let cursor: u64 = std::str::from_utf8(text).ok().and_then(|text| text.parse().ok()).unwrap_or_default();
    // A cursor beyond the last slot was never issued: it ends the scan.
    let number = (cursor >> CURSOR_HASH_BITS).min(u64::from(SLOT_COUNT - 1));
    let slot = u16::try_from(number).ok().and_then(Slot::new).unwrap_or_default();
    let link = table.owner(database, slot).ok_or(ReplyError::NO_MAP)?;
    let last_slot = table.run_end(database, slot).ok_or(ReplyError::NO_MAP)?;
    Ok(Plan::Cursor { link, last_slot })
}

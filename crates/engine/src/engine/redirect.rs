//! How the shard says, and remembers, that commands have to go to another one: a reply that no client gets.

use meridian_command::{EngineCommand, wire};
use meridian_topology::{DatabaseId, ShardId, SlotOwner};

use crate::{entry::FORMAT_OF_OWNERSHIP, migration::Home};

/// First byte of such a reply. No reply to a client begins with it.
const MARK: u8 = 3;

/// Whether commands belong where the slots of their database are. Others are about the shard: who waits there, what moves, and its
/// settings. Those are the first database's as long as that has slots here, and stay when it has gone.
pub(super) fn is_bound(format: u8, database: u32, home: &Home, commands: &[u8]) -> bool {
    use EngineCommand as C;
    let has_settings = database == DatabaseId::DEFAULT.0 && home.is_gone();
    let of_shard = |command: EngineCommand| match command {
        C::CancelWaiter | C::RenewWaiters | C::EndWaiters => true,
        C::MoveSlots | C::WhereSlots | C::HoldSlots | C::Throttle | C::Check | C::Verdict => true,
        C::Setting | C::Settings => has_settings,
        _ => false,
    };
    let mut commands = wire::commands(commands);
    // Earlier formats go by the first command alone.
    !(commands.next().is_some_and(of_shard) && (format < FORMAT_OF_OWNERSHIP || commands.all(of_shard)))
}

/// Appends the reply to one command, with its length.
pub(super) fn put(place: SlotOwner, replies: &mut Vec<u8>) {
    replies.extend_from_slice(&13_u32.to_le_bytes());
    replies.push(MARK);
    replies.extend_from_slice(&place.shard.0.to_le_bytes());
    replies.extend_from_slice(&place.version.to_le_bytes());
}

/// Where the first of these replies says that the commands have to go, if it does.
pub(super) fn read(replies: &[u8]) -> Option<SlotOwner> {
    let rest = replies.get(4..)?.strip_prefix(&[MARK])?;
    let (shard, rest) = rest.split_first_chunk()?;
    let version = rest.first_chunk()?;
    Some(SlotOwner { shard: ShardId(u32::from_le_bytes(*shard)), version: u64::from_le_bytes(*version) })
}

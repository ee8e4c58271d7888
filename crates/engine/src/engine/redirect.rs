//! Encodes the internal reply that redirects commands to another shard. It is cached like other replies, but never
//! reaches a client.

use meridian_command::{EngineCommand, wire};
use meridian_topology::{DatabaseId, Feature, Format, ShardId, SlotOwner};

use crate::{entry::SectionHead, slot_move::Ownership};

/// First byte of a redirect. No reply to a client begins with it.
const MARK: u8 = 3;

/// Whether commands must run on the shard that serves their database's slots, and so can be redirected. Other commands
/// address this shard itself: its blocked clients, slot moves, fences, prepared transactions and settings. The shard's settings belong to the default
/// database while that has slots here, and stay with the shard after it has moved away.
pub(super) fn is_bound(format: Format, database: u32, ownership: &Ownership, commands: &[u8]) -> bool {
    use EngineCommand as C;
    let has_settings = database == DatabaseId::DEFAULT.0 && ownership.is_gone();
    let of_shard = |command: EngineCommand| match command {
        C::CancelWaiter | C::RenewWaiters | C::EndWaiters => true,
        C::SetFence | C::WorkLimit | C::Rest | C::TxOrder | C::Durability => true,
        C::MoveSlots | C::WhereSlots | C::HoldSlots | C::Throttle | C::Check | C::Verdict | C::Archive => {
            true
        }
        C::Setting | C::Settings => has_settings,
        _ => false,
    };
    let mut commands = wire::commands(commands);
    // Older formats decide by the first command alone.
    !(commands.next().is_some_and(of_shard)
        && (!format.has(Feature::SlotOwnership) || commands.all(of_shard)))
}

/// Where to redirect the commands of a section; `None` if they run here.
#[inline]
pub(super) fn target(
    format: Format,
    head: &SectionHead,
    ownership: &Ownership,
    commands: &[u8],
) -> Option<SlotOwner> {
    let refusal = ownership.refusal(format, head.slot_version, commands)?;
    is_bound(format, head.database.0, ownership, commands).then_some(refusal)
}

/// Appends the redirect for one command, with its length prefix.
pub(super) fn put(place: SlotOwner, replies: &mut Vec<u8>) {
    replies.extend_from_slice(&13_u32.to_le_bytes());
    replies.push(MARK);
    replies.extend_from_slice(&place.shard.0.to_le_bytes());
    replies.extend_from_slice(&place.version.to_le_bytes());
}

/// The redirect's target, if the first of these replies is a redirect.
pub(super) fn read(replies: &[u8]) -> Option<SlotOwner> {
    let rest = replies.get(4..)?.strip_prefix(&[MARK])?;
    let (shard, rest) = rest.split_first_chunk()?;
    let version = rest.first_chunk()?;
    Some(SlotOwner { shard: ShardId(u32::from_le_bytes(*shard)), version: u64::from_le_bytes(*version) })
}

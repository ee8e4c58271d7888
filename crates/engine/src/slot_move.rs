//! Tracks slot moves: which slots of a database the shard serves, imports and exports.
//!
//! The shard's log is authoritative, not the cluster map: a command for slots that another shard serves is rejected
//! when it is applied ([`Ownership::refusal`]). A move is a sequence of [`SlotMoveOrder`]s in the logs of two shards.
//! The target *expects* the slots and *imports* them chunk by chunk. The source *lends* them to a [`SlotCopy`], then
//! *closes* them, and finally *drops* them. Between close and drop only the target's log decides:
//! it *opens* or *refuses* the slots, whichever comes first, and the source may *reopen* them only after a refusal.
//! Every order is idempotent, because it may be delivered twice.
//!
//! A move covers all slots of a database, or ranges of them. With ranges, both shards keep serving their other
//! slots of the database. Keys of closed or incoming slots are stored alongside those, but hidden ([`Ownership::hides`]). A
//! shard frees hidden keys incrementally if it does not keep them.
//!
//! All of this but the copy is replicated state, and part of snapshots and of the digest. In a [logged
//! move](crate::legacy::logged_move), the source has a replicated [`ChangeLog`] instead of a copy.

mod assignment;
mod copy;
mod importing;
pub(crate) mod items;
mod order;
mod ownership;
mod source;

pub(crate) use crate::legacy::logged_move::change_log::{Change, ChangeLog};
pub use assignment::SlotAssignment;
pub(crate) use copy::SlotCopy;
pub use copy::SlotCopyError;
pub use importing::CopyPosition;
pub(crate) use importing::{ImportPosition, ImportProgress, Importing};
pub(crate) use items::{SlotMoveItem, StreamStatistics, expiry_of, items, put_clock};
pub use order::{SlotMoveOrder, SlotMoveReply};
pub(crate) use order::{empties, put_runs, runs, shard};
pub(crate) use ownership::{HostingState, Ownership, SlotHold};
pub(crate) use source::{SlotMoveTail, places_from};

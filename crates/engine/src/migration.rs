//! Slots of databases that come and go: which the shard serves, and what it takes over or hands on.
//!
//! What the log says counts, not the cluster map: a command for slots that are elsewhere is refused when it is applied
//! ([`Home::refusal`]). A move is a row of [`MigrationOrder`]s in the logs of two shards. The one that is to have the slots *expects* them
//! and *takes* them bit by bit; the other *lends* them, which means that it notes what changes ([`ChangeLog`]), *closes* them, and
//! *drops* them in the end. Between the last two only the log of the first decides: it *opens* the slots or *refuses* them,
//! whichever comes first, and only then the other may *reopen* them. Every order may come twice.
//!
//! Slots are all of a database, or runs of them. Then both shards go on to serve what else they have of it: what is closed or
//! still coming stands beside that and is hidden ([`Home::hides`]). Shards free it in small steps if they do not keep it.
//!
//! All of this is replicated state: part of snapshots and of the digest.

mod change_log;
mod home;
mod importing;
mod items;
mod order;
mod source;

pub(crate) use change_log::{Change, ChangeLog};
pub(crate) use home::{Home, HostingState, SlotHold};
pub(crate) use importing::{ImportPosition, Importing};
pub(crate) use items::{MigrationItem, items};
pub(crate) use order::empties;
pub use order::{MigrationOrder, MigrationReply};
pub use source::{MigrationChunk, NoSuchMigration};
pub(crate) use source::{MigrationTail, bytes_left, encode_changes, memory_left};

//! The continuous archive: the format of its objects, and their writer and reader.
//!
//! # Objects
//!
//! ```text
//! archive/CLUSTER/SHARD/TIMELINE/FIRST-LAST-RESOLVED        a segment
//! archive/CLUSTER/SHARD/TIMELINE/FIRST-LAST-RESOLVED.gap    an empty object: these entries' changes are lost
//! ```
//!
//! A *segment* has all changes of a shard's log entries `FIRST` to `LAST`, for every database but its
//! [`unrecorded`](SegmentIndex::unrecorded) ones. A database without a block has not changed. No later entry has a record
//! at or before the time `RESOLVED`. Objects never change their meaning, but may overlap: after a failover, or when a
//! follower uploads what its leader lacks. Overlapping batches have the same result, so readers go by log index. A segment
//! takes precedence over a gap, and entries that no object covers are a gap too.
//!
//! `RESOLVED` may be followed by `-OVERLAP`. A prepared transaction over shards holds the resolved time back, and the
//! segment's own records may then be up to `OVERLAP` milliseconds later. Only the databases in
//! [`held_back`](SegmentIndex::held_back) are affected: the index has the resolved time of the others.
//!
//! A *timeline* is one unbroken history of a shard's log. A new one begins when the archive is switched on or changes its
//! destination without a [handover](meridian_topology::FormerDestination), with `meridian recover`, and when a leader finds a
//! segment of another history in its timeline. Log indexes of different timelines must never be combined.
//!
//! A timeline's number is random, and a base or segment also names the [branch](meridian_engine::Branch) of its entries. A
//! segment continues a position only if it has the same branch there.
//!
//! # Restorable times
//!
//! A backup is a *base* for a database if all its [`SavedShard::timeline`](crate::SavedShard::timeline)s are set. It can
//! be rolled forward through the segments of those timelines that continue from each `index + 1`, until a gap, an
//! [`ArchiveChange::Gap`] of the database, or a segment that has it as unrecorded. After [`ArchiveChange::Closed`] the
//! slots continue at the shard that has [`ArchiveChange::Opened`] with the same version, which may be any shard. The
//! cluster makes a new base after every break. Pruning must keep those within the window.
//!
//! A new database is empty, so its [creation](DatabaseBlocks::creation) is its first base. On each of its shards that base lies
//! before a segment whose [`newest_database`](SegmentIndex::newest_database) is below its id.
//!
//! A drop is the event [`ArchiveChange::Dropped`], on each shard of the database. It is the last entry of its segment,
//! and the deletion of the keys is not recorded. The database's history is then complete.
//!
//! Between an [`ArchivedFence`] that closes a database and one that opens it, a restore is filling the database. Those
//! times are not restored, except up to an event.
//!
//! # Pace
//!
//! A shard uploads every 10 s or 16 MB. After a minute without changes it uploads once a minute, unless it has part of a
//! spread database. So the resolved time of an idle shard may be a minute old, and that of any other about 10 s.
//!
//! # Settings and users
//!
//! A segment has a [`DescribedDatabase`] for each of the shard's databases that has changed in the cluster map since the
//! last segment, and for all after a change of leader. It holds from the segment's resolved time on. Before the first
//! description after a base, the base's manifest holds. A dropped database is last described with its drop.
//!
//! # Encryption
//!
//! If the schedule encrypts, a database's blocks are encrypted with one of its data keys in `keys/`, like its backups.
//! The index is never encrypted. It has names of databases, counts and times, like a manifest.
//!
//! # Running the archiver
//!
//! A node uploads through an [`ArchiveWriter`], which works with any [`BackupStore`](crate::BackupStore), and uses no
//! thread, file or clock of its own:
//!
//! ```text
//! let writer = ArchiveWriter::new(move |schedule| Ok(BackupStore::in_bucket(…).with_keys(…)));
//! member.attach_archive(Arc::new(writer), meridian_node::ARCHIVE_INTERVAL);
//! ```

mod layout;
mod segment;
mod writer;

pub use layout::{ARCHIVE_FOLDER, ArchiveObject, ListedObject};
pub(crate) use segment::branch_at;
pub use segment::{
    ArchiveChange, ArchiveEvent, ArchivedFence, Block, DatabaseBlocks, DescribedDatabase, SegmentError,
    SegmentIndex,
};
pub use writer::ArchiveWriter;

#[cfg(test)]
mod tests;

//! Applies the replication stream of a Redis to a database in the mode `following`, exactly once.
//!
//! A [`FollowWriter`] serves one server of the source. It buffers keys and commands without I/O, and [`FollowWriter::commit`]
//! sends them to all shards of the database. Each shard stores its position together with the data, so a new writer
//! continues where the last one stopped:
//!
//! ```text
//! open ─▶ position? ── none ─▶ begin_copy ─▶ restore… ─▶ end_copy ─▶ push…
//!             └─────── some ─▶ continue_as ────────────────────────▶ push…
//! ```
//!
//! A command that combines keys of several shards must go through [`Crossings`]. A transaction is atomic on each shard. Messages of Pub/Sub are not forwarded.

mod crossing;
mod effects;
mod mirror;
mod shard;
mod translate;

use std::sync::Arc;

use futures_util::future::join_all;
pub use meridian_command::wire::FollowPosition;
use meridian_command::{
    EngineCommand,
    wire::{FollowGroup, FollowState, REPLICATION_ID_BYTES_MAX, Records},
};
use meridian_engine::RdbItem;
use meridian_router::{Router, RoutingTable};
use meridian_rt::random;
use meridian_topology::{DatabaseId, SlotRange, are_valid_ranges};

use crate::{DatabaseError, DatabaseHandle};
pub use crossing::{Crossings, FollowedKeys};
pub use effects::EffectLog;
use shard::ShardWriter;
pub use translate::changes_nothing;
pub(crate) use translate::is_search_command;
use translate::{Translator, db_index_of};

/// [`FollowWriter::is_full`] from this many bytes on. A commit of this size takes some tens of milliseconds.
const COMMIT_BYTES: usize = 1 << 20;

/// Why a stream cannot be applied.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum FollowError {
    /// A shard has not answered, or its disks are full. [Transient](FollowError::is_transient).
    #[error("a shard is unavailable: {0}")]
    Unavailable(String),
    /// The database or the node has reached its memory limit. [Transient](FollowError::is_transient).
    #[error(
        "the database's or a node's memory is full, and nothing is evicted while it follows: raise the limit"
    )]
    MemoryFull,
    /// The token is no longer valid, or another writer was opened for the same server.
    #[error("another process has taken over the migration, or the database no longer follows")]
    Superseded,
    /// The database was dropped, or its slots are on other shards now.
    #[error("the database was dropped, or has lost a shard")]
    Gone,
    /// meridian cannot execute a command of the stream. Nothing of the command or of its transaction is buffered, and
    /// the commands before can still be committed.
    #[error("{0}")]
    Unsupported(String),
    /// A shard has rejected a command; the text names it and its key. A new writer starts at that command, or has no
    /// position if the shard has applied a part of its transaction.
    #[error("{0}")]
    Rejected(String),
    /// A key is outside the server's slots, so a slot has moved at the source.
    #[error("the source has written the key \"{}\" outside its slots", .0.escape_ascii())]
    ForeignKey(Vec<u8>),
    /// The stream cannot continue from the shards' positions. Begin a new copy.
    #[error("the database does not have the data that the source's stream continues")]
    NeedsCopy,
}

impl From<DatabaseError> for FollowError {
    fn from(error: DatabaseError) -> FollowError {
        match error {
            DatabaseError::NotApplied(reason) | DatabaseError::Unavailable(reason) => {
                FollowError::Unavailable(reason)
            }
            DatabaseError::Gone => FollowError::Gone,
        }
    }
}

impl FollowError {
    /// Whether the writer is still usable: calling [`FollowWriter::commit`] again continues without loss or repetition.
    pub fn is_transient(&self) -> bool {
        matches!(self, FollowError::Unavailable(_) | FollowError::MemoryFull)
    }
}

/// The database that a [`FollowWriter`] writes to, and the server that it follows.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct FollowTarget {
    /// The database.
    pub database: DatabaseId,
    /// The token of its fence.
    pub token: u64,
    /// The server's index in [`LiveMigration::streams`](meridian_topology::LiveMigration::streams).
    pub source: u16,
    /// The server's slots: all, unless it is a master of a Redis Cluster. Its flushes affect only these.
    pub slots: Vec<SlotRange>,
}

/// Writes the keys and commands of one server to a database.
///
/// After an error that is not [transient](FollowError::is_transient), open a new writer.
#[derive(Debug)]
pub struct FollowWriter {
    router: Arc<Router>,
    table: Arc<RoutingTable>,
    target: FollowTarget,
    translator: Translator,
    /// In the order of [`Translator::records`].
    shards: Vec<ShardWriter>,
    /// The position after the last buffered group; `None` until there is a copy to continue.
    buffered: Option<FollowPosition>,
    committed: Option<FollowPosition>,
    is_copying: bool,
    /// The numbered databases that the stream and the snapshot have selected.
    stream_db: u8,
    item_db: u8,
    is_in_transaction: bool,
    /// Whether the last item was a piece that is not its key's last.
    is_in_pieces: bool,
}

impl FollowWriter {
    /// Reads the server's position from the shards, which refuse every earlier writer of that server from then on.
    ///
    /// # Errors
    /// [`FollowError::Superseded`] unless the database follows with this token, or a shard is unavailable.
    ///
    /// # Panics
    /// If the slots are not valid ranges.
    #[meridian_rt::boxed]
    pub async fn open(router: &Arc<Router>, target: FollowTarget) -> Result<FollowWriter, FollowError> {
        assert!(are_valid_ranges(&target.slots), "the slots of a source must be valid ranges");
        let table = router.table();
        let session = random::next_u64();
        let links: Vec<usize> = table.owners(target.database).collect();
        let writer = |link: &usize| ShardWriter::new(&table, *link, &target, session);
        let mut shards: Vec<ShardWriter> = links.iter().map(writer).collect();
        let states = join_all(shards.iter().map(|shard| shard.begin(router))).await;
        let states = states.into_iter().collect::<Result<Vec<_>, _>>()?;
        let position = earliest(&states)?;
        if let Some(position) = &position {
            for (shard, state) in shards.iter_mut().zip(states) {
                shard.ahead = Some(state.position).filter(|own| own.offset > position.offset);
            }
        }
        Ok(FollowWriter {
            router: Arc::clone(router),
            translator: Translator::new(Arc::clone(&table), links, target.clone()),
            table,
            target,
            shards,
            stream_db: position.as_ref().map_or(0, |position| position.db_index),
            buffered: position.clone(),
            committed: position,
            is_copying: false,
            item_db: 0,
            is_in_transaction: false,
            is_in_pieces: false,
        })
    }

    /// The position that all shards have committed. It is never inside a transaction. `None` if the database has no
    /// complete copy of the server.
    pub fn position(&self) -> Option<&FollowPosition> {
        self.committed.as_ref()
    }

    /// Begins a copy of the server as of `offset`, as after `+FULLRESYNC`. Removes the keys of the server's slots, and
    /// the functions if these are all slots.
    ///
    /// # Errors
    /// If `replication_id` is longer than 128 bytes.
    pub fn begin_copy(&mut self, replication_id: &str, offset: u64) -> Result<(), FollowError> {
        self.buffered =
            Some(FollowPosition { replication_id: checked(replication_id)?, offset, db_index: 0 });
        (self.committed, self.is_copying, self.is_in_transaction, self.is_in_pieces) =
            (None, true, false, false);
        (self.stream_db, self.item_db) = (0, 0);
        self.shards.iter_mut().for_each(|shard| shard.ahead = None);
        self.translator.clear();
        self.translator.remove_all();
        self.end_group(offset, true)
    }

    /// Begins to write at offset 0, on top of the keys that the database has. This is for a writer that compares both sides
    /// instead of following a stream.
    pub fn begin_without_copy(&mut self) {
        self.buffered = Some(FollowPosition::default());
        self.shards.iter_mut().for_each(|shard| shard.ahead = None);
    }

    /// Buffers an item of a snapshot, which replaces the key or library of its name. Keys that have expired are kept.
    /// Read files [in pieces](meridian_engine::RdbFile::in_pieces), and [split](RdbItem::split_into) other large keys.
    /// Also valid after the copy, between transactions.
    ///
    /// # Errors
    /// [`FollowError::Unsupported`] for a numbered database above 15, or [`FollowError::NeedsCopy`].
    pub fn restore(&mut self, item: &RdbItem) -> Result<(), FollowError> {
        let offset = self.buffered.as_ref().ok_or(FollowError::NeedsCopy)?.offset;
        let db_index = self.item_db;
        let was_in_pieces = self.is_in_pieces;
        self.is_in_pieces = matches!(item, RdbItem::Piece { is_last: false, .. });
        let translator = &mut self.translator;
        match item {
            RdbItem::Database(number) => self.item_db = db_index_of(number.to_string().as_bytes())?,
            RdbItem::Catalog(encoded) => {
                translator.on_all(EngineCommand::RestoreCatalog, 0, &[encoded, b"ONLY"])
            }
            RdbItem::Library(code) => translator.command(0, &[b"FUNCTION", b"LOAD", code])?,
            // A master of a Redis Cluster may hold keys of a slot that it has lost. It does not serve them.
            RdbItem::Key { key, .. } | RdbItem::Piece { key, .. } if !translator.owns(key) => {}
            RdbItem::Key { .. } | RdbItem::Piece { .. } => {
                restoring(item, was_in_pieces, |command, args| translator.on_key(command, db_index, args))?;
            }
        }
        self.end_group(offset, false)
    }

    /// Marks the copy as complete. `db_index` is the numbered database that the stream has selected: the snapshot's
    /// `repl-stream-db`, or else 0.
    ///
    /// # Errors
    /// [`FollowError::Unsupported`] for a numbered database above 15, or [`FollowError::NeedsCopy`].
    pub fn end_copy(&mut self, db_index: u64) -> Result<(), FollowError> {
        let offset = self.buffered.as_ref().ok_or(FollowError::NeedsCopy)?.offset;
        (self.stream_db, self.is_copying) = (db_index_of(db_index.to_string().as_bytes())?, false);
        self.end_group(offset, false)
    }

    /// Sets the replication id of the commands that follow, as after `+CONTINUE`. The offsets go on.
    ///
    /// # Errors
    /// [`FollowError::NeedsCopy`] without a position, or if `replication_id` is longer than 128 bytes.
    pub fn continue_as(&mut self, replication_id: &str) -> Result<(), FollowError> {
        self.buffered.as_mut().ok_or(FollowError::NeedsCopy)?.replication_id = checked(replication_id)?;
        Ok(())
    }

    /// Buffers the next command of the stream. `offset` is the replication offset of its last byte. Pass every command,
    /// also SELECT, MULTI, EXEC, PING and REPLCONF. A source without offsets passes the same one each time.
    ///
    /// A relative expiry, which only Redis 6.2 sends, counts from the time at which the shard applies it.
    ///
    /// # Errors
    /// [`FollowError::Unsupported`], [`FollowError::ForeignKey`] or [`FollowError::NeedsCopy`].
    pub fn push(&mut self, words: &[&[u8]], offset: u64) -> Result<(), FollowError> {
        if self.buffered.as_ref().is_none_or(|position| offset < position.offset) {
            return Err(FollowError::NeedsCopy);
        }
        let is = |name: &[u8]| words.first().is_some_and(|first| first.eq_ignore_ascii_case(name));
        match words {
            [_] if is(b"MULTI") => self.is_in_transaction = true,
            [_] if is(b"EXEC") => self.is_in_transaction = false,
            [_, number] if is(b"SELECT") => self.stream_db = db_index_of(number)?,
            _ => self.translator.command(self.stream_db, words)?,
        }
        if self.is_in_transaction { Ok(()) } else { self.end_group(offset, false) }
    }

    /// Buffers records that each have their only key first, in place of the command of the stream that ends at `offset`.
    fn push_effects(&mut self, records: &[u8], offset: u64) -> Result<(), FollowError> {
        for record in Records::new(records) {
            let record = record.map_err(|_| FollowError::NeedsCopy)?;
            self.translator.on_key(record.head.command, record.head.db_index, record.args().as_slice())?;
        }
        if self.is_in_transaction { Ok(()) } else { self.end_group(offset, false) }
    }

    /// The furthest offset of a shard that is ahead of the buffered position.
    fn ahead_offset(&self) -> Option<u64> {
        self.shards.iter().filter_map(|shard| Some(shard.ahead.as_ref()?.offset)).max()
    }

    /// Whether enough is buffered for a commit.
    pub fn is_full(&self) -> bool {
        self.shards.iter().map(ShardWriter::bytes).sum::<usize>() >= COMMIT_BYTES
    }

    /// Sends the buffered keys and commands, except an incomplete transaction, and returns once all shards have applied
    /// them. Does nothing if the position has not moved. If the call is cancelled, the next one continues it.
    ///
    /// # Errors
    /// A [transient](FollowError::is_transient) error, [`FollowError::Rejected`], [`FollowError::Superseded`] or
    /// [`FollowError::Gone`].
    #[meridian_rt::boxed]
    pub async fn commit(&mut self) -> Result<(), FollowError> {
        let Some(position) = &self.buffered else { return Ok(()) };
        let group = group_at(position, self.is_copying);
        let reached = (!self.is_copying).then_some(position);
        if reached != self.committed.as_ref() {
            self.shards.iter_mut().for_each(|shard| shard.advance(&position.replication_id, group));
        }
        let sent = join_all(self.shards.iter_mut().map(|shard| shard.send(&self.router))).await;
        if let Some(error) = sent.into_iter().filter_map(Result::err).min_by_key(FollowError::is_transient) {
            return Err(error);
        }
        self.committed = reached.cloned();
        Ok(())
    }

    /// Moves the translator's records to the shards, as one group that ends at `offset`.
    fn end_group(&mut self, offset: u64, restarts: bool) -> Result<(), FollowError> {
        let position = self.buffered.as_mut().ok_or(FollowError::NeedsCopy)?;
        for shard in &self.shards {
            // After a failover of the source, a shard that is ahead may have writes that the new master lacks.
            if shard.ahead.as_ref().is_some_and(|ahead| ahead.replication_id != position.replication_id) {
                return Err(FollowError::NeedsCopy);
            }
        }
        (position.offset, position.db_index) = (offset, self.stream_db);
        let group = FollowGroup { restarts, ..group_at(position, self.is_copying) };
        for (shard, records) in self.shards.iter_mut().zip(self.translator.records()) {
            shard.add(&position.replication_id, group, records);
        }
        self.translator.clear();
        Ok(())
    }
}

/// The position of one server that all shards of a database have committed; `None` if the database has no complete
/// copy of it, or no longer follows. Needs no token, and does not disturb the writer.
///
/// # Errors
/// If a shard is unavailable, or the database is dropped.
#[meridian_rt::boxed]
pub async fn followed_position(
    router: &Router,
    database: DatabaseId,
    source: u16,
) -> Result<Option<FollowPosition>, FollowError> {
    let table = router.table();
    let states = table.owners(database).map(|link| shard::state(router, table.link(link), database, source));
    earliest(&join_all(states).await.into_iter().collect::<Result<Vec<_>, _>>()?)
}

/// The number of keys in all numbered databases, including those that have expired at the source.
///
/// # Errors
/// If a shard is unavailable.
#[meridian_rt::boxed]
pub async fn count_keys(router: &Router, database: DatabaseId) -> Result<u64, FollowError> {
    Ok(DatabaseHandle::new(router, database).key_counts().await?.iter().sum())
}

/// Calls `emit` with the commands that restore a key or a piece, each with the key as its first argument. `continues` says
/// whether the item follows an earlier piece of its key. Other items have none.
fn restoring(
    item: &RdbItem,
    continues: bool,
    mut emit: impl FnMut(EngineCommand, &[&[u8]]) -> Result<(), FollowError>,
) -> Result<(), FollowError> {
    match item {
        RdbItem::Key { key, payload, expires_at } => emit(
            EngineCommand::Restore,
            &[key, time_text(*expires_at).as_bytes(), payload, b"ABSTTL", b"REPLACE"],
        ),
        RdbItem::Piece { key, payload, expires_at, is_last } => {
            if !continues {
                emit(EngineCommand::Unlink, &[key])?;
            }
            // Nothing removes a key while the database follows, so the pieces need no staging key.
            emit(EngineCommand::RestorePiece, &[key, payload, b"0"])?;
            match expires_at {
                Some(_) if *is_last => {
                    emit(EngineCommand::Pexpireat, &[key, time_text(*expires_at).as_bytes()])
                }
                _ => emit(EngineCommand::Persist, &[key]),
            }
        }
        _ => Ok(()),
    }
}

fn earliest(states: &[FollowState]) -> Result<Option<FollowPosition>, FollowError> {
    let earliest = states.iter().map(|state| &state.position).min_by_key(|position| position.offset);
    let earliest = earliest.ok_or(FollowError::Gone)?;
    // Offsets under different replication ids cannot be compared.
    let is_usable = |state: &FollowState| {
        state.is_complete && !state.is_damaged && state.position.replication_id == earliest.replication_id
    };
    Ok(states.iter().all(is_usable).then(|| earliest.clone()))
}

fn group_at(position: &FollowPosition, is_copying: bool) -> FollowGroup {
    FollowGroup { offset: position.offset, db_index: position.db_index, is_copying, ..FollowGroup::default() }
}

fn checked(replication_id: &str) -> Result<String, FollowError> {
    if replication_id.len() <= REPLICATION_ID_BYTES_MAX {
        Ok(replication_id.to_owned())
    } else {
        Err(FollowError::Unsupported("the source's replication id is too long".to_owned()))
    }
}

/// An expiry as the argument of RESTORE, for which 0 means none.
fn time_text(expires_at: Option<u64>) -> String {
    expires_at.map_or(0, |at_ms| at_ms.max(1)).to_string()
}

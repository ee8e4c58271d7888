//! Keeps the tree of a spilled replica and its newest snapshot file at one state.
//!
//! A *checkpoint* makes its file durable as `….pending`, commits its rows with the file's id, and then installs the file. The
//! commit is the point at which it takes effect: a recovery installs a pending file that a tree names, and deletes any other.
//!
//! All changes of one group's trees take turns, also merges.

mod rebuild;
mod recover;

use std::{collections::BTreeMap, io, sync::Arc};

use meridian_topology::{RowChange, Rows};
use parking_lot::{Mutex, MutexGuard};

use self::rebuild::Rebuild;
use crate::{
    SnapshotFile, SnapshotWriter, Snapshots,
    tree::{Health, Stamp, Tree, TreeFolder, View},
};

/// The trees of one group.
#[derive(Default)]
pub(crate) struct GroupTrees {
    access: Mutex<Access>,
    /// Held while a tree changes, which may take seconds.
    state: Mutex<State>,
    /// What is read without waiting for that.
    shown: Mutex<Shown>,
}

/// Only the newest handle may change anything, and only until its replica is closed or removed.
#[derive(Default)]
struct Access {
    newest: u64,
    has_ended: bool,
}

#[derive(Default)]
struct State {
    tree: Option<Tree>,
    rebuild: Option<Rebuild>,
    /// The spaces that may still be read, each with its approximate bytes; `None` until the replica has named them.
    live: Option<BTreeMap<u64, u64>>,
    dead_bytes: u64,
    /// Spaces have died since files were last dropped.
    has_new_dead: bool,
    /// A rebuild has ended, and left a tree that nothing needs.
    has_spare_trees: bool,
}

#[derive(Default)]
struct Shown {
    health: Health,
    /// The id of the newest snapshot if it is a checkpoint, and its rows.
    checkpoint: Option<(u128, Arc<View>)>,
    bytes: u64,
}

/// What a tree needs next.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Upkeep {
    /// Nothing, until its next commit or a change of keys.
    Done,
    /// Another step.
    Busy,
    /// A checkpoint, which completes a rebuild.
    NeedsCheckpoint,
}

/// A replica's access to its tree. It ends when a newer one is made for the group, or the group is removed: its changes then fail
/// with [`io::ErrorKind::Interrupted`]. All changes block on the disk.
#[derive(Clone, derive_more::Debug)]
#[debug("Spill({group})")]
pub struct Spill {
    snapshots: Snapshots,
    group: u32,
    trees: Arc<GroupTrees>,
    number: u64,
}

impl Snapshots {
    /// Gives a replica that is about to be opened the access to its tree, which need not exist.
    pub fn spill(&self, group: u32) -> Spill {
        let trees = self.trees_of(group);
        let mut access = trees.access.lock();
        let number = access.newest + 1;
        *access = Access { newest: number, has_ended: false };
        drop(access);
        Spill { snapshots: self.clone(), group, trees, number }
    }

    /// The size of a group's tree in bytes; 0 without one.
    pub fn tree_bytes(&self, group: u32) -> u64 {
        self.trees_of(group).shown.lock().bytes
    }
}

impl GroupTrees {
    /// The error of a tree that is damaged.
    pub(crate) fn damage(&self) -> Option<io::Error> {
        self.shown.lock().health.failure().filter(|error| error.kind() == io::ErrorKind::InvalidData)
    }

    /// Ends the replica's access, runs `remove_snapshots`, and deletes the trees.
    pub(crate) fn remove(
        &self,
        folder: &TreeFolder,
        group: u32,
        remove_snapshots: impl FnOnce() -> io::Result<()>,
    ) -> io::Result<()> {
        self.access.lock().has_ended = true;
        let mut state =
            self.state.try_lock().unwrap_or_else(|| meridian_rt::blocking::in_place(|| self.state.lock()));
        remove_snapshots()?;
        self.clear(&mut state, folder, group)
    }

    fn clear(&self, state: &mut State, folder: &TreeFolder, group: u32) -> io::Result<()> {
        *state = State::default();
        *self.shown.lock() = Shown::default();
        folder.trees_of(group)?.iter().try_for_each(|name| folder.remove(name))
    }
}

fn no_tree() -> io::Error {
    io::Error::new(io::ErrorKind::Interrupted, "the replica has no tree any more")
}

impl Spill {
    /// Waits for the turn to change the trees.
    fn turn(&self) -> io::Result<MutexGuard<'_, State>> {
        let state = self.trees.state.lock();
        if self.has_ended() { Err(no_tree()) } else { Ok(state) }
    }

    /// The size of the tree in bytes; 0 without one.
    pub fn bytes(&self) -> u64 {
        self.trees.shown.lock().bytes
    }

    /// Whether this access has ended.
    pub fn has_ended(&self) -> bool {
        let access = self.trees.access.lock();
        access.has_ended || access.newest != self.number
    }

    /// Ends this access, because its replica is closed.
    pub fn end(&self) {
        let mut access = self.trees.access.lock();
        access.has_ended |= access.newest == self.number;
    }

    /// Like [`Spill::turn`], unless the tree has failed.
    fn healthy_turn(&self) -> io::Result<MutexGuard<'_, State>> {
        let state = self.turn()?;
        self.failure().map_or(Ok(state), |failure| Err(io::Error::new(io::ErrorKind::Interrupted, failure)))
    }

    /// Why the replica must stop. After [`io::ErrorKind::InvalidData`] it cannot be opened again, and must be rebuilt.
    pub fn failure(&self) -> Option<io::Error> {
        self.trees.shown.lock().health.failure()
    }

    /// The rows of the newest snapshot, if that is a checkpoint and has this id.
    pub fn rows_of(&self, snapshot: u128) -> Option<Arc<dyn Rows>> {
        let (id, view) = self.trees.shown.lock().checkpoint.clone()?;
        if id == snapshot { Some(view) } else { None }
    }

    /// The rows for a restore of the newest snapshot, which is a checkpoint. [`Spill::adopt`] must follow.
    ///
    /// # Errors
    /// [`io::ErrorKind::InvalidData`] if no tree belongs to that snapshot.
    pub fn resume(&self) -> io::Result<Arc<dyn Rows>> {
        let rows = self.snapshots.latest(self.group).and_then(|file| self.rows_of(file.id()));
        let missing =
            || io::Error::new(io::ErrorKind::InvalidData, "the tree with its keys is missing or damaged");
        rows.ok_or_else(missing)
    }

    /// Names the spaces of the restored checkpoint, each with its approximate bytes. The rows of all others may be dropped.
    ///
    /// # Errors
    /// If the access has ended.
    pub fn adopt(&self, spaces: BTreeMap<u64, u64>) -> io::Result<()> {
        let mut state = self.turn()?;
        state.live = Some(spaces);
        state.has_new_dead = true;
        Ok(())
    }

    /// Deletes the group's trees.
    ///
    /// # Errors
    /// If the newest snapshot needs one, or the disk fails.
    pub fn discard(&self) -> io::Result<()> {
        self.discard_in(&mut *self.turn()?)
    }

    fn discard_in(&self, state: &mut State) -> io::Result<()> {
        if self.resume().is_ok() {
            return Err(io::Error::other("the newest snapshot needs the tree"));
        }
        self.trees.clear(state, self.snapshots.tree_folder(), self.group)
    }

    /// Replaces the group's trees by an empty one, and returns its view.
    ///
    /// # Errors
    /// As [`Spill::discard`].
    pub fn create(&self) -> io::Result<Arc<dyn Rows>> {
        let mut state = self.turn()?;
        self.discard_in(&mut state)?;
        let view = state.tree.insert(self.new_tree()?).view()?;
        state.live = Some(BTreeMap::new());
        Ok(view)
    }

    fn new_tree(&self) -> io::Result<Tree> {
        let health = self.trees.shown.lock().health.clone();
        Tree::create(self.snapshots.tree_folder(), self.group, health)
    }

    /// Commits rows of spaces that no snapshot names, and returns the new view.
    ///
    /// # Errors
    /// If the disk is full or fails. Those spaces must then be given up.
    pub fn commit(&self, rows: Vec<RowChange>) -> io::Result<Arc<dyn Rows>> {
        let mut state = self.healthy_turn()?;
        let live = state.live.get_or_insert_default();
        for (key, value) in &rows {
            *live.entry(key.space).or_default() += value.as_ref().map_or(0, Vec::len) as u64;
        }
        self.commit_to_rebuild(&mut state, &rows);
        let tree = state.tree.as_mut().ok_or_else(no_tree)?;
        tree.commit(rows)?;
        Ok(tree.view()?)
    }

    /// Completes a checkpoint: its file, its last rows, and its spaces with their approximate bytes. Returns the installed file
    /// and the new view.
    ///
    /// # Errors
    /// If the checkpoint has not taken effect; or if that is unknown, and the replica has a [failure](Spill::failure).
    pub fn checkpoint(
        &self,
        mut file: SnapshotWriter,
        mut rows: Vec<RowChange>,
        spaces: BTreeMap<u64, u64>,
    ) -> io::Result<(SnapshotFile, Arc<dyn Rows>)> {
        file.seal()?;
        let mut turn = self.healthy_turn()?;
        let state = &mut *turn;
        let pending = file.make_pending()?;
        let mut successor = state.rebuild.take_if(|rebuild| rebuild.is_complete()).map(Rebuild::into_tree);
        state.has_spare_trees |= successor.is_some();
        self.commit_to_rebuild(state, &rows);
        let died = state.live.iter().flatten().filter(|(space, _)| !spaces.contains_key(space));
        let died: u64 = died.map(|(_, bytes)| bytes + 1).sum();
        let dead_bytes = died + if successor.is_some() { 0 } else { state.dead_bytes };
        let stamp = Stamp { snapshot: pending.id(), dead_bytes };
        rows.push(stamp.row());
        let tree = successor.as_mut().or(state.tree.as_mut()).ok_or_else(no_tree)?;
        let committed = tree.commit(rows);
        // From here on, only a recovery can tell which file belongs to the tree after an error.
        let stop = |error: &io::Error| self.trees.shown.lock().health.report(error);
        if let Err(error) = committed
            && tree.stamp().inspect_err(stop)? != Some(stamp)
        {
            // A rebuild has the rows that this tree lacks.
            state.give_up_rebuild();
            pending.discard()?;
            return Err(error);
        }
        let view = tree.view().inspect_err(stop)?;
        let file = pending.install().inspect_err(stop)?;
        self.trees.shown.lock().checkpoint = Some((stamp.snapshot, Arc::clone(&view)));
        if let Some(successor) = successor {
            state.tree = Some(successor);
            tracing::info!(shard = self.group, "the tree is rebuilt");
        }
        state.live = Some(spaces);
        state.dead_bytes = dead_bytes;
        state.has_new_dead |= died > 0;
        if file.id() != stamp.snapshot {
            return Err(io::Error::new(io::ErrorKind::Interrupted, "a newer snapshot has been received"));
        }
        Ok((file, view))
    }

    /// Does the next step of the work that follows commits: it deletes what is no longer needed, merges, and rebuilds the tree.
    ///
    /// # Errors
    /// If the disk is full or fails. It is safe to retry.
    pub fn upkeep(&self) -> io::Result<Upkeep> {
        let mut turn = self.healthy_turn()?;
        let state = &mut *turn;
        let (Some(tree), Some(live)) = (&mut state.tree, &state.live) else { return Ok(Upkeep::Done) };
        let bytes = tree.bytes()?;
        self.trees.shown.lock().bytes = bytes;
        if state.has_spare_trees {
            let folder = self.snapshots.tree_folder();
            let needed = [Some(&tree.name), state.rebuild.as_ref().map(Rebuild::name)];
            for name in folder.trees_of(self.group)?.iter().filter(|name| !needed.contains(&Some(name))) {
                folder.remove(name)?;
            }
            state.has_spare_trees = false;
        }
        if state.has_new_dead {
            tree.drop_other_spaces(live)?;
            state.dead_bytes = state.dead_bytes.saturating_sub(bytes.saturating_sub(tree.bytes()?));
            state.has_new_dead = false;
        }
        // A merge copies dead rows too. On a full disk it would fail for good, while the rebuild needs room only for the others.
        let is_mostly_dead = state.dead_bytes > tree.bytes()? / 2;
        if !is_mostly_dead && tree.merge().inspect_err(|_| state.give_up_rebuild())? {
            return Ok(Upkeep::Busy);
        }
        self.rebuild(state).inspect_err(|_| state.give_up_rebuild())
    }
}

#[cfg(test)]
mod tests;

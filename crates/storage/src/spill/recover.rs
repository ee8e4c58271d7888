//! Finds the tree and the snapshot file that belong together, whenever a replica is opened.

use std::io;

use super::{Shown, State};
use crate::{
    Snapshots,
    tree::{Health, Tree},
};

impl Snapshots {
    /// Opens the tree of a group's newest snapshot, after completing or undoing an interrupted checkpoint. Blocks on the disk. Call
    /// it before the snapshot is read, while no replica of the group is open.
    ///
    /// Nothing is deleted that a mended file could need.
    ///
    /// # Errors
    /// If the disk fails. Damage is no error here: a restore that needs a damaged tree fails.
    pub fn recover(&self, group: u32) -> io::Result<()> {
        let trees = self.trees_of(group);
        let mut state = trees.state.lock();
        // The newest handle is that of the replica which is being opened. The removal of an earlier one may have ended after it was made.
        trees.access.lock().has_ended = false;
        if self.damage(group).is_some() {
            return Ok(());
        }
        *state = State::default();
        let health = Health::default();
        *trees.shown.lock() = Shown { health: health.clone(), ..Shown::default() };
        self.tree_folder().remove_unfinished(group)?;
        let mut stamped = Vec::new();
        let mut has_damage = false;
        for name in self.tree_folder().trees_of(group)? {
            let opened = Tree::open(self.tree_folder(), name, health.clone());
            match opened.and_then(|mut tree| Ok((tree.stamp()?, tree))) {
                Ok((stamp, tree)) => stamped.extend(stamp.map(|stamp| (stamp, tree))),
                Err(error) if error.kind() == io::ErrorKind::InvalidData => {
                    tracing::warn!(shard = group, %error, "a tree cannot be opened");
                    has_damage = true;
                }
                Err(error) => return Err(error),
            }
        }
        for pending in self.pending(group)? {
            if stamped.iter().any(|(stamp, _)| stamp.snapshot == pending.id()) {
                pending.install()?;
            } else if !has_damage {
                pending.discard()?;
            }
        }
        let newest = self.latest(group).map(|file| file.id());
        if let Some((stamp, mut tree)) = stamped.into_iter().find(|(stamp, _)| Some(stamp.snapshot) == newest)
        {
            let checkpoint = Some((stamp.snapshot, tree.view()?));
            *trees.shown.lock() = Shown { health, checkpoint, bytes: tree.bytes()? };
            *state = State {
                tree: Some(tree),
                dead_bytes: stamp.dead_bytes,
                has_spare_trees: true,
                ..State::default()
            };
        }
        Ok(())
    }
}

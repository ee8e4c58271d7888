//! Persists the cluster map, so that a restarted process has one even while no other node is reachable.
//!
//! An encrypted map carries its own key, because a standalone proxy has no data keys.

use std::{io, path::PathBuf, sync::Arc, time::Duration};

use meridian_cipher::KeyId;
use meridian_proto::meta;
use meridian_rt::disk::Disk;
use meridian_storage::{Envelope, Keyring, durable};
use meridian_topology::{ClusterMap, Database};
use parking_lot::Mutex;
use prost::Message;

use crate::NodeOptions;

const MAP_FILE: &str = "map";

/// The file that holds the saved map.
#[derive(Clone)]
pub(crate) struct MapFile {
    disk: Arc<dyn Disk>,
    directory: PathBuf,
    keys: Keyring,
    /// Held while the file is written.
    writing: Arc<Mutex<()>>,
}

impl MapFile {
    pub(crate) fn new(disk: Arc<dyn Disk>, directory: PathBuf, keys: Keyring) -> MapFile {
        MapFile { disk, directory, keys, writing: Arc::default() }
    }

    /// The map file of a node.
    pub(crate) fn of(options: &NodeOptions) -> MapFile {
        MapFile::new(Arc::clone(&options.disk), options.data.clone(), options.keys.clone())
    }

    /// Loads the last saved map, or an empty map if none was saved.
    pub(crate) fn load(&self) -> io::Result<ClusterMap> {
        let Some(bytes) = durable::read(&*self.disk, &self.directory, MAP_FILE)? else {
            return Ok(ClusterMap::default());
        };
        let invalid = |error: String| {
            let path = self.directory.join(MAP_FILE);
            io::Error::new(io::ErrorKind::InvalidData, format!("{}: {error}", path.display()))
        };
        let message = meta::ClusterMap::decode(self.decrypt(bytes)?.as_slice())
            .map_err(|error| invalid(error.to_string()))?;
        ClusterMap::try_from(message).map_err(|error| invalid(error.to_string()))
    }

    /// Saves a map durably. Blocks on the disk.
    pub(crate) fn save(&self, map: &ClusterMap) -> io::Result<()> {
        let _writing = self.writing.lock();
        self.write(&meta::ClusterMap::from(map).encode_to_vec())
    }

    /// Writes the saved map again if it is not encrypted as a new one would be. Blocks on the disk.
    pub(crate) fn rewrap(&self) -> io::Result<()> {
        let _writing = self.writing.lock();
        let wanted = self.keys.wrapping().map(|masters| masters.current());
        match durable::read(&*self.disk, &self.directory, MAP_FILE)? {
            Some(bytes) if Envelope::master(&bytes) != wanted => self.write(&self.decrypt(bytes)?),
            _ => Ok(()),
        }
    }

    /// The file's path, and its master key if it is encrypted. `None` if no map was saved. Blocks on the disk.
    pub(crate) fn master(&self) -> io::Result<Option<(PathBuf, Option<KeyId>)>> {
        // Waits for a write in progress, which may still use the previous key.
        let _writing = self.writing.lock();
        let bytes = durable::read(&*self.disk, &self.directory, MAP_FILE)?;
        Ok(bytes.map(|bytes| (self.directory.join(MAP_FILE), Envelope::master(&bytes))))
    }

    fn write(&self, message: &[u8]) -> io::Result<()> {
        let Some(masters) = self.keys.wrapping() else {
            return durable::write(&*self.disk, &self.directory, MAP_FILE, message);
        };
        let mut bytes = Vec::new();
        let mut envelope = Envelope::begin(&masters, &mut bytes)?;
        envelope.add(message, &mut bytes)?;
        envelope.end(&mut bytes)?;
        durable::write(&*self.disk, &self.directory, MAP_FILE, &bytes)
    }

    fn decrypt(&self, bytes: Vec<u8>) -> io::Result<Vec<u8>> {
        if Envelope::master(&bytes).is_none() {
            return Ok(bytes);
        }
        let path = self.directory.join(MAP_FILE);
        let mut message = Vec::new();
        let opened = Envelope::open(&path, self.keys.masters().as_deref(), bytes.as_slice(), &mut message);
        opened.map(|()| message).map_err(|error| io::Error::new(io::ErrorKind::InvalidData, error))
    }
}

/// How soon a changed map must be saved to disk.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum SaveUrgency {
    /// No need to save: only details such as leaders changed, which a restarted process rediscovers.
    Nothing,
    /// Within [`SAVE_DELAY_MAX`]: databases changed, but not their users. With many databases the map is large and
    /// changes often, so these saves are batched.
    Soon,
    /// Before the process acts on the map.
    Now,
}

/// The longest delay before a change of urgency [`SaveUrgency::Soon`] is saved.
pub(crate) const SAVE_DELAY_MAX: Duration = Duration::from_secs(1);

impl SaveUrgency {
    pub(crate) fn of(before: &ClusterMap, after: &ClusterMap) -> SaveUrgency {
        let is_urgent = differs_in_replicas(before, after) || differs_in_users(before, after);
        match (is_urgent, before.databases != after.databases) {
            (true, _) => SaveUrgency::Now,
            (false, true) => SaveUrgency::Soon,
            (false, false) => SaveUrgency::Nothing,
        }
    }
}

/// Whether administrators, users or a database's allowed addresses changed. A restart must not bring revoked access
/// back.
fn differs_in_users(before: &ClusterMap, after: &ClusterMap) -> bool {
    let differs = |one: &Database, other: &Database| {
        one.users != other.users || one.limits.allowed != other.limits.allowed
    };
    before.administrators != after.administrators
        || before.databases.iter().any(|(id, known)| {
            after.databases.get(id).is_none_or(|next| next != known && differs(next, known))
        })
}

fn differs_in_replicas(before: &ClusterMap, after: &ClusterMap) -> bool {
    before.nodes != after.nodes
        || before.format != after.format
        || before.shards.len() != after.shards.len()
        || before.shards.iter().zip(&after.shards).any(|((id, shard), (other_id, other))| {
            // A nonzero term shows that the group has had a leader, and so must not be bootstrapped again.
            id != other_id
                || shard.replicas != other.replicas
                || shard.placed_at != other.placed_at
                || (shard.leader_term == 0) != (other.leader_term == 0)
        })
}

//! Persists the cluster map, so that a restarted process has one even while no other node is reachable.

use std::{io, path::PathBuf, sync::Arc, time::Duration};

use meridian_proto::meta;
use meridian_rt::disk::Disk;
use meridian_topology::{ClusterMap, Database};
use prost::Message;

use crate::durable;

const MAP_FILE: &str = "map";

/// The file that holds the saved map.
#[derive(Clone)]
pub(crate) struct MapFile {
    disk: Arc<dyn Disk>,
    directory: PathBuf,
}

impl MapFile {
    pub(crate) fn new(disk: Arc<dyn Disk>, directory: PathBuf) -> MapFile {
        MapFile { disk, directory }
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
        let message =
            meta::ClusterMap::decode(bytes.as_slice()).map_err(|error| invalid(error.to_string()))?;
        ClusterMap::try_from(message).map_err(|error| invalid(error.to_string()))
    }

    /// Saves a map durably. Blocks on the disk.
    pub(crate) fn save(&self, map: &ClusterMap) -> io::Result<()> {
        let message = meta::ClusterMap::from(map);
        durable::write(&*self.disk, &self.directory, MAP_FILE, &message.encode_to_vec())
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

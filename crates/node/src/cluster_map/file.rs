//! The map on this node's disk: what a restart starts from while nobody can be asked.

use std::{io, path::PathBuf, sync::Arc, time::Duration};

use meridian_proto::meta;
use meridian_rt::disk::Disk;
use meridian_topology::{ClusterMap, Database};
use prost::Message;

use crate::durable;

const MAP_FILE: &str = "map";

/// Where the map is kept.
#[derive(Clone)]
pub(crate) struct MapFile {
    disk: Arc<dyn Disk>,
    directory: PathBuf,
}

impl MapFile {
    pub(crate) fn new(disk: Arc<dyn Disk>, directory: PathBuf) -> MapFile {
        MapFile { disk, directory }
    }

    /// The map that was saved last; an empty one if none was.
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

/// How soon a map has to be on disk that has taken the place of another.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum SaveUrgency {
    /// Only other nodes lead, which a restart finds out by itself.
    Nothing,
    /// Databases have changed, but no user of theirs: within [`SAVE_DELAY_MAX`]. With many of them the map is large, and it changes
    /// often.
    Soon,
    /// Before anything is done about it.
    Now,
}

/// See [`SaveUrgency::Soon`].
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

/// Whether a user was changed or removed: after a restart nobody may get in with what was revoked.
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
            // The term tells whether the group was ever led, and so whether it may be founded.
            id != other_id
                || shard.replicas != other.replicas
                || shard.placed_at != other.placed_at
                || (shard.leader_term == 0) != (other.leader_term == 0)
        })
}

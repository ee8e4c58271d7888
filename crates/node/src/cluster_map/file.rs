//! Persists the cluster map, so that a restarted process has one even while no other node is reachable.
//!
//! The file has a whole map, and the deltas since. It is written anew once these are as large as the map, and
//! at the first save of a process.
//!
//! An encrypted record carries its own key, because a standalone proxy has no data keys.

use std::{
    io,
    path::{Path, PathBuf},
    sync::Arc,
    time::Duration,
};

use bytes::Bytes;
use meridian_cipher::KeyId;
use meridian_proto::meta;
use meridian_rt::disk::{Disk, RealDisk};
use meridian_storage::{Envelope, Inspection, Keyring, OpenError, RecordFile};
use meridian_topology::{ClusterMap, Database, Format, NodeId};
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
    /// Held while the file is written. `None` while nothing may be appended.
    writing: Arc<Mutex<Option<WrittenMap>>>,
}

/// The state of a file that this process has written.
struct WrittenMap {
    map: ClusterMap,
    file: RecordFile,
    /// The size of the file without its deltas.
    whole_bytes: u64,
    /// The master key of all its records.
    master: Option<KeyId>,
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
        self.decode(self.records()?)
    }

    fn records(&self) -> io::Result<Vec<Vec<u8>>> {
        Ok(RecordFile::read(&*self.disk, &self.directory, MAP_FILE)?.unwrap_or_default())
    }

    fn decode(&self, records: Vec<Vec<u8>>) -> io::Result<ClusterMap> {
        let invalid = |error: &dyn std::fmt::Display| {
            let path = self.directory.join(MAP_FILE);
            io::Error::new(io::ErrorKind::InvalidData, format!("{}: {error}", path.display()))
        };
        let mut records = records.into_iter();
        let Some(whole) = records.next() else { return Ok(ClusterMap::default()) };
        let message =
            meta::ClusterMap::decode(Bytes::from(self.decrypt(whole)?)).map_err(|error| invalid(&error))?;
        records.try_fold(ClusterMap::try_from(message).map_err(|error| invalid(&error))?, |map, record| {
            let delta = meta::MapDelta::decode(Bytes::from(self.decrypt(record)?))
                .map_err(|error| invalid(&error))?;
            delta.apply(&map).map_err(|error| invalid(&error))
        })
    }

    /// Saves a map durably. Blocks on the disk.
    pub(crate) fn save(&self, map: &ClusterMap) -> io::Result<()> {
        self.write(&mut self.writing.lock(), map)
    }

    /// Writes the saved map again if it is not encrypted as a new one would be. Blocks on the disk.
    pub(crate) fn rewrap(&self) -> io::Result<()> {
        let mut written = self.writing.lock();
        let wanted = self.keys.wrapping().map(|masters| masters.current());
        let records = self.records()?;
        if records.first().is_none_or(|whole| Envelope::master(whole) == wanted) {
            return Ok(());
        }
        *written = None;
        self.write(&mut written, &self.decode(records)?)
    }

    /// The file's path, and its master key if it is encrypted. `None` if no map was saved. Blocks on the disk.
    pub(crate) fn master(&self) -> io::Result<Option<(PathBuf, Option<KeyId>)>> {
        // Waits for a write in progress, which may still use the previous key.
        let _writing = self.writing.lock();
        Ok(self.records()?.first().map(|whole| (self.directory.join(MAP_FILE), Envelope::master(whole))))
    }

    fn write(&self, written: &mut Option<WrittenMap>, map: &ClusterMap) -> io::Result<()> {
        let masters = self.keys.wrapping();
        let master = masters.as_ref().map(|masters| masters.current());
        let record = |message: Vec<u8>| {
            let Some(masters) = &masters else { return Ok(message) };
            let mut bytes = Vec::new();
            let mut envelope = Envelope::begin(masters, &mut bytes)?;
            envelope.add(&message, &mut bytes)?;
            envelope.end(&mut bytes).map(|()| bytes)
        };
        let disk = &*self.disk;
        let directory = &self.directory;
        // After an error, the end of the file is unknown.
        let before = written
            .take()
            .filter(|before| before.master == master && before.file.bytes() < 2 * before.whole_bytes);
        if let Some(before) = before {
            let delta = record(meta::MapDelta::between(&before.map, map).encode_to_vec())?;
            let file = before.file.append(disk, directory, MAP_FILE, &delta)?;
            *written = Some(WrittenMap { map: map.clone(), file, ..before });
            return Ok(());
        }
        let whole = record(meta::ClusterMap::from(map).encode_to_vec())?;
        let file = RecordFile::create(disk, directory, MAP_FILE, &whole)?;
        *written = Some(WrittenMap { map: map.clone(), file, whole_bytes: file.bytes(), master });
        Ok(())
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

/// The node and the saved map of a data directory, which may be in use. `None` if it belongs to no cluster yet.
///
/// # Errors
/// If a start with these keys would refuse the directory for its format, its identity, its data keys or its map.
pub fn peek_data(directory: &Path, keys: Keyring) -> Result<Option<(NodeId, ClusterMap)>, OpenError> {
    let disk: Arc<dyn Disk> = Arc::new(RealDisk);
    let Some(identity) = Inspection::peek(&disk, directory, Format::NEWEST, &keys)? else { return Ok(None) };
    let map = MapFile::new(disk, directory.to_owned(), keys).load();
    let map = map.map_err(|source| OpenError::Io { path: directory.join(MAP_FILE), source })?;
    Ok(Some((NodeId(identity.node), map)))
}

/// How soon a changed map must be saved to disk.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum SaveUrgency {
    /// No need to save: only details such as leaders changed, which a restarted process rediscovers.
    Nothing,
    /// Within [`SAVE_DELAY_MAX`]: databases changed, but not their users. With many databases the map changes
    /// often, so these saves are batched.
    Soon,
    /// Before the process acts on the map.
    Now,
}

/// The longest delay before a change of urgency [`SaveUrgency::Soon`] is saved.
pub(crate) const SAVE_DELAY_MAX: Duration = Duration::from_secs(1);

impl SaveUrgency {
    pub(crate) fn of(before: &ClusterMap, after: &ClusterMap) -> SaveUrgency {
        let is_urgent = differs_in_replicas(before, after)
            || differs_in_users(before, after)
            || before.settings != after.settings;
        match (
            is_urgent,
            before.databases != after.databases || before.backups.schedule != after.backups.schedule,
        ) {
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
        || after.databases.changed_since(&before.databases).iter().any(|id| {
            before
                .databases
                .get(id)
                .is_some_and(|known| after.databases.get(id).is_none_or(|next| differs(next, known)))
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

#[cfg(test)]
mod tests {
    use std::path::Path;

    use meridian_rt::disk::SimDisk;
    use meridian_topology::{DatabaseId, Epoch, Format, ShardId, SlotMap};

    use super::*;

    fn add_database(map: &mut ClusterMap) {
        map.epoch = Epoch(map.epoch.0 + 1);
        let database = Database::new(&format!("db{}", map.epoch), SlotMap::spread(&[ShardId(1)]));
        map.databases.insert(DatabaseId(map.epoch.0 as u32), database.into());
    }

    #[test]
    fn a_change_is_appended_and_the_file_stays_within_twice_the_map() {
        let disk = SimDisk::new(1).mount();
        let directory = Path::new("/data");
        disk.create_dir_all(directory).unwrap();
        let file = MapFile::new(Arc::clone(&disk), directory.to_owned(), Keyring::default());
        let bytes = || disk.open(&directory.join(MAP_FILE), false).unwrap().len().unwrap();
        let mut map = ClusterMap { format: Format::NEWEST, ..ClusterMap::default() };
        (0..100).for_each(|_| add_database(&mut map));
        file.save(&map).unwrap();
        let mut appended = 0;
        for _ in 0..100 {
            let before = bytes();
            add_database(&mut map);
            file.save(&map).unwrap();
            appended += usize::from((before + 1..before + 200).contains(&bytes()));
            assert_eq!(file.load().unwrap(), map);
            assert!(bytes() < 2 * meta::ClusterMap::from(&map).encoded_len() as u64 + 300);
        }
        assert!(appended > 90, "{appended}");
    }
}

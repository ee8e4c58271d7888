//! Defines the period in which replicas keep a database's changes for feeds.

use crate::{ChangeDatabaseError, ClusterMap, DatabaseId};

/// A period in which every replica of every shard keeps a database's latest changes. Its consumers extend it, so it ends
/// by itself once they are gone. The position of a feed is valid within one recording.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Recording {
    /// The epoch of the first map that has it.
    pub id: u64,
    /// The first command of the meta group from this time on ends it. In Unix milliseconds.
    pub until_ms: u64,
}

impl Recording {
    /// The longest extension, in seconds.
    pub const SECONDS_MAX: u32 = 7 * 24 * 3600;
}

impl ClusterMap {
    /// Begins a database's recording, or extends it, so that it lasts `seconds` from `now_ms`, at most
    /// [`Recording::SECONDS_MAX`].
    ///
    /// # Errors
    /// If there is no such database.
    pub fn record(&mut self, id: DatabaseId, seconds: u32, now_ms: u64) -> Result<(), ChangeDatabaseError> {
        let database = self.databases.get(&id).filter(|database| !database.dropped);
        let database = database.ok_or_else(|| ChangeDatabaseError::Unknown(id.to_string()))?;
        let until_ms = now_ms.saturating_add(u64::from(seconds.min(Recording::SECONDS_MAX)) * 1000);
        let mut recording = database.recording.unwrap_or(Recording { id: self.epoch.0 + 1, until_ms });
        recording.until_ms = recording.until_ms.max(until_ms);
        self.databases.update(id, |database| database.recording = Some(recording));
        Ok(())
    }

    /// Ends the recordings that last no longer than `time_ms`, and those of dropped databases.
    pub fn end_recordings(&mut self, time_ms: u64) {
        for (id, database) in self.databases.clone().exceptional() {
            if database.recording.is_some_and(|recording| recording.until_ms <= time_ms || database.dropped) {
                self.databases.update(id, |database| database.recording = None);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{Database, Epoch, ShardId, SlotMap};

    #[test]
    fn a_recording_keeps_its_id_while_it_is_extended_and_ends_with_its_time_or_its_database() {
        let id = DatabaseId(1);
        let mut map = ClusterMap { epoch: Epoch(6), ..ClusterMap::default() };
        assert!(map.record(id, 1, 0).is_err());
        map.databases.insert(id, Database::new("shop", SlotMap::spread(&[ShardId(1)])).into());
        map.record(id, 10, 1000).unwrap();
        map.epoch = Epoch(7);
        map.record(id, 1, 2000).unwrap();
        map.end_recordings(10_999);
        assert_eq!(map.databases[&id].recording, Some(Recording { id: 7, until_ms: 11_000 }));
        map.end_recordings(11_000);
        map.record(id, u32::MAX, 0).unwrap();
        assert_eq!(map.databases[&id].recording, Some(Recording { id: 8, until_ms: 604_800_000 }));
        map.drop_database("shop").unwrap();
        map.end_recordings(0);
        assert_eq!(map.databases[&id].recording, None);
    }
}

//! The keys that a restore writes: those of a backup's file or of a point in time, narrowed by a pattern.

use std::io::Write;

use meridian_command::{REDIS_VERSION, Steps, rdb::RdbWriter};
use meridian_engine::{Dialect, Plain, RdbItem};
use meridian_rt::clock::wall_ms;

use crate::{BackupError, BackupStore, ByteThrottle, RestorePoint, SavedDatabase, read::FileReader};

/// One database of a backup, possibly with the archived changes up to a point in time.
pub struct KeySource<'s> {
    /// The store that holds the backup.
    pub store: &'s BackupStore,
    /// The name of the backup.
    pub backup: &'s str,
    /// The database's entry in the manifest.
    pub saved: &'s SavedDatabase,
    /// The point in time, whose base is that backup.
    pub point: Option<&'s mut RestorePoint>,
    /// Selects keys as the pattern of `SCAN` does, and no function libraries or search indexes.
    pub pattern: Option<&'s [u8]>,
    /// Limits the bytes that are read.
    pub throttle: &'s mut ByteThrottle,
}

impl KeySource<'_> {
    /// Streams the items to `consume`. An empty batch announces a long pause.
    pub(super) async fn read(
        &mut self,
        in_pieces: bool,
        mut consume: impl AsyncFnMut(Vec<RdbItem>) -> Result<(), BackupError>,
    ) -> Result<(), BackupError> {
        let store = self.store;
        let backup = self.backup;
        let saved = self.saved;
        let pattern = self.pattern;
        let selected = async |mut items: Vec<RdbItem>| {
            let is_pause = items.is_empty();
            items.retain(|item| pattern.is_none_or(|pattern| is_selected(item, pattern)));
            if is_pause || !items.is_empty() { consume(items).await } else { Ok(()) }
        };
        match &mut self.point {
            Some(point) => Box::pin(point.read(store, in_pieces, self.throttle, selected)).await,
            None => {
                let reader = FileReader { store, backup, saved, in_pieces, copy_to: None };
                Box::pin(reader.read(self.throttle, selected)).await
            }
        }
    }

    /// Writes an RDB file, and returns its number of keys. The keys are read twice: the header has the RDB version that
    /// their values need.
    ///
    /// # Errors
    /// If the backup or the archive is damaged, or the store or `out` fails.
    #[meridian_rt::boxed(?Send)]
    pub async fn write_file(&mut self, out: &mut dyn Write) -> Result<u64, BackupError> {
        let mut version = 0;
        let backup = self.backup;
        let saved = self.saved;
        let versions = self.read(false, async |items| {
            for item in items {
                let RdbItem::Key { key, payload, .. } = item else { continue };
                let damaged =
                    || saved.damaged(backup, format!("the key \"{}\" cannot be decoded", key.escape_ascii()));
                version =
                    version.max(Plain::of_payload(&payload).ok_or_else(damaged)?.version(Dialect::Redis));
            }
            Ok(())
        });
        versions.await?;
        let mut writer = RdbWriter::new(version.into());
        let mut keys = 0;
        out.write_all(&writer.begin(wall_ms() / 1000, REDIS_VERSION, &[])).map_err(BackupError::Output)?;
        let written = self.read(false, async |items| {
            let mut bytes = Vec::new();
            for item in items {
                keys += u64::from(matches!(item, RdbItem::Key { .. }));
                item.encode(&mut bytes);
            }
            writer.add(&bytes);
            out.write_all(&bytes).map_err(BackupError::Output)
        });
        written.await?;
        out.write_all(&writer.end()).and_then(|()| out.flush()).map_err(BackupError::Output)?;
        Ok(keys)
    }
}

fn is_selected(item: &RdbItem, pattern: &[u8]) -> bool {
    match item {
        // A budget would skip keys silently. Only the special case matches the empty key.
        RdbItem::Key { key, .. } | RdbItem::Piece { key, .. } => {
            pattern == b"*" || Steps(u64::MAX).glob(pattern, key, false)
        }
        RdbItem::Database(_) => true,
        RdbItem::Library(_) | RdbItem::Catalog(_) => false,
    }
}

//! Keeps the commands of a way back in a durable [spool](crate::spool), so that each has an offset that outlives the process.
//!
//! A frame begins with `version u8 | id | from full sync u8 | end u64 | confirmed u64 | length u32 | position`.

use std::{
    fs::{self, DirBuilder, File, TryLockError},
    io,
    os::unix::fs::DirBuilderExt,
    path::Path,
};

use bytes::{Buf, Bytes};
use meridian_engine::FeedPosition;

use super::{WayBackOptions, strays::BALANCES_FILE};
use crate::{
    folder::unless_missing,
    spool::{Cursor, FrameState, Spool, SpoolOptions, delete_spool},
};

const VERSION: u8 = 1;
const ID_BYTES: usize = 40;
const LOCK: &str = "lock";

/// The state of a spool after a frame.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct SpoolState {
    /// The replication id. Offsets of different ids have nothing in common.
    pub(super) id: String,
    /// Whether offset 0 is a full sync, not the cutover.
    pub(super) is_from_full_sync: bool,
    /// The offset of the oldest command that is kept. It is not part of a frame.
    pub(super) start: u64,
    /// The bytes of all commands so far.
    pub(super) end: u64,
    /// The other server has the commands up to this offset.
    pub(super) confirmed: u64,
    /// The feed's position at `end`.
    pub(super) position: FeedPosition,
}

impl FrameState for SpoolState {
    fn end(&self) -> u64 {
        self.end
    }

    fn is_same_stream(&self, other: &SpoolState) -> bool {
        self.id == other.id
    }

    fn encode(&self) -> Vec<u8> {
        let position = self.position.encode();
        let mut body = vec![VERSION];
        body.extend(self.id.as_bytes());
        body.push(self.is_from_full_sync.into());
        body.extend([self.end, self.confirmed].map(u64::to_le_bytes).concat());
        body.extend((position.len() as u32).to_le_bytes());
        body.extend(position);
        body
    }

    fn decode(mut body: Bytes) -> Option<(SpoolState, Bytes)> {
        if body.try_get_u8().ok()? != VERSION {
            return None;
        }
        let id = String::from_utf8(body.get(..ID_BYTES)?.to_vec()).ok()?;
        body.advance(ID_BYTES);
        let is_from_full_sync = body.try_get_u8().ok()? != 0;
        let end = body.try_get_u64_le().ok()?;
        let confirmed = body.try_get_u64_le().ok()?;
        let length = body.try_get_u32_le().ok()? as usize;
        let position = FeedPosition::decode(body.get(..length)?).ok()?;
        Some((SpoolState { id, is_from_full_sync, start: 0, end, confirmed, position }, body.slice(length..)))
    }
}

#[derive(Debug)]
pub(super) struct CommandSpool {
    spool: Spool<SpoolState>,
    _lock: File,
}

fn lock(folder: &Path) -> io::Result<File> {
    let file = File::create(folder.join(LOCK))?;
    match file.try_lock() {
        Ok(()) => Ok(file),
        Err(TryLockError::WouldBlock) => Err(io::Error::other("another process uses it")),
        Err(TryLockError::Error(error)) => Err(error),
    }
}

fn spool_options(options: &WayBackOptions) -> SpoolOptions {
    let WayBackOptions { folder, spool_bytes_max, key, .. } = options.clone();
    SpoolOptions { folder, bytes_max: spool_bytes_max, key, is_durable: true }
}

impl CommandSpool {
    /// Creates a spool without commands, which replaces an earlier one.
    pub(super) fn create(options: &WayBackOptions, state: SpoolState) -> io::Result<CommandSpool> {
        DirBuilder::new().recursive(true).mode(0o700).create(&options.folder)?;
        File::open(options.folder.join(".."))?.sync_all()?;
        let _lock = lock(&options.folder)?;
        Ok(CommandSpool { spool: Spool::create(spool_options(options), state)?, _lock })
    }

    pub(super) fn open(options: &WayBackOptions) -> io::Result<CommandSpool> {
        let _lock = lock(&options.folder)?;
        Ok(CommandSpool { spool: Spool::open(spool_options(options))?, _lock })
    }

    /// Deletes the spool's files, and the folder if nothing else is in it.
    pub(super) fn delete(folder: &Path) -> io::Result<()> {
        if !folder.try_exists()? {
            return Ok(());
        }
        delete_spool(folder)?;
        [BALANCES_FILE, LOCK]
            .iter()
            .try_for_each(|name| unless_missing(fs::remove_file(folder.join(name))))?;
        if fs::read_dir(folder)?.next().is_none() { fs::remove_dir(folder) } else { Ok(()) }
    }

    pub(super) fn state(&self) -> SpoolState {
        SpoolState { start: self.spool.start(), ..self.spool.state().clone() }
    }

    /// Whether further commands may be appended.
    pub(super) fn has_room(&self) -> bool {
        !self.spool.is_full() || self.spool.state().confirmed >= self.spool.state().end
    }

    /// Begins anew with another id, atomically.
    pub(super) fn replace(&mut self, state: SpoolState) -> io::Result<()> {
        self.spool = Spool::create(self.spool.options().clone(), state)?;
        Ok(())
    }

    /// Appends commands and the position after them durably. Deletes confirmed files beyond the limit.
    pub(super) fn append(
        &mut self,
        commands: &[u8],
        position: Option<FeedPosition>,
        confirmed: u64,
    ) -> io::Result<()> {
        let before = self.spool.state();
        let position = position.unwrap_or_else(|| before.position.clone());
        let state =
            SpoolState { end: before.end + commands.len() as u64, confirmed, position, ..before.clone() };
        if state != *before {
            self.spool.append(state, commands)?;
        }
        while self.spool.is_full() && self.spool.delete_oldest(confirmed)? {}
        Ok(())
    }

    /// See [`Spool::read`].
    pub(super) fn read(&self, cursor: &mut Cursor) -> io::Result<(u64, Bytes)> {
        self.spool.read(cursor)
    }
}

#[cfg(test)]
mod tests {
    use meridian_engine::{Dialect, ReplayBase};
    use meridian_topology::{ShardId, all_slots};

    use super::{super::first_state, *};

    fn position(index: u64) -> FeedPosition {
        FeedPosition::new(
            1,
            &[ReplayBase { shard: ShardId(1), index, slot_version: 1, slots: vec![all_slots()] }],
        )
        .unwrap()
    }

    fn options(folder: &Path, spool_bytes_max: u64) -> WayBackOptions {
        WayBackOptions {
            folder: folder.to_owned(),
            dialect: Dialect::Redis,
            db_count: 16,
            spool_bytes_max,
            key: None,
        }
    }

    fn read_all(spool: &CommandSpool, offset: u64) -> Vec<u8> {
        let mut cursor = Cursor::at(offset);
        let mut all = Vec::new();
        while cursor.offset() < spool.state().end {
            all.extend_from_slice(&spool.read(&mut cursor).unwrap().1);
        }
        all
    }

    #[test]
    fn a_torn_last_frame_is_cut_off_and_damage_before_it_is_an_error() {
        let folder = tempfile::tempdir().unwrap();
        let mut spool =
            CommandSpool::create(&options(folder.path(), 1 << 20), first_state(position(0), false)).unwrap();
        assert!(
            CommandSpool::open(&options(folder.path(), 1 << 20))
                .unwrap_err()
                .to_string()
                .contains("another process")
        );
        spool.append(b"first", Some(position(1)), 0).unwrap();
        let state = spool.state();
        let file = folder.path().join("000000000001.spool");
        let whole = fs::read(&file).unwrap().len();
        spool.append(b"second", Some(position(2)), 5).unwrap();
        drop(spool);
        let bytes = fs::read(&file).unwrap();
        for length in (whole..bytes.len()).step_by(13) {
            fs::write(&file, &bytes[..length]).unwrap();
            let mut spool = CommandSpool::open(&options(folder.path(), 1 << 20)).unwrap();
            assert_eq!(spool.state(), state);
            spool.append(b"other", None, 0).unwrap();
            assert_eq!(read_all(&spool, 2), b"firstother");
        }
        let mut flipped = bytes;
        flipped[whole - 1] ^= 1;
        fs::write(&file, flipped).unwrap();
        assert_eq!(
            CommandSpool::open(&options(folder.path(), 1 << 20)).unwrap_err().kind(),
            io::ErrorKind::InvalidData
        );
    }

    #[test]
    fn only_confirmed_commands_are_deleted_at_the_limit_and_a_new_id_replaces_all() {
        let folder = tempfile::tempdir().unwrap();
        let mut spool =
            CommandSpool::create(&options(folder.path(), 4000), first_state(position(0), false)).unwrap();
        for number in 0..5 {
            assert_eq!(spool.has_room(), number < 4);
            spool.append(&[number; 1000], Some(position(number.into())), 0).unwrap();
        }
        assert_eq!((spool.state().start, read_all(&spool, 0).len()), (0, 5000));
        spool.append(b"", None, 2500).unwrap();
        drop(spool);
        let mut spool = CommandSpool::open(&options(folder.path(), 4000)).unwrap();
        assert!(spool.has_room() && spool.read(&mut Cursor::at(1999)).is_err());
        assert_eq!(
            (spool.state().start, spool.state().confirmed, spool.state().position),
            (2000, 2500, position(4))
        );
        assert_eq!(read_all(&spool, 2500), [[2; 1000], [3; 1000], [4; 1000]].concat());
        let next = first_state(position(9), true);
        spool.replace(next.clone()).unwrap();
        drop(spool);
        assert_eq!(CommandSpool::open(&options(folder.path(), 4000)).unwrap().state(), next);
        (0..2).for_each(|_| CommandSpool::delete(folder.path()).unwrap());
        assert!(!folder.path().exists());
    }
}

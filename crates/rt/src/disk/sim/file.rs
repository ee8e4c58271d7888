//! An open file of a simulated disk.

use std::{io, path::PathBuf, sync::Arc};

use parking_lot::Mutex;

use super::{DiskChange, Mount, dead, inode::Inode};
use crate::disk::File;

pub(super) struct SimFile {
    pub(super) mount: Mount,
    /// The path by which it was opened.
    pub(super) path: PathBuf,
    pub(super) inode: Arc<OpenInode>,
}

/// An inode for as long as one file has it open.
pub(super) type OpenInode = Arc<Mutex<Inode>>;

impl File for SimFile {
    fn read_at(&self, buffer: &mut [u8], offset: u64) -> io::Result<usize> {
        let _world = self.mount.world()?;
        Ok(self.inode.lock().read(buffer, offset))
    }

    fn write_at(&self, bytes: &[u8], offset: u64) -> io::Result<()> {
        let world = self.mount.change(DiskChange::Write, &self.path)?;
        let growth = self.inode.lock().growth(offset + bytes.len() as u64);
        let room = world.check_room(growth);
        let mut inode = self.inode.lock();
        if room.is_err() {
            // Like a real disk, a full one still writes the part that fits within the file's current length.
            let fits = inode.len().saturating_sub(offset).min(bytes.len() as u64) as usize;
            inode.write(&bytes[..fits], offset);
            return room;
        }
        inode.write(bytes, offset);
        Ok(())
    }

    fn sync(&self) -> io::Result<()> {
        let mut world = self.mount.change(DiskChange::Sync, &self.path)?;
        while world.syncs_held {
            self.mount.shared.released.wait(&mut world);
            if world.life != self.mount.life {
                return Err(dead());
            }
        }
        world.syncs += 1;
        let fails = world.fails(&self.inode);
        let mut inode = self.inode.lock();
        if fails {
            inode.fail_sync();
            return Err(io::Error::other("simulated sync error"));
        }
        inode.sync();
        Ok(())
    }

    fn drop_cached(&self) -> io::Result<()> {
        let mut world = self.mount.world()?;
        self.inode.lock().drop_cached(&mut world.draw);
        Ok(())
    }

    fn len(&self) -> io::Result<u64> {
        let _world = self.mount.world()?;
        Ok(self.inode.lock().len())
    }

    fn set_len(&self, length: u64) -> io::Result<()> {
        let world = self.mount.change(DiskChange::Resize, &self.path)?;
        let growth = self.inode.lock().growth(length);
        world.check_room(growth)?;
        self.inode.lock().set_len(length);
        Ok(())
    }
}

//! An in-memory disk that simulates the data loss of a real disk in a crash.
//!
//! All synced data survives [`SimDisk::crash`]. The seed decides the fate of each unsynced write: it is kept, lost,
//! cut at any byte, or reduced to any subset of its sectors. Of a directory's unsynced changes, a prefix survives.
//! Names and contents become durable independently, so a synced file may vanish if its directory was not synced.

mod file;
mod inode;
mod interception;

use std::{
    collections::{BTreeMap, BTreeSet},
    io,
    path::{Path, PathBuf},
    sync::{Arc, Weak},
    time::Duration,
};

use parking_lot::{Condvar, Mutex, MutexGuard};

pub use self::interception::{DiskChange, DiskFault, Interceptor};
use self::{
    file::{OpenInode, SimFile},
    inode::{Directory, Draw, Inode},
};
use super::{Disk, File, Lock, Space};

/// The disk of one simulated host; clones are the same disk.
#[derive(Clone)]
pub struct SimDisk(Arc<SimDiskState>);

struct SimDiskState {
    world: Mutex<World>,
    released: Condvar,
}

struct World {
    draw: Draw,
    /// Incremented by every crash or kill. Mounts and files that were opened before then fail.
    life: u64,
    directories: BTreeMap<PathBuf, Directory>,
    locks: BTreeSet<PathBuf>,
    capacity: Option<u64>,
    failing: Option<PathBuf>,
    sync_delay: Duration,
    syncs_held: bool,
    syncs: u64,
    crash_after: Option<u64>,
    refused: Option<PathBuf>,
    interceptor: Option<Interceptor>,
    /// The open files, if deleted ones take space.
    open: Option<Vec<Weak<OpenInode>>>,
}

impl SimDisk {
    /// An empty disk. The seed decides which unsynced changes survive a crash.
    pub fn new(seed: u64) -> SimDisk {
        let world = World {
            draw: Draw(seed),
            life: 0,
            directories: BTreeMap::new(),
            locks: BTreeSet::new(),
            capacity: None,
            failing: None,
            sync_delay: Duration::ZERO,
            syncs_held: false,
            syncs: 0,
            crash_after: None,
            refused: None,
            interceptor: None,
            open: None,
        };
        SimDisk(Arc::new(SimDiskState { world: Mutex::new(world), released: Condvar::new() }))
    }

    /// A host's view of the disk, valid until the next crash or kill.
    pub fn mount(&self) -> Arc<dyn Disk> {
        let life = self.0.world.lock().life;
        Arc::new(Mount { shared: self.0.clone(), life })
    }

    /// Simulates a power failure: unsynced changes may be lost or torn, and all mounts and open files become invalid.
    pub fn crash(&self) {
        self.0.world.lock().crash();
        self.0.released.notify_all();
    }

    /// Simulates killing the process: all mounts and open files become invalid, but even unsynced changes are kept.
    pub fn kill(&self) {
        self.0.world.lock().end_life();
        self.0.released.notify_all();
    }

    /// Allows `changes` more changes or syncs, and crashes instead of performing the next one.
    pub fn crash_after(&self, changes: u64) {
        self.0.world.lock().crash_after = Some(changes);
    }

    /// Limits the total size of all files. Growing beyond it fails with [`io::ErrorKind::StorageFull`].
    pub fn set_capacity(&self, bytes: Option<u64>) {
        self.0.world.lock().capacity = bytes;
    }

    /// Lets the files that are opened from now on keep their space after they are deleted, until they are closed.
    pub fn count_deleted_files(&self) {
        self.0.world.lock().open.get_or_insert_default();
    }

    /// The size of the files that are deleted and [still take space](SimDisk::count_deleted_files).
    pub fn deleted_bytes(&self) -> u64 {
        self.0.world.lock().deleted_bytes()
    }

    /// Shows every change and sync to `interceptor`, also after a crash. `None` ends that.
    pub fn intercept(&self, interceptor: Option<Interceptor>) {
        self.0.world.lock().interceptor = interceptor;
    }

    /// Makes the next sync of a file fail. The affected writes stay readable, but no later sync makes them durable.
    pub fn fail_sync(&self, path: &Path) {
        self.0.world.lock().failing = Some(path.to_owned());
    }

    /// Makes opening this file or folder fail, as if the process had run out of file descriptors. `None` clears the fault.
    pub fn refuse(&self, path: Option<&Path>) {
        self.0.world.lock().refused = path.map(Path::to_owned);
    }

    /// Sets how long a sync takes.
    pub fn set_sync_delay(&self, delay: Duration) {
        self.0.world.lock().sync_delay = delay;
    }

    /// Blocks all file syncs until it is called with `false`. Not for simulations, which have only one thread.
    pub fn hold_syncs(&self, held: bool) {
        self.0.world.lock().syncs_held = held;
        self.0.released.notify_all();
    }

    /// The number of file syncs so far.
    pub fn syncs(&self) -> u64 {
        self.0.world.lock().syncs
    }
}

/// The disks of all simulated hosts; they outlive the hosts.
#[derive(Clone)]
pub struct SimDisks(Arc<Mutex<Hosts>>);

struct Hosts {
    draw: Draw,
    disks: BTreeMap<String, SimDisk>,
}

impl SimDisks {
    /// An empty set of disks. Each disk's seed is derived from `seed`.
    pub fn new(seed: u64) -> SimDisks {
        SimDisks(Arc::new(Mutex::new(Hosts { draw: Draw(seed), disks: BTreeMap::new() })))
    }

    /// The disk of a host, empty at first.
    pub fn host(&self, name: &str) -> SimDisk {
        let mut hosts = self.0.lock();
        if let Some(disk) = hosts.disks.get(name) {
            return disk.clone();
        }
        let disk = SimDisk::new(hosts.draw.next());
        hosts.disks.insert(name.to_owned(), disk.clone());
        disk
    }
}

impl World {
    fn crash(&mut self) {
        for directory in self.directories.values_mut() {
            directory.crash(&mut self.draw);
        }
        self.end_life();
    }

    fn end_life(&mut self) {
        self.life += 1;
        self.locks.clear();
        self.crash_after = None;
        if let Some(open) = &mut self.open {
            open.clear();
        }
    }

    /// Asks the interceptor, and counts down to a scheduled crash. Called before each change and sync.
    fn step(&mut self, change: DiskChange, path: &Path) -> io::Result<()> {
        match self.interceptor.as_mut().and_then(|interceptor| interceptor(change, path)) {
            Some(DiskFault::Error) => return Err(io::Error::other("simulated disk error")),
            Some(DiskFault::PowerCut) => self.crash_after = Some(0),
            None => {}
        }
        match &mut self.crash_after {
            Some(0) => {
                self.crash();
                Err(dead())
            }
            Some(left) => {
                *left -= 1;
                Ok(())
            }
            None => Ok(()),
        }
    }

    fn directory(&mut self, path: &Path) -> io::Result<(&mut Directory, String)> {
        let name = path.file_name().ok_or(io::ErrorKind::InvalidInput)?.to_string_lossy().into_owned();
        let parent = path.parent().ok_or(io::ErrorKind::InvalidInput)?;
        let directory = self.directories.get_mut(parent).ok_or(io::ErrorKind::NotFound)?;
        Ok((directory, name))
    }

    /// Whether this sync of a file has an injected failure. A match consumes the failure.
    fn fails(&mut self, file: &Arc<Mutex<Inode>>) -> bool {
        let Some(path) = self.failing.take() else { return false };
        let found = self.directory(&path).ok().and_then(|(directory, name)| directory.get(&name));
        let fails = found.is_some_and(|found| Arc::ptr_eq(&found, file));
        if !fails {
            self.failing = Some(path);
        }
        fails
    }

    fn check_open(&self, path: &Path) -> io::Result<()> {
        if self.refused.as_deref() == Some(path) {
            return Err(io::Error::other("simulated: too many open files"));
        }
        Ok(())
    }

    fn space(&self) -> Space {
        let Some(total) = self.capacity else { return Space { total: u64::MAX, free: u64::MAX } };
        let used: u64 = self.directories.values().map(Directory::bytes).sum();
        Space { total, free: total.saturating_sub(used + self.deleted_bytes()) }
    }

    fn deleted_bytes(&self) -> u64 {
        let open = self.open.iter().flatten().filter_map(Weak::upgrade);
        let deleted = open.filter(|inode| !self.directories.values().any(|directory| directory.has(inode)));
        let sizes: BTreeMap<_, u64> =
            deleted.map(|inode| (Arc::as_ptr(&*inode), inode.lock().len())).collect();
        sizes.values().sum()
    }

    fn check_room(&self, growth: u64) -> io::Result<()> {
        let full = growth > 0 && growth > self.space().free;
        if full { Err(io::ErrorKind::StorageFull.into()) } else { Ok(()) }
    }
}

fn dead() -> io::Error {
    io::Error::other("the simulated host has crashed")
}

struct Mount {
    shared: Arc<SimDiskState>,
    life: u64,
}

impl Mount {
    fn world(&self) -> io::Result<MutexGuard<'_, World>> {
        let world = self.shared.world.lock();
        if world.life == self.life { Ok(world) } else { Err(dead()) }
    }

    fn change(&self, change: DiskChange, path: &Path) -> io::Result<MutexGuard<'_, World>> {
        let mut world = self.world()?;
        world.step(change, path)?;
        Ok(world)
    }
}

impl Disk for Mount {
    fn create_dir_all(&self, path: &Path) -> io::Result<()> {
        let mut world = self.change(DiskChange::Create, path)?;
        for ancestor in path.ancestors() {
            world.directories.entry(ancestor.to_owned()).or_default();
        }
        Ok(())
    }

    fn list(&self, path: &Path) -> io::Result<Vec<String>> {
        let world = self.world()?;
        let directory = world.directories.get(path).ok_or(io::ErrorKind::NotFound)?;
        Ok(directory.names())
    }

    fn open(&self, path: &Path, create: bool) -> io::Result<Box<dyn File>> {
        let mut world = self.world()?;
        world.check_open(path)?;
        let (directory, name) = world.directory(path)?;
        let inode = match directory.get(&name) {
            Some(inode) => inode,
            None if create => {
                world.step(DiskChange::Create, path)?;
                let (directory, name) = world.directory(path)?;
                directory.create(name)
            }
            None => return Err(io::ErrorKind::NotFound.into()),
        };
        let inode = Arc::new(inode);
        if let Some(open) = &mut world.open {
            open.retain(|inode| inode.strong_count() > 0);
            open.push(Arc::downgrade(&inode));
        }
        drop(world);
        let mount = Mount { shared: self.shared.clone(), life: self.life };
        Ok(Box::new(SimFile { mount, path: path.to_owned(), inode }))
    }

    fn rename(&self, from: &Path, to: &Path) -> io::Result<()> {
        if from.parent() != to.parent() {
            return Err(io::ErrorKind::CrossesDevices.into());
        }
        let mut world = self.change(DiskChange::Rename, from)?;
        let (_, to) = world.directory(to)?;
        let (directory, from) = world.directory(from)?;
        directory.rename(from, to)
    }

    fn remove(&self, path: &Path) -> io::Result<()> {
        let mut world = self.change(DiskChange::Remove, path)?;
        let (directory, name) = world.directory(path)?;
        directory.remove(name)
    }

    fn sync_dir(&self, path: &Path) -> io::Result<()> {
        let mut world = self.change(DiskChange::Sync, path)?;
        world.check_open(path)?;
        world.directories.get_mut(path).ok_or(io::ErrorKind::NotFound)?.sync();
        Ok(())
    }

    fn space(&self, _: &Path) -> io::Result<Space> {
        Ok(self.world()?.space())
    }

    fn lock(&self, path: &Path) -> io::Result<Box<dyn Lock>> {
        drop(self.open(path, true)?);
        let mut world = self.world()?;
        if !world.locks.insert(path.to_owned()) {
            return Err(io::ErrorKind::WouldBlock.into());
        }
        drop(world);
        let mount = Mount { shared: self.shared.clone(), life: self.life };
        Ok(Box::new(SimLock { mount, path: path.to_owned() }))
    }

    fn is_simulated(&self) -> bool {
        true
    }

    fn sync_delay(&self) -> Duration {
        self.shared.world.lock().sync_delay
    }
}

struct SimLock {
    mount: Mount,
    path: PathBuf,
}

impl Lock for SimLock {}

impl Drop for SimLock {
    fn drop(&mut self) {
        if let Ok(mut world) = self.mount.world() {
            world.locks.remove(&self.path);
        }
    }
}

#[cfg(test)]
mod tests;

//! Keeps the writes of a migration within the memory of the nodes, by the [admission](meridian_admin::admission) of a restore.
//! Where a restore would fail, a migration waits.

use std::{
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering::Relaxed},
    },
    time::Duration,
};

use meridian_backup::{BackupError, BackupEvent, BackupReporter, Reservations, write_credit};
use meridian_engine::RdbItem;
use meridian_rt::{Backoff, Retry};
use meridian_topology::DatabaseId;
use meridian_transfer::{FollowError, key_weight};
use parking_lot::Mutex;

use crate::{
    MigrateEvent, MigrateReporter, TargetCluster,
    error::{MigrateError, Result},
    worker::Problem,
};

const ROOM_BACKOFF: Backoff = Backoff::new(Duration::from_millis(10), Duration::from_millis(500));

/// Grants the writes of all streams of a migration, as far as the last reading of the nodes has room for them.
pub(crate) struct RoomGuard {
    cluster: TargetCluster,
    database: DatabaseId,
    reporter: BackupReporter,
    reservations: Reservations,
    /// The weight that may still be written. It does not expire, because a reading may wait for a node that is down, and
    /// would then raise the lag at any rate of writes.
    credit: AtomicU64,
    /// Held during a reading, so that an older one never replaces a newer one.
    reading: Mutex<()>,
}

impl RoomGuard {
    /// A guard without credit. `reporter` gets the warnings about nodes that do not report their memory.
    pub(crate) fn new(
        cluster: &TargetCluster,
        database: DatabaseId,
        reporter: &MigrateReporter,
    ) -> RoomGuard {
        let reporter = Arc::clone(reporter);
        RoomGuard {
            cluster: cluster.clone(),
            database,
            reporter: BackupReporter::new(move |event| {
                if let BackupEvent::Note(line) = event {
                    reporter(MigrateEvent::Note(line.to_owned()));
                }
            }),
            reservations: Reservations::default(),
            credit: AtomicU64::new(0),
            reading: Mutex::new(()),
        }
    }

    /// Whether an item of this weight may be written without a new reading.
    pub(crate) fn spend(&self, weight: u64) -> bool {
        self.credit.try_update(Relaxed, Relaxed, |left| left.checked_sub(weight)).is_ok()
    }

    /// Waits until the nodes have room for an item of this weight, and shows the wait as `problem`. The caller must have
    /// committed its earlier writes.
    ///
    /// # Errors
    /// The error of `check`, which is called between the readings, or [`FollowError::Gone`].
    pub(crate) fn renew(&self, weight: u64, problem: &Problem, check: &dyn Fn() -> Result<()>) -> Result<()> {
        let mut retry = Retry::forever(ROOM_BACKOFF);
        loop {
            match self.read(weight) {
                Ok(()) => {
                    problem.clear();
                    return Ok(());
                }
                Err(BackupError::NodeTooSmall { node, needed, limit, .. }) => problem.set(&format!(
                    "node {node} is nearly full, with {needed} bytes of its memory, `maxdata` or `maxmemory` of {limit}: the migration waits until you raise `maxdata` or `maxmemory` or free memory"
                )),
                Err(BackupError::DatabaseDropped) => return Err(FollowError::Gone.into()),
                Err(error) => return Err(MigrateError::failed(error)),
            }
            check()?;
            retry.wait_with(std::thread::sleep);
        }
    }

    fn read(&self, weight: u64) -> std::result::Result<(), BackupError> {
        let _reading = self.reading.lock();
        let clients = self.cluster.backup_clients();
        let credit = write_credit(&clients, self.database, weight, &self.reservations, &self.reporter);
        let credit = self.cluster.runtime.block_on(credit);
        self.credit.store(*credit.as_ref().unwrap_or(&0), Relaxed);
        credit.map(drop)
    }
}

/// The weight of an item of a snapshot. Only keys count.
pub(crate) fn item_weight(item: &RdbItem) -> u64 {
    match item {
        RdbItem::Key { key, payload, .. } | RdbItem::Piece { key, payload, .. } => key_weight(key, payload),
        RdbItem::Database(_) | RdbItem::Library(_) | RdbItem::Catalog(_) => 0,
    }
}

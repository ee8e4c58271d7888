//! Decides which commands enter the log of a shard while disk space is short.
//!
//! On a full disk, the command table gives each record a [`Need`]. A batch of which nothing may run is refused, which takes
//! no log space. In any other, the refused commands are replaced by their error, so that each fails alone.

use std::sync::atomic::{AtomicBool, AtomicU64, Ordering::Relaxed};

use bytes::Bytes;
use meridian_command::{
    EngineCommand, Flags, Route,
    wire::{self, Record, Records},
};
use meridian_router::local::{BatchOutcome, refusal_record};

/// The value of the limits when there is no limit.
const UNLIMITED: u64 = u64::MAX;
/// About the bytes of log that a batch takes besides its commands, if it has an entry of its own.
const ENTRY_OVERHEAD_BYTES: u64 = 200;

/// The limits of a shard's log until its free space is next polled.
#[derive(Clone, Copy, Debug)]
pub(crate) struct LogLimits {
    /// Bytes of any commands that the log accepts; `None` for no limit.
    pub(crate) room: Option<u64>,
    /// Once `room` is used up: the bytes of the largest batch still accepted, provided that it adds no data.
    pub(crate) reserve: u64,
    /// A batch of more bytes is refused. A smaller one without room is retried, since another node may soon lead or a
    /// snapshot may free space.
    pub(crate) largest: u64,
    /// Whether reads may use the reserve too.
    pub(crate) admits_reads: bool,
}

/// The claim of a record on a full disk. That of a transaction is the greatest of its commands'.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Need {
    /// It changes no data, and is logged for its order or its locks.
    Reads,
    /// It may free space, or ends something that has begun.
    Frees,
    /// It may add data.
    Grows,
}

impl Need {
    /// `may_write` judges a script whose command permits writes.
    fn of(call: &Record<'_>, may_write: &impl Fn(&Record<'_>) -> bool) -> Need {
        if let Some((_, inner)) = wire::unfenced(call) {
            return Need::of(&inner, may_write);
        }
        if let Some(inner) = wire::inner_batch(call) {
            let needs = Records::new(inner).flatten().map(|one| Need::of(&one, may_write));
            return needs.max().unwrap_or(Need::Reads);
        }
        let spec = call.head.command.spec();
        match call.head.command {
            // It carries a value from another shard.
            EngineCommand::TxPut => Need::Grows,
            // A session cannot go on without the stand-in of a refused write.
            EngineCommand::Answer if call.bytes != refusal_record() => Need::Reads,
            _ if !spec.is_write() => Need::Reads,
            _ if spec.route == Route::Script && !may_write(call) => Need::Reads,
            _ if spec.route == Route::Script || spec.flags.contains(Flags::DENYOOM) => Need::Grows,
            _ => Need::Frees,
        }
    }
}

/// The current [`LogLimits`] of a replica, and their use.
#[derive(Debug)]
pub(crate) struct LogSpace {
    room: AtomicU64,
    reserve: AtomicU64,
    largest: AtomicU64,
    admits_reads: AtomicBool,
    /// Bytes of the reserve that reads and refusals have taken since the limits were set.
    read_bytes: AtomicU64,
}

impl Default for LogSpace {
    fn default() -> LogSpace {
        LogSpace {
            room: UNLIMITED.into(),
            reserve: UNLIMITED.into(),
            largest: UNLIMITED.into(),
            admits_reads: true.into(),
            read_bytes: AtomicU64::new(0),
        }
    }
}

impl LogSpace {
    /// Sets the limits. Returns the bytes of the reserve that reads and refusals have taken under the previous ones.
    pub(crate) fn limit(&self, limits: LogLimits) -> u64 {
        self.reserve.store(limits.reserve, Relaxed);
        self.largest.store(limits.largest, Relaxed);
        self.admits_reads.store(limits.admits_reads, Relaxed);
        self.room.store(limits.room.unwrap_or(UNLIMITED), Relaxed);
        self.read_bytes.swap(0, Relaxed)
    }

    /// Whether every command that may add data is refused.
    pub(super) fn is_full(&self) -> bool {
        self.largest.load(Relaxed) == 0
    }

    pub(super) fn admits_reads(&self) -> bool {
        self.admits_reads.load(Relaxed)
    }

    /// Takes the space for reads of `bytes` that belong to no session. Returns false if the rest is kept for deletions.
    pub(super) fn admit_read(&self, bytes: usize) -> bool {
        if self.room.load(Relaxed) != 0 {
            return true;
        }
        if self.admits_reads() {
            self.read_bytes.fetch_add(bytes as u64 + ENTRY_OVERHEAD_BYTES, Relaxed);
        }
        self.admits_reads()
    }

    /// Takes the space for a batch. Its refused commands may be replaced by their error. `may_write`
    /// judges a script whose command permits writes.
    ///
    /// # Errors
    /// `Busy` if the batch may soon fit, and otherwise `DiskFull`.
    #[inline]
    pub(super) fn admit(
        &self,
        commands: &mut Bytes,
        may_write: impl Fn(&Record<'_>) -> bool,
    ) -> Result<(), BatchOutcome> {
        if self.room.load(Relaxed) == UNLIMITED {
            return Ok(());
        }
        let bytes = commands.len() as u64;
        let fits = bytes <= self.largest.load(Relaxed);
        // The last batch admitted may exceed the remaining room.
        let take = |room: u64| (room > 0 && fits).then(|| room.saturating_sub(bytes));
        if self.room.try_update(Relaxed, Relaxed, take).is_ok() {
            return Ok(());
        }
        let needs: Vec<Need> =
            Records::new(commands).flatten().map(|call| Need::of(&call, &may_write)).collect();
        let refusal = if fits { BatchOutcome::Busy } else { BatchOutcome::DiskFull };
        let only_frees = needs.iter().all(|need| *need == Need::Frees);
        if !only_frees && !self.admits_reads() {
            return Err(refusal);
        }
        if needs.contains(&Need::Grows) {
            if fits || needs.iter().all(|need| *need == Need::Grows) {
                return Err(refusal);
            }
            let calls = Records::new(commands).flatten().zip(needs);
            let kept =
                calls.map(|(call, need)| if need == Need::Grows { refusal_record() } else { call.bytes });
            *commands = kept.collect::<Vec<_>>().concat().into();
        }
        let bytes = commands.len() as u64;
        if bytes > self.reserve.load(Relaxed) {
            return Err(refusal);
        }
        if !only_frees {
            self.read_bytes.fetch_add(bytes + ENTRY_OVERHEAD_BYTES, Relaxed);
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use meridian_command::EngineCommand as C;

    use super::*;

    const FULL: LogLimits = LogLimits { room: Some(0), reserve: 1000, largest: 0, admits_reads: true };

    fn admitted(limits: LogLimits, records: &[&[u8]]) -> Result<Bytes, BatchOutcome> {
        let space = LogSpace::default();
        space.limit(limits);
        let mut commands = records.concat().into();
        space.admit(&mut commands, |call| call.args().get(1) != Some(&b"reads"[..])).map(|()| commands)
    }

    fn call(command: C) -> Bytes {
        wire::record(command, &[b"key", b"word"])
    }

    #[test]
    fn a_wrapper_is_admitted_if_all_its_commands_are() {
        let wrappers: [fn(&[u8]) -> Bytes; 4] = [
            Bytes::copy_from_slice,
            |inner| wire::record(C::ExecuteAll, &[b"", &[&call(C::Get)[..], inner].concat()]),
            |inner| wire::record(C::TxPrepare, &[b"", inner, b"", b""]),
            |inner| wire::record(C::ExecuteOnce, &[b"key", b"", &wire::record(C::ExecuteAll, &[b"", inner])]),
        ];
        let no_writes = wire::record(C::Fcall, &[b"0-9", b"reads", b"0"]);
        for wrap in wrappers {
            let plain = [C::Get, C::Keys, C::EvalRo, C::FcallRo, C::Del, C::Rpop, C::Flushdb, C::WatchKeys];
            for record in plain.map(call).iter().chain([&no_writes]).map(|inner| wrap(inner)) {
                assert_eq!(admitted(FULL, &[&record]), Ok(record));
            }
            for record in [C::Set, C::Lpush, C::Eval, C::Fcall, C::TxPut].map(|command| wrap(&call(command)))
            {
                assert_eq!(admitted(FULL, &[&record]), Err(BatchOutcome::DiskFull), "{record:?}");
            }
        }
    }

    #[test]
    fn a_refused_command_of_a_pipeline_fails_alone() {
        let [pop, push, get] = [C::Rpop, C::Lpush, C::Get].map(call);
        assert_eq!(
            admitted(FULL, &[&pop, &push, &get]),
            Ok([&pop[..], refusal_record(), &get].concat().into())
        );
        assert_eq!(admitted(FULL, &[&push, &push]), Err(BatchOutcome::DiskFull), "it takes no space");
        let handing_over = LogLimits { largest: u64::MAX, ..FULL };
        assert_eq!(admitted(handing_over, &[&pop, &push]), Err(BatchOutcome::Busy));
    }

    #[test]
    fn reads_through_a_quorum_count_towards_the_allowance() {
        let space = LogSpace::default();
        assert!(space.admit_read(10));
        assert_eq!(space.limit(FULL), 0);
        assert!(space.admit_read(10));
        assert_eq!(space.limit(LogLimits { admits_reads: false, ..FULL }), 10 + ENTRY_OVERHEAD_BYTES);
        assert!(!space.admit_read(10));
    }

    #[test]
    fn the_last_of_the_reserve_is_for_deletions() {
        let limits = LogLimits { admits_reads: false, ..FULL };
        assert_eq!(admitted(limits, &[&call(C::EvalRo)]), Err(BatchOutcome::DiskFull));
        admitted(limits, &[&call(C::Del), refusal_record()]).expect("both may use it");
        assert_eq!(admitted(LogLimits { reserve: 1, ..FULL }, &[&call(C::Del)]), Err(BatchOutcome::DiskFull));
    }
}

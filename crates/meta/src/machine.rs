//! The meta group's state machine: applies commands to the [`MetaState`] and publishes the map.

use std::{
    io,
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering},
    },
};

use bytes::Bytes;
use meridian_proto::meta::{Command, command::Kind};
use meridian_raft::{ProposalReply, SnapshotSource, StateMachine};
use meridian_topology::{ClusterMap, Epoch, Format};
use prost::Message;
use tokio::sync::watch;

use crate::{
    long_work::{self, LongMutex},
    state::{AppliedMetaCommand, CommandRejection, MetaState, UsageLedger},
};

/// The result of a command, returned to its proposer.
pub type ApplyResult = Result<AppliedMetaCommand, CommandRejection>;

/// A larger snapshot of the map is rejected as corrupt.
const SNAPSHOT_BYTES_MAX: usize = 2 << 30;
/// The size of a snapshot's chunks.
const CHUNK_BYTES: usize = 1 << 20;
/// A record of usage is small, but charges every database. A snapshot follows this many charges: seconds of a replay.
const CHARGES_PER_SNAPSHOT: u64 = 10_000_000;
/// Any command takes about as long as this many charges.
const CHARGES_PER_COMMAND: u64 = 500;

/// A replica of the control plane's state.
#[derive(Debug, Default)]
pub struct MetaStateMachine {
    state: LongMutex<MetaState>,
    /// The index of the last applied entry; 0 after a restore. Written under the lock of `state`.
    index: AtomicU64,
    /// The work of the entries since the last request for a snapshot, in charges.
    charges: AtomicU64,
    map: watch::Sender<Arc<ClusterMap>>,
}

impl MetaStateMachine {
    /// Subscribes to this replica's map. It starts at epoch 0 and goes through past epochs while the log is replayed.
    pub fn map(&self) -> watch::Receiver<Arc<ClusterMap>> {
        self.map.subscribe()
    }

    /// The index of the last entry and a copy of the state. `None` if none was applied since a restore, or if `at` is another
    /// index.
    pub(crate) fn copy(&self, at: Option<u64>) -> Option<(u64, MetaState)> {
        let state = self.state.lock();
        let index = self.index.load(Ordering::Relaxed);
        (index > 0 && at.is_none_or(|at| at == index))
            .then(|| (index, long_work::on_databases(state.map(), || state.clone())))
    }

    /// The answer to an earlier command with this request id.
    pub(crate) fn answered(&self, request: &[u8]) -> Option<AppliedMetaCommand> {
        self.state.lock().answered(request)
    }

    /// Calls `look` with the recorded usage of databases.
    pub(crate) fn with_usage<R>(&self, look: impl FnOnce(&UsageLedger) -> R) -> R {
        look(self.state.lock().usage())
    }

    /// Calls `look` with the events and the recorded findings.
    pub(crate) fn with_journal<R>(&self, look: impl FnOnce(&crate::state::Journal) -> R) -> R {
        look(self.state.lock().journal())
    }

    /// Calls `look` with the latest scaling decisions.
    pub(crate) fn with_decisions<R>(&self, look: impl FnOnce(&crate::state::ScalingLog) -> R) -> R {
        look(self.state.lock().decisions())
    }

    fn publish(&self, state: &MetaState) {
        let map = Arc::new(state.map().clone());
        self.map.send_replace(map);
    }
}

impl StateMachine for MetaStateMachine {
    fn apply(&self, index: u64, payload: &Bytes) -> ProposalReply {
        let command = match Command::decode(payload.clone()) {
            Ok(command) if command.kind.is_some() => command,
            // Skipping the entry is safe only if all replicas skip it, which this one cannot know: stop before they
            // diverge.
            Ok(unknown) => panic!(
                "meta: entry {index} holds an unknown command of format {}; this version reads at most format {}",
                Format::from(unknown.format),
                Format::NEWEST
            ),
            Err(error) => panic!("meta: entry {index} cannot be applied: {error}"),
        };
        let mut state = self.state.lock();
        let visits_all = matches!(command.kind, Some(Kind::RecordUsage(_) | Kind::ChangeBackups(_)));
        let visited = if visits_all { state.map().databases.len() as u64 } else { 0 };
        self.charges.fetch_add(CHARGES_PER_COMMAND + visited, Ordering::Relaxed);
        let answer = if visits_all {
            long_work::on_databases(&state.map().clone(), || state.apply(command))
        } else {
            state.apply(command)
        };
        self.index.store(index, Ordering::Relaxed);
        match &answer {
            Ok(applied) if applied.changed => self.publish(&state),
            Ok(_) => {}
            Err(refused) => tracing::info!(index, %refused, "command refused"),
        }
        Box::new(answer)
    }

    fn applied_other(&self, index: u64) {
        let _state = self.state.lock();
        self.index.store(index, Ordering::Relaxed);
    }

    fn format_of(&self, _: &[u8]) -> Option<Format> {
        let map = self.map().borrow().clone();
        (map.epoch > Epoch(0)).then_some(map.format)
    }

    fn take_snapshot_request(&self) -> bool {
        let reset = |charges| (charges >= CHARGES_PER_SNAPSHOT).then_some(0);
        self.charges.try_update(Ordering::Relaxed, Ordering::Relaxed, reset).is_ok()
    }

    fn begin_snapshot(&self) -> Box<dyn SnapshotSource> {
        let state = self.state.lock();
        let state = long_work::on_databases(state.map(), || state.clone());
        Box::new(MetaSnapshot { state: Some(state), rest: Bytes::new() })
    }

    fn restore(&self, chunks: &mut dyn Iterator<Item = io::Result<Bytes>>) -> io::Result<()> {
        let mut bytes = Vec::new();
        for chunk in chunks {
            bytes.extend_from_slice(&chunk?);
            if bytes.len() > SNAPSHOT_BYTES_MAX {
                return Err(io::Error::new(
                    io::ErrorKind::InvalidData,
                    "the snapshot of the map is too large",
                ));
            }
        }
        let restored =
            MetaState::decode(&bytes).map_err(|error| io::Error::new(io::ErrorKind::InvalidData, error))?;
        let mut state = self.state.lock();
        *state = restored;
        self.index.store(0, Ordering::Relaxed);
        self.publish(&state);
        Ok(())
    }
}

/// A copy of the state. It is encoded outside the lock, which heartbeats and commands need.
struct MetaSnapshot {
    /// `None` once it is encoded.
    state: Option<MetaState>,
    rest: Bytes,
}

impl SnapshotSource for MetaSnapshot {
    fn next_chunk(&mut self) -> io::Result<Option<Vec<u8>>> {
        if let Some(state) = self.state.take() {
            self.rest = state.encode().into();
        }
        Ok((!self.rest.is_empty()).then(|| self.rest.split_to(CHUNK_BYTES.min(self.rest.len())).to_vec()))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    #[should_panic(
        expected = "entry 7 holds an unknown command of format 9; this version reads at most format"
    )]
    fn an_unknown_command_names_both_formats() {
        let command = Command { format: 9, ..Command::default() };
        MetaStateMachine::default().apply(7, &command.encode_to_vec().into());
    }
}

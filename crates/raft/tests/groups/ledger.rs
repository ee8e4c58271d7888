//! A toy state machine: remembers the last payload of each key, and a digest of everything in order.

use std::{
    collections::{BTreeMap, VecDeque},
    hash::{DefaultHasher, Hash, Hasher},
    io,
    sync::{
        atomic::{AtomicBool, Ordering},
        mpsc,
    },
};

use bytes::{Buf, Bytes};
use meridian_raft::{ProposalReply, SnapshotSource, StateMachine};
use parking_lot::Mutex;

/// The state.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct State {
    pub(crate) digest: u64,
    pub(crate) count: u64,
    pub(crate) last: BTreeMap<u64, Bytes>,
}

#[derive(Default)]
pub(crate) struct Ledger {
    state: Mutex<State>,
    applied: Mutex<Option<u64>>,
    pub(crate) restored: Mutex<u64>,
    held: Mutex<Option<mpsc::Receiver<()>>>,
    pub(crate) restores: AtomicBool,
}

/// The value of an entry whose sync may be delayed, because no client waits for it.
pub(crate) const PATIENT: &[u8] = b"patient";

/// The value of an entry that cannot be applied.
pub(crate) const FATAL: &[u8] = b"fatal";

/// The key that the winner of an unclean election sets if entries may be lost.
pub(crate) const LOSS_REPORT: u64 = u64::MAX;

/// Builds the payload that sets `key` to `value`.
pub(crate) fn entry(key: u64, value: &[u8]) -> Bytes {
    [&key.to_le_bytes()[..], value].concat().into()
}

impl Ledger {
    /// Blocks the next restore of a snapshot until the returned sender is dropped. Needs a runtime with threads.
    pub(crate) fn hold_restore(&self) -> mpsc::Sender<()> {
        let (hold, held) = mpsc::channel();
        *self.held.lock() = Some(held);
        hold
    }

    pub(crate) fn state(&self) -> State {
        self.state.lock().clone()
    }

    fn in_order(&self, index: u64) {
        let mut applied = self.applied.lock();
        assert!(applied.is_none_or(|applied| applied + 1 == index), "{applied:?} then {index}");
        *applied = Some(index);
    }
}

impl StateMachine for Ledger {
    fn apply(&self, index: u64, payload: &Bytes) -> ProposalReply {
        self.in_order(index);
        let mut state = self.state.lock();
        assert!(!payload.ends_with(FATAL), "no ledger can apply this");
        let mut hasher = DefaultHasher::new();
        (state.digest, payload).hash(&mut hasher);
        state.digest = hasher.finish();
        state.count += 1;
        let key = (&payload[..8]).get_u64_le();
        state.last.insert(key, payload.slice(8..));
        Box::new(state.count)
    }

    fn may_wait(&self, payload: &Bytes) -> bool {
        payload.ends_with(PATIENT)
    }

    fn resumption(&self, term: u64) -> Option<Bytes> {
        Some(entry(LOSS_REPORT, &term.to_le_bytes()))
    }

    fn applied_other(&self, index: u64) {
        self.in_order(index);
    }

    fn begin_snapshot(&self) -> Box<dyn SnapshotSource> {
        let state = self.state();
        let mut head = self.applied.lock().unwrap_or(0).to_le_bytes().to_vec();
        head.extend(state.digest.to_le_bytes());
        head.extend(state.count.to_le_bytes());
        let mut chunks = VecDeque::from([head]);
        chunks.extend(state.last.into_iter().map(|(key, value)| entry(key, &value).to_vec()));
        Box::new(Chunks(chunks))
    }

    fn restore(&self, chunks: &mut dyn Iterator<Item = io::Result<Bytes>>) -> io::Result<()> {
        self.restores.store(true, Ordering::Release);
        let held = self.held.lock().take();
        if let Some(held) = held {
            held.recv().unwrap_err();
        }
        let mut head = chunks.next().ok_or_else(|| io::Error::other("no head"))??;
        *self.applied.lock() = Some(head.get_u64_le());
        let mut state = State { digest: head.get_u64_le(), count: head.get_u64_le(), ..State::default() };
        for chunk in chunks {
            let mut chunk = chunk?;
            state.last.insert(chunk.get_u64_le(), chunk);
        }
        *self.state.lock() = state;
        *self.restored.lock() += 1;
        self.restores.store(false, Ordering::Release);
        Ok(())
    }
}

struct Chunks(VecDeque<Vec<u8>>);

impl SnapshotSource for Chunks {
    fn next_chunk(&mut self) -> io::Result<Option<Vec<u8>>> {
        Ok(self.0.pop_front())
    }
}

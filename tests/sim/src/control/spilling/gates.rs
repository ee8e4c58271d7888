//! Holds chosen [steps](Step) of chosen replicas, which would otherwise take no simulated time.

use std::{collections::BTreeMap, sync::Arc};

use meridian_rt::simulation::{self, Step};
use meridian_topology::{NodeId, ShardId};
use parking_lot::Mutex;
use tokio::{
    runtime::{Handle, Id},
    sync::Semaphore,
};

/// The gates of all hosts. Clones share them.
#[derive(Clone, Default)]
pub(in crate::control) struct Gates(Arc<Mutex<GatesState>>);

#[derive(Default)]
struct GatesState {
    /// The runtime of each host's current life.
    runtimes: BTreeMap<NodeId, Id>,
    /// Besides this map and a [`Hold`], only the waiting steps refer to a gate.
    closed: BTreeMap<(NodeId, ShardId, Step), Arc<Semaphore>>,
}

impl Gates {
    /// Makes the steps of this thread's simulation pass the gates.
    pub(super) fn install(&self) {
        let gates = self.clone();
        simulation::schedule_with(Box::new(move |shard, step| {
            let state = gates.0.lock();
            let here = Handle::current().id();
            let (host, _) = state.runtimes.iter().find(|(_, runtime)| **runtime == here)?;
            let gate = Arc::clone(state.closed.get(&(*host, ShardId(shard), step))?);
            Some(Box::pin(async move {
                // The semaphore is closed when the gate is opened for good.
                if let Ok(permit) = gate.acquire().await {
                    permit.forget();
                }
            }))
        }));
    }

    /// Names the calling host, until it restarts.
    pub(in crate::control) fn enter(&self, host: NodeId) {
        self.0.lock().runtimes.insert(host, Handle::current().id());
    }

    /// Closes a gate, also for later lives of the host.
    pub(super) fn hold(&self, host: NodeId, shard: ShardId, step: Step) -> Hold {
        let gate = Arc::new(Semaphore::new(0));
        let place = (host, shard, step);
        assert!(self.0.lock().closed.insert(place, Arc::clone(&gate)).is_none(), "{place:?} is held already");
        Hold { gates: self.clone(), place, gate }
    }
}

/// A closed gate. Dropping it lets all steps pass.
pub(super) struct Hold {
    gates: Gates,
    place: (NodeId, ShardId, Step),
    gate: Arc<Semaphore>,
}

impl Hold {
    /// The number of steps at the gate.
    pub(super) fn waiting(&self) -> usize {
        Arc::strong_count(&self.gate) - 2
    }

    /// Lets so many steps pass, in the order of their arrival.
    pub(super) fn allow(&self, steps: usize) {
        self.gate.add_permits(steps);
    }

    /// Whether all allowed steps have passed, and another is at the gate. Poll it in a later tick than [`Hold::allow`].
    pub(super) fn is_reached(&self) -> bool {
        self.gate.available_permits() == 0 && self.waiting() > 0
    }
}

impl Drop for Hold {
    fn drop(&mut self) {
        self.gates.0.lock().closed.remove(&self.place);
        self.gate.close();
    }
}

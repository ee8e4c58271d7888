//! Injects faults for `meridian drill`. Only processes that allow drills accept them, and every fault has a time
//! limit.

use std::{collections::BTreeSet, sync::Arc, time::Duration};

use meridian_proto::admin::break_request::Fault;
use meridian_rt::{disk::SlowDisk, net::Partitions};
use meridian_topology::NodeId;
use parking_lot::Mutex;
use tokio::task::AbortHandle;
use tonic::Status;

use crate::{member::Member, node::NodeProcess};

/// The maximum duration of a fault.
const FAULT_DURATION_MAX: Duration = Duration::from_secs(600);

/// The hooks through which faults are injected into a node.
#[derive(Clone, derive_more::Debug)]
#[debug("FaultHooks(by_setting: {by_setting})")]
pub struct FaultHooks {
    /// Cuts connections between this process and others, in both directions.
    pub cuts: Partitions,
    /// The disk of the node's data directory, which can be slowed down.
    pub disk: Arc<SlowDisk>,
    /// Stops the node and starts it again. For a simulated kill, all its connections are broken by the time this
    /// returns, if it returns at all.
    pub stop: Arc<dyn Fn(StopOrder) + Send + Sync>,
    /// Whether drills are allowed by the `drills` setting, which administrators are warned about.
    pub by_setting: bool,
}

/// How a drill stops a node.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct StopOrder {
    /// Whether the node transfers its leaderships and lets its clients finish.
    pub graceful: bool,
    /// How long the node stays down.
    pub pause: Duration,
}

/// The active faults, each of which expires on its own.
#[derive(Debug, Default)]
pub(crate) struct InjectedFaults {
    cut: Mutex<Option<FaultGuard>>,
    slow: Mutex<Option<FaultGuard>>,
}

/// Ends a fault when it is dropped, or when the fault's time is over.
#[derive(derive_more::Debug)]
#[debug("FaultGuard")]
struct FaultGuard {
    end: Arc<dyn Fn() + Send + Sync>,
    timer: AbortHandle,
}

impl FaultGuard {
    fn after(lasts: Duration, end: impl Fn() + Send + Sync + 'static) -> FaultGuard {
        let end: Arc<dyn Fn() + Send + Sync> = Arc::new(end);
        let ends = Arc::clone(&end);
        let timer = tokio::spawn(async move {
            tokio::time::sleep(lasts).await;
            tracing::warn!("a drill fault has expired");
            ends();
        });
        FaultGuard { end, timer: timer.abort_handle() }
    }
}

impl Drop for FaultGuard {
    fn drop(&mut self) {
        self.timer.abort();
        (self.end)();
    }
}

impl InjectedFaults {
    /// Ends all active faults.
    pub(crate) fn heal(&self) {
        self.cut.lock().take();
        self.slow.lock().take();
    }
}

/// Returns the fault injection hooks of this process.
///
/// # Errors
/// If the process does not allow drills, or the request is for another node.
pub(crate) fn hooks_for(process: &NodeProcess, here: NodeId, target: u64) -> Result<&FaultHooks, Status> {
    if target != here.0 {
        return Err(Status::failed_precondition(format!(
            "the request is for node {target}, but this is node {here}"
        )));
    }
    process.options.drills.as_ref().ok_or_else(|| {
        Status::failed_precondition(format!(
            "node {here} allows no drills: its setting `drills` has to be true when it starts"
        ))
    })
}

/// Converts the requested duration of a fault, in milliseconds.
///
/// # Errors
/// If it exceeds `FAULT_DURATION_MAX`.
pub(crate) fn duration(for_ms: u64) -> Result<Duration, Status> {
    let lasts = Duration::from_millis(for_ms);
    if lasts > FAULT_DURATION_MAX {
        return Err(Status::invalid_argument(format!(
            "a fault lasts {} s at most",
            FAULT_DURATION_MAX.as_secs()
        )));
    }
    Ok(lasts)
}

/// The command and the names under which a fault is recorded in the audit log.
pub(crate) fn describe(fault: &Fault, node: NodeId) -> (&'static str, Vec<String>) {
    let command = match fault {
        Fault::Stop(stop) if stop.graceful => "drill restart",
        Fault::Stop(_) => "drill kill",
        Fault::CutOff(_) => "drill cut",
        Fault::SlowDisk(_) => "drill slow-disk",
    };
    (command, vec![format!("node {node}")])
}

/// Injects `fault` for the duration `lasts`.
///
/// # Errors
/// If the fault names a node that is not in this node's map.
pub(crate) fn begin(
    member: &Member,
    hooks: &FaultHooks,
    faults: &InjectedFaults,
    fault: &Fault,
    lasts: Duration,
) -> Result<(), Status> {
    match fault {
        Fault::Stop(stop) => (hooks.stop)(StopOrder { graceful: stop.graceful, pause: lasts }),
        Fault::CutOff(from) => {
            let map = member.current_map.map();
            let address = |node: &u64| {
                let known = map.nodes.get(&NodeId(*node)).map(|node| node.address.clone());
                known.ok_or_else(|| {
                    Status::not_found(format!("node {node} is not in this node's cluster map"))
                })
            };
            let addresses = from.nodes.iter().map(address).collect::<Result<BTreeSet<_>, _>>()?;
            let mut cut = faults.cut.lock();
            // Drop the previous guard first, or it would undo the new fault.
            cut.take();
            hooks.cuts.cut_off(addresses);
            let cuts = hooks.cuts.clone();
            *cut = Some(FaultGuard::after(lasts, move || cuts.cut_off(BTreeSet::new())));
        }
        Fault::SlowDisk(slow) => {
            let mut slowed = faults.slow.lock();
            slowed.take();
            hooks.disk.set_delay(Duration::from_millis(slow.sync_ms).min(FAULT_DURATION_MAX));
            let disk = Arc::clone(&hooks.disk);
            *slowed = Some(FaultGuard::after(lasts, move || disk.set_delay(Duration::ZERO)));
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use meridian_rt::disk::{Disk, SimDisk};

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn a_fault_ends_by_itself_or_when_it_is_healed() {
        let disk = Arc::new(SlowDisk::new(SimDisk::new(1).mount()));
        let slow = |lasts| {
            disk.set_delay(Duration::from_secs(1));
            let ends = Arc::clone(&disk);
            FaultGuard::after(lasts, move || ends.set_delay(Duration::ZERO))
        };
        let faults = InjectedFaults::default();
        *faults.slow.lock() = Some(slow(Duration::from_secs(5)));
        tokio::time::sleep(Duration::from_secs(4)).await;
        assert_eq!(disk.sync_delay(), Duration::from_secs(1));
        tokio::time::sleep(Duration::from_secs(2)).await;
        assert_eq!(disk.sync_delay(), Duration::ZERO);
        *faults.slow.lock() = Some(slow(Duration::from_secs(5)));
        faults.heal();
        assert_eq!(disk.sync_delay(), Duration::ZERO);
        assert!(duration(600_001).is_err());
    }
}

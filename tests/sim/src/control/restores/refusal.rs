//! Takes a part of a node's log away. The node must refuse to start, and leave its disk as it was.

use std::time::Duration;

use meridian_topology::NodeId;
use tokio::time::sleep;

use super::Run;
use crate::{
    control::{image::DiskImage, scenario::Action},
    draw::Draw,
    invariants::Violation,
};

const INVARIANT: &str = "a node that lacks part of its log refuses, and changes nothing";
/// How long the driver may take to end a process.
const KILL_TIME: Duration = Duration::from_millis(100);

/// Call it when the cluster is calm. It leaves the node running with its whole log.
pub(super) async fn start_without_a_file(run: &Run) -> Result<(), Violation> {
    let world = &run.world;
    let draw = &mut Draw::new(world.scenario.seed, 32);
    let host = NodeId(draw.between(1, world.scenario.nodes));
    let disk = world.disk(host);
    let failed = |error: std::io::Error| Violation::new(INVARIANT, error.to_string());
    world.request(Action::Kill(host));
    sleep(KILL_TIME).await;
    let whole = DiskImage::take(&disk).map_err(failed)?;
    let suffix = *draw.pick(&[".log", "/log/head"]);
    let damaged = whole.without_last(suffix);
    damaged.put_back(&disk).map_err(failed)?;
    *world.must_refuse.lock() = Some(host);
    world.request(Action::Start(host));
    run.until("a refusal", |_| world.must_refuse.lock().is_none()).await?;
    sleep(KILL_TIME).await;
    if DiskImage::take(&disk).map_err(failed)? != damaged {
        return Err(Violation::new(
            INVARIANT,
            format!("the disk of host {host} has changed without {suffix}"),
        ));
    }
    whole.put_back(&disk).map_err(failed)?;
    world.request(Action::Start(host));
    run.until("a restart", |_| world.members.lock().contains_key(&host)).await
}

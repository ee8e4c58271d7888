//! Handles the calls of `meridian key status` and `meridian key rotate`, which concern only the called node.

use std::sync::Arc;

use meridian_proto::admin::KeyStatusResponse;
use meridian_rt::blocking;
use tonic::Status;

use super::known_cluster;
use crate::{encryption, member::Member, node::NodeProcess};

/// Rejects a call that was meant for another node, whose address this one may have taken over.
pub(super) fn check_target(member: &Member, cluster: &[u8], node: u64) -> Result<(), Status> {
    known_cluster(member, cluster)?;
    if node == member.id.0 {
        Ok(())
    } else {
        Err(Status::failed_precondition(format!("this is node {}, not node {node}", member.id)))
    }
}

pub(super) async fn status(
    process: &Arc<NodeProcess>,
    member: Arc<Member>,
) -> Result<KeyStatusResponse, Status> {
    let process = Arc::clone(process);
    let status = blocking::offload(move || encryption::status(&process.options, &member)).await;
    status.map_err(|error| Status::internal(format!("the files cannot be inspected: {error}")))
}

/// Switches to a new data key, or to none, and returns its number. The files are rewritten in the background.
pub(super) async fn rotate(member: &Member, plain: bool) -> Result<u32, Status> {
    let keys = member.keys.clone();
    if plain {
        keys.switch_off();
        tracing::warn!("encryption is switched off until the next start with a key");
        return Ok(meridian_storage::PLAIN);
    }
    let rotated = blocking::offload(move || keys.rotate()).await;
    let data_key =
        rotated.map_err(|error| Status::failed_precondition(format!("no new data key: {error}")))?;
    tracing::info!(data_key, "new files use a new data key");
    Ok(data_key)
}

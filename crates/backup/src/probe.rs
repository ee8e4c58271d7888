//! A node's part in the check that all nodes can write, list, read and delete in the same destination.

use meridian_proto::admin::{ProbeBackupsRequest, ProbeStep};

use crate::{BackupError, BackupStore};

/// Takes one step, and returns whether it has looked for the marker in vain. All nodes must have finished a step before
/// any takes the next.
///
/// # Errors
/// If a request fails, or the probe of another node is not there.
#[meridian_rt::boxed(?Send)]
pub async fn probe(store: &BackupStore, request: &ProbeBackupsRequest) -> Result<bool, BackupError> {
    let name = |node: u64| format!("probe.{:016x}.{node}", request.probe);
    let own = name(request.node);
    match request.step() {
        ProbeStep::Unspecified => Err(BackupError::Invalid("the step of the probe is not known".to_owned())),
        ProbeStep::FindMarker => Ok(!store.has_marker(request.marker).await?),
        ProbeStep::WriteMarker => store.write_marker(request.marker).await.map(|()| false),
        ProbeStep::Write => store.put(&[&own], own.clone().into_bytes()).await.map(|()| false),
        ProbeStep::Delete => store.delete(&[&own]).await.map(|()| false),
        ProbeStep::Read => {
            let listed = store.objects_in(&[]).await?;
            for node in &request.nodes {
                let name = name(*node);
                if !listed.contains(&name) || store.get(&[&name]).await?.as_deref() != Some(name.as_bytes()) {
                    let reason = format!(
                        "the file that node {node} has written is not there: all nodes must share the destination"
                    );
                    return Err(store.error_at("", reason));
                }
            }
            Ok(false)
        }
    }
}

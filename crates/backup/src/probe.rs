//! A node's part in the check that all nodes can write, list, read and delete in the same destination.

use meridian_proto::admin::{ProbeBackupsRequest, ProbeBackupsResponse, ProbeStep};

use crate::{BackupError, BackupStore, keys::KEYS_FOLDER};

/// Takes one step. All nodes must have finished it before any takes the next. The response has no key.
///
/// # Errors
/// If a request fails, or the probe of another node is not there.
#[meridian_rt::boxed(?Send)]
pub async fn probe(
    store: &BackupStore,
    request: &ProbeBackupsRequest,
) -> Result<ProbeBackupsResponse, BackupError> {
    let name = |node: u64| format!("probe.{:016x}.{node}", request.probe);
    let own = name(request.node);
    let mut response = ProbeBackupsResponse::default();
    match request.step() {
        ProbeStep::Unspecified => {
            return Err(BackupError::Invalid("the step of the probe is not known".to_owned()));
        }
        ProbeStep::FindMarker => response.lacks_marker = !store.has_marker(request.marker).await?,
        ProbeStep::WriteMarker => store.write_marker(request.marker).await?,
        ProbeStep::Write => store.put(&[&own], own.clone().into_bytes()).await?,
        ProbeStep::Delete => store.delete(&[&own]).await?,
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
            response.has_data_keys = !store.objects_in(&[KEYS_FOLDER]).await?.is_empty();
        }
    }
    Ok(response)
}

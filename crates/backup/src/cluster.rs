//! The cluster that is backed up or restored into, and the selection of its databases.

mod saved;

use std::sync::Arc;

use meridian_admin::ClusterClient;
use meridian_router::Router;

use crate::BackupError;
pub use saved::SavedCluster;

/// The two clients of one cluster that backups need.
#[derive(Clone)]
pub struct BackupCluster {
    /// Reads and writes keys.
    pub router: Arc<Router>,
    /// Creates databases and users.
    pub admin: ClusterClient,
}

/// Keeps the databases that `names` lists, or all if it is empty. The order is that of `all`.
///
/// # Errors
/// [`BackupError::Invalid`] if a name matches no database.
pub fn select_databases<T>(
    all: Vec<T>,
    names: &[String],
    name_of: impl Fn(&T) -> &str,
) -> Result<Vec<T>, BackupError> {
    if let Some(missing) = names.iter().find(|name| !all.iter().any(|one| name_of(one) == *name)) {
        let existing = all.iter().map(&name_of).collect::<Vec<_>>().join(", ");
        return Err(BackupError::Invalid(format!("there is no database \"{missing}\", only {existing}")));
    }
    let is_selected = |one: &T| names.is_empty() || names.iter().any(|name| name == name_of(one));
    Ok(all.into_iter().filter(is_selected).collect())
}

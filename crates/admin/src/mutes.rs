//! Mutes checks, and lists the mutes. The doc comments of the JSON types become descriptions in the OpenAPI document.

use meridian_rt::clock::wall_ms;
use meridian_topology::{ClusterMap, DatabaseChange, MuteChange};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::{AdminError, findings::check_names};

/// A check whose findings are not reported.
#[derive(Debug, Serialize, JsonSchema)]
#[schemars(rename = "Mute")]
pub struct MuteDescription {
    /// The name of the check.
    pub check: String,
    /// Only the findings about this database are muted; null: all.
    pub database: Option<String>,
    /// The end, in milliseconds since 1970.
    pub until_ms: u64,
    /// The administrator's note.
    pub reason: String,
}

impl MuteDescription {
    /// The mutes that are in force.
    pub fn all(map: &ClusterMap) -> Vec<MuteDescription> {
        let mutes = map.mutes_at(wall_ms()).map(|mute| MuteDescription {
            check: mute.check.clone(),
            database: mute
                .database
                .and_then(|id| map.databases.get(&id))
                .map(|database| database.name.clone()),
            until_ms: mute.until_ms,
            reason: mute.reason.clone(),
        });
        mutes.collect()
    }
}

/// Mutes a check for a time, or replaces its mute.
#[derive(Debug, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct NewMute {
    /// The name of the check.
    pub check: String,
    /// Mutes only the findings about this database.
    pub database: Option<String>,
    /// The duration, at most 366 days.
    pub for_seconds: u64,
    /// A note for other administrators.
    pub reason: Option<String>,
}

impl NewMute {
    /// The change that mutes the check.
    ///
    /// # Errors
    /// [`AdminError::Invalid`] if there is no such check, or the duration is 0.
    pub fn change(self) -> Result<DatabaseChange, AdminError> {
        let NewMute { check, database, for_seconds: seconds, reason } = self;
        if !check_names().any(|name| name == check) {
            let names: Vec<&str> = check_names().collect();
            return Err(AdminError::Invalid(format!(
                "{check:?} is not a check, write one of {}",
                names.join(", ")
            )));
        }
        if seconds == 0 {
            return Err(AdminError::invalid("a mute lasts at least a second"));
        }
        Ok(DatabaseChange::Mute(MuteChange { check, database, seconds, reason: reason.unwrap_or_default() }))
    }
}

/// The change that ends a mute.
pub fn unmute(check: &str, database: Option<String>) -> DatabaseChange {
    DatabaseChange::Mute(MuteChange { check: check.to_owned(), database, seconds: 0, reason: String::new() })
}

//! The JSON bodies that request a job. Their doc comments become descriptions in the OpenAPI document.

use meridian_topology::{ClusterMap, ExistingKeys, JobRequest, JobWork, RequestedPoint, RestoreRequest};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::{
    AdminError,
    json_body::{self, invalid},
    time::{format_time, parse_time},
};

const LATEST: &str = "latest";

/// A backup to make now.
#[derive(Debug, Default, Serialize, Deserialize, JsonSchema)]
#[serde(default, deny_unknown_fields)]
pub struct NewBackup {
    /// A folder that all nodes share, or `s3://BUCKET/PREFIX`. The default is the schedule's.
    destination: Option<String>,
    /// The names of the databases. The default is all.
    #[serde(deserialize_with = "json_body::or_default")]
    databases: Vec<String>,
    /// Encrypts the backup with the nodes' `backup_key_file`. The default is true if they have one.
    encrypt: Option<bool>,
    /// The limit in bytes per second.
    rate: Option<u64>,
}

/// The treatment of the keys that the database has.
#[derive(Clone, Copy, Debug, Default, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "lowercase")]
enum RestoreMode {
    /// The database must be new or empty.
    #[default]
    Empty,
    /// Only keys whose names are free are restored.
    Missing,
    /// Restored keys replace those of the same names.
    Replace,
    /// The database is closed, emptied, filled and opened.
    Rewind,
}

/// The restore of one database.
#[derive(Debug, Default, Serialize, Deserialize, JsonSchema)]
#[serde(default, deny_unknown_fields)]
pub struct NewRestore {
    /// A folder that all nodes share, or `s3://BUCKET/PREFIX`. The default is the schedule's.
    destination: Option<String>,
    /// The name of a backup. Without it, `at` and `before`, the newest data is restored.
    backup: Option<String>,
    /// The start of a cluster's id, if several share the destination.
    cluster: Option<String>,
    /// A time with its zone, such as `2026-12-25T09:00:00Z`, or `latest`.
    at: Option<String>,
    /// The id of a flush, swap or drop.
    before: Option<String>,
    /// Another name for the restored database.
    #[serde(rename = "as")]
    rename_to: Option<String>,
    /// The default is `empty`.
    #[serde(deserialize_with = "json_body::or_default")]
    mode: RestoreMode,
    /// Restores only the keys that match this pattern of `SCAN`.
    #[serde(rename = "match")]
    pattern: Option<String>,
    /// Also adds the saved users to an existing database, except revoked ones.
    #[serde(deserialize_with = "json_body::or_default")]
    users: bool,
    /// The limit in bytes per second.
    rate: Option<u64>,
}

/// The named destination, or else the schedule's.
fn destination(named: Option<String>, map: &ClusterMap) -> Result<String, AdminError> {
    let scheduled = || map.backups.schedule.as_ref().map(|schedule| schedule.destination.clone());
    let destination = named.map(without_credentials).transpose()?.or_else(scheduled);
    destination.ok_or_else(|| invalid("`destination` is missing, and the cluster has no backup schedule"))
}

/// A destination is stored in the map and shown in reports, so it must have no credentials.
pub(crate) fn without_credentials(destination: String) -> Result<String, AdminError> {
    // A secret key may contain slashes.
    let has_credentials = |rest: &str| rest.split_once('@').is_some_and(|(before, _)| before.contains(':'));
    if destination.strip_prefix("s3://").is_some_and(has_credentials) {
        return Err(invalid(
            "`destination` must not contain credentials: nodes take them from their environment",
        ));
    }
    Ok(destination)
}

impl NewBackup {
    /// Reads a body. The map's schedule gives the default destination, and `has_key` says whether the nodes have a backup key.
    ///
    /// # Errors
    /// [`AdminError::Invalid`] for a wrong field; [`AdminError::NotFound`] for a database that the map lacks.
    pub fn parse(body: &[u8], map: &ClusterMap, has_key: bool) -> Result<JobRequest, AdminError> {
        let NewBackup { destination: named, databases, encrypt, rate } = json_body::parse(body)?;
        if let Some(unknown) = databases.iter().find(|name| map.database_named(name).is_none()) {
            return Err(AdminError::no_database(unknown));
        }
        let work = JobWork::Backup { databases, encrypt: encrypt.unwrap_or(has_key) };
        Ok(JobRequest { destination: destination(named, map)?, rate: rate.unwrap_or(0), work })
    }

    pub(super) fn of(request: &JobRequest, databases: &[String], encrypt: bool) -> NewBackup {
        NewBackup {
            destination: Some(request.destination.clone()),
            databases: databases.to_vec(),
            encrypt: Some(encrypt),
            rate: Some(request.rate).filter(|rate| *rate > 0),
        }
    }
}

impl NewRestore {
    /// Reads a body. `database` is the name in the backup, and the map's schedule gives the default destination.
    ///
    /// # Errors
    /// [`AdminError::Invalid`] for a wrong field.
    pub fn parse(body: &[u8], database: &str, map: &ClusterMap) -> Result<JobRequest, AdminError> {
        let new: NewRestore = json_body::parse(body)?;
        let point = match (new.at, new.before) {
            (Some(_), Some(_)) => return Err(invalid("`at` and `before` exclude each other")),
            (Some(at), None) if at.trim().eq_ignore_ascii_case(LATEST) => Some(RequestedPoint::Latest),
            (Some(at), None) => {
                Some(RequestedPoint::At(parse_time(&at).map_err(|error| invalid(format!("`at`: {error}")))?))
            }
            (None, before) => before.map(RequestedPoint::Before),
        };
        let restore = RestoreRequest {
            database: database.to_owned(),
            rename_to: new.rename_to,
            backup: new.backup,
            cluster: new.cluster,
            point,
            existing: match new.mode {
                RestoreMode::Empty => ExistingKeys::Refuse,
                RestoreMode::Missing => ExistingKeys::Keep,
                RestoreMode::Replace => ExistingKeys::Replace,
                RestoreMode::Rewind => ExistingKeys::Rewind,
            },
            pattern: new.pattern,
            users: new.users,
        };
        let work = JobWork::Restore(Box::new(restore));
        Ok(JobRequest { destination: destination(new.destination, map)?, rate: new.rate.unwrap_or(0), work })
    }

    pub(super) fn of(request: &JobRequest, restore: &RestoreRequest) -> NewRestore {
        let (at, before) = match &restore.point {
            None => (None, None),
            Some(RequestedPoint::At(time_ms)) => (Some(format_time(*time_ms)), None),
            Some(RequestedPoint::Latest) => (Some(LATEST.to_owned()), None),
            Some(RequestedPoint::Before(event)) => (None, Some(event.clone())),
        };
        NewRestore {
            destination: Some(request.destination.clone()),
            backup: restore.backup.clone(),
            cluster: restore.cluster.clone(),
            at,
            before,
            rename_to: restore.rename_to.clone(),
            mode: match restore.existing {
                ExistingKeys::Refuse => RestoreMode::Empty,
                ExistingKeys::Keep => RestoreMode::Missing,
                ExistingKeys::Replace => RestoreMode::Replace,
                ExistingKeys::Rewind => RestoreMode::Rewind,
            },
            pattern: restore.pattern.clone(),
            users: restore.users,
            rate: Some(request.rate).filter(|rate| *rate > 0),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parse(body: &str) -> Result<JobRequest, AdminError> {
        NewRestore::parse(body.as_bytes(), "shop", &ClusterMap::default())
    }

    #[test]
    fn a_shown_request_can_be_sent_again() {
        for fields in [
            r#""at": "2026-12-25 10:00 +01", "as": "copy", "rate": 5"#,
            r#""at": "LATEST", "cluster": "ab", "mode": "missing", "match": "a*""#,
            r#""before": "e1.2.3", "backup": "b", "mode": "rewind", "users": true"#,
        ] {
            let request = parse(&format!(r#"{{"destination": "/b", {fields}}}"#)).unwrap();
            let JobWork::Restore(restore) = &request.work else { panic!("{request:?}") };
            let shown = serde_json::to_string(&NewRestore::of(&request, restore)).unwrap();
            assert_eq!(parse(&shown).unwrap(), request);
        }
    }

    #[test]
    fn a_wrong_field_is_named() {
        for (body, field) in [
            ("{}", "`destination`"),
            (r#"{"destination": "s3://KEY:SEC/RET@bucket"}"#, "`destination` must not contain credentials"),
            (r#"{"at": "2026-12-25 10:00"}"#, "`at`"),
            (r#"{"at": "latest", "before": "e1.2.3"}"#, "`before`"),
            (r#"{"mode": "all"}"#, "`mode`"),
            (r#"{"rewind": true}"#, "`rewind`"),
        ] {
            assert!(parse(body).unwrap_err().to_string().contains(field), "{body}");
        }
    }
}

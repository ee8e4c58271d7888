//! A change of the backup schedule: how it applies to the current one, and which protection it gives up.
//!
//! The doc comments of the JSON type become descriptions in the OpenAPI document.

use std::time::Duration;

use meridian_topology::units::DurationSetting;
use meridian_topology::{BackupSchedule, Retention};
use schemars::JsonSchema;
use serde::Deserialize;

use crate::{
    AdminError,
    json_body::{self, invalid},
};

const DAY_MS: u64 = 86_400_000;

/// The parts of a schedule to set. An inner `None` turns its part off.
#[derive(Clone, Debug, Default)]
pub struct ScheduleChange {
    /// A folder that all nodes share, or `s3://BUCKET/PREFIX`.
    pub destination: Option<String>,
    /// The interval.
    pub every_ms: Option<u64>,
    /// The time of day, since midnight UTC.
    pub at_ms: Option<Option<u64>>,
    /// The retention.
    pub keep: Option<Retention>,
    /// The archive's window.
    pub archive_ms: Option<Option<u64>>,
    /// Whether backups are encrypted. Until one change has set it, they are if the nodes have a backup key.
    pub encrypt: Option<bool>,
}

impl ScheduleChange {
    /// The new schedule without its key and marker, and whether it must encrypt.
    ///
    /// # Errors
    /// [`AdminError::Invalid`] if it has no destination, or a value is out of range.
    pub fn applied_to(&self, current: Option<&BackupSchedule>) -> Result<(BackupSchedule, bool), AdminError> {
        let first = BackupSchedule {
            destination: String::new(),
            every_ms: DAY_MS,
            at_ms: None,
            keep: Retention([0, 7, 4, 12]),
            key: None,
            declines_key: false,
            archive_ms: Some(7 * DAY_MS),
            marker: None,
        };
        let before = current.unwrap_or(&first);
        let destination = self.destination.as_ref().or(current.map(|current| &current.destination));
        let destination = destination
            .ok_or_else(|| AdminError::invalid("no backups are scheduled yet: name a DESTINATION"))?;
        let schedule = BackupSchedule {
            destination: destination.trim_end_matches('/').to_owned(),
            every_ms: self.every_ms.unwrap_or(before.every_ms),
            at_ms: self.at_ms.unwrap_or(before.at_ms),
            keep: self.keep.unwrap_or(before.keep),
            key: None,
            declines_key: self.encrypt.map_or(before.declines_key, |encrypt| !encrypt),
            archive_ms: self.archive_ms.unwrap_or(before.archive_ms),
            marker: None,
        };
        schedule.check().map_err(AdminError::invalid)?;
        Ok((schedule, self.encrypt.unwrap_or(before.key.is_some())))
    }
}

/// A change of the backup schedule. Omitted fields keep their values. A first schedule is daily, keeps `7d,4w,12mo`, and has
/// an archive of 7 days.
#[derive(Debug, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct SchedulePatch {
    /// A folder that all nodes share, or `s3://BUCKET/PREFIX`.
    destination: Option<String>,
    /// The interval between backups.
    every_seconds: Option<u64>,
    /// The time of day in UTC, as `HH:MM`; null removes it.
    #[serde(default, deserialize_with = "json_body::nullable")]
    #[schemars(with = "Option<String>", !default)]
    at: Option<Option<String>>,
    /// The numbers of hourly, daily, weekly and monthly backups to keep, such as `24h,7d,4w,12mo`.
    keep: Option<String>,
    /// How far back a database can be restored to any time; 0 ends the archive.
    archive_seconds: Option<u64>,
    /// Encrypts with the nodes' `backup_key_file`. Until it is set, backups are encrypted if they have one.
    encrypt: Option<bool>,
    /// Changes nothing, and only returns the result.
    pub dry_run: Option<bool>,
    /// Makes the change even if it has `losses`.
    pub accept_losses: Option<bool>,
}

impl SchedulePatch {
    /// The change that it asks for.
    ///
    /// # Errors
    /// [`AdminError::Invalid`] if the time or the retention is malformed.
    pub fn change(&self) -> Result<ScheduleChange, AdminError> {
        let time = |text: &str| {
            parse_time_of_day(text).ok_or_else(|| invalid("`at`: write a time of day in UTC, like 02:30"))
        };
        let keep = self.keep.as_deref().map(str::parse::<Retention>).transpose();
        Ok(ScheduleChange {
            destination: self.destination.clone().map(crate::jobs::without_credentials).transpose()?,
            every_ms: self.every_seconds.map(|seconds| seconds.saturating_mul(1000)),
            at_ms: self.at.as_ref().map(|at| at.as_deref().map(time).transpose()).transpose()?,
            keep: keep.map_err(|error| invalid(format!("`keep`: {error}")))?,
            archive_ms: self
                .archive_seconds
                .map(|seconds| (seconds > 0).then(|| seconds.saturating_mul(1000))),
            encrypt: self.encrypt,
        })
    }
}

/// Parses `HH:MM`, and returns the milliseconds since midnight.
pub fn parse_time_of_day(text: &str) -> Option<u64> {
    let below = |digits: &str, limit: u64| digits.parse::<u64>().ok().filter(|number| *number < limit);
    let (hour, minute) = text.split_once(':')?;
    Some((below(hour, 24)? * 60 + below(minute, 60)?) * 60_000)
}

fn in_words(ms: u64) -> String {
    DurationSetting(Duration::from_millis(ms)).in_words()
}

/// Describes each protection that the schedule `after` gives up.
pub fn losses(before: Option<&BackupSchedule>, after: &BackupSchedule, encrypts: bool) -> Vec<String> {
    let mut losses = Vec::new();
    let is_short = |one: &BackupSchedule| one.archive_ms.is_some_and(|window_ms| window_ms < one.every_ms);
    if is_short(after) && !before.is_some_and(is_short) {
        let [window, every] = [after.archive_ms.unwrap_or(0), after.every_ms].map(in_words);
        losses.push(format!("the archive's window of {window} is shorter than the interval of {every}"));
    }
    let Some(before) = before else { return losses };
    match (before.archive_ms, after.archive_ms) {
        (Some(_), None) => losses.push("changes are no longer archived".to_owned()),
        (Some(old_ms), Some(new_ms)) if new_ms < old_ms => {
            let [old, new] = [old_ms, new_ms].map(in_words);
            losses.push(format!(
                "the archive's window shrinks from {old} to {new}, and older changes are deleted"
            ));
        }
        _ => {}
    }
    if before.keep.0.into_iter().zip(after.keep.0).any(|(old, new)| new < old) {
        let [old, new] = [before.keep, after.keep].map(Retention::in_words);
        losses.push(format!("the schedule keeps {new} instead of {old}, and the others are deleted"));
    }
    if after.keep.finest_span_ms() < before.keep.finest_span_ms() {
        let [old, new] = [before.keep, after.keep].map(|keep| in_words(keep.finest_span_ms()));
        losses.push(format!("the last backup of a dropped database is deleted after {new} instead of {old}"));
    }
    if before.key.is_some() && !encrypts {
        losses.push("new backups are no longer encrypted".to_owned());
    }
    losses
}

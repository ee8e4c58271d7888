//! The options of `backup schedule`: how they change the current schedule, and what a change gives up.

use std::time::Duration;

use meridian_topology::{BackupSchedule, Retention};

use crate::{config::DurationSetting, failure::Failure};

const DAY_MS: u64 = 86_400_000;

#[derive(Debug, clap::Args)]
pub(super) struct ScheduleOptions {
    /// Backup location: the absolute path of a directory that all nodes share, or s3://BUCKET/PREFIX. Each node takes the
    /// AWS_ variables from its own environment. With DESTINATION, --every and --keep, the command replaces the whole
    /// schedule. Otherwise it changes only the options that are given
    pub(super) destination: Option<String>,
    /// Interval between backups [first schedule: 24h]
    #[arg(long, value_name = "DURATION")]
    every: Option<DurationSetting>,
    /// Time of day in UTC at which a backup begins, or `off`
    #[arg(long, value_name = "HH:MM", value_parser = time_of_day)]
    at: Option<MillisOrOff>,
    /// Numbers of hourly, daily, weekly and monthly backups to keep, such as 24h,7d,4w,12mo. All others are deleted
    /// [first schedule: 7d,4w,12mo]
    #[arg(long, value_name = "COUNTS")]
    keep: Option<Retention>,
    /// Also archive every change, so that a database can be restored to any time this far back, or `off`. Here `m` means
    /// minutes, and `mo` months [first schedule: 7d, unless --every and --keep are both given]
    #[arg(long, value_name = "DURATION", value_parser = window)]
    archive: Option<MillisOrOff>,
    /// Encrypt the backups and the archive with the key that the setting backup_key_file names on every node
    #[arg(long)]
    encrypt: bool,
    /// End the encryption of new backups and of the archive
    #[arg(long, conflicts_with = "encrypt")]
    no_encrypt: bool,
}

/// The value of an option that can be `off`.
#[derive(Clone, Copy, Debug)]
struct MillisOrOff(Option<u64>);

fn millis(DurationSetting(time): DurationSetting) -> u64 {
    u64::try_from(time.as_millis()).unwrap_or(u64::MAX)
}

fn in_words(ms: u64) -> String {
    DurationSetting(Duration::from_millis(ms)).in_words()
}

fn window(text: &str) -> Result<MillisOrOff, String> {
    Ok(MillisOrOff(if text == "off" { None } else { Some(millis(text.parse()?)) }))
}

fn time_of_day(text: &str) -> Result<MillisOrOff, String> {
    let below = |digits: &str, limit: u64| digits.parse::<u64>().ok().filter(|number| *number < limit);
    let minutes =
        text.split_once(':').and_then(|(hour, minute)| Some(below(hour, 24)? * 60 + below(minute, 60)?));
    match minutes {
        None if text != "off" => Err("write a time of day in UTC, like 02:30, or off".to_owned()),
        minutes => Ok(MillisOrOff(minutes.map(|minutes| minutes * 60_000))),
    }
}

impl ScheduleOptions {
    /// Whether the options replace the whole schedule, so that one that is left out is off.
    pub(super) fn is_whole(&self) -> bool {
        self.destination.is_some() && self.every.is_some() && self.keep.is_some()
    }

    /// The new schedule without its key and marker, and whether it encrypts.
    ///
    /// # Errors
    /// If it has no destination, or a value is out of range.
    pub(super) fn applied_to(
        &self,
        current: Option<&BackupSchedule>,
    ) -> Result<(BackupSchedule, bool), Failure> {
        let first = BackupSchedule {
            destination: String::new(),
            every_ms: DAY_MS,
            at_ms: None,
            keep: Retention([0, 7, 4, 12]),
            key: None,
            archive_ms: (!self.is_whole()).then_some(7 * DAY_MS),
            marker: None,
        };
        let before = current.filter(|_| !self.is_whole()).unwrap_or(&first);
        let destination = self.destination.as_ref().or(current.map(|current| &current.destination));
        let destination =
            destination.ok_or_else(|| Failure::usage("no backups are scheduled yet: name a DESTINATION"))?;
        let schedule = BackupSchedule {
            destination: destination.trim_end_matches('/').to_owned(),
            every_ms: self.every.map_or(before.every_ms, millis),
            at_ms: self.at.map_or(before.at_ms, |at| at.0),
            keep: self.keep.unwrap_or(before.keep),
            key: None,
            archive_ms: self.archive.map_or(before.archive_ms, |window| window.0),
            marker: None,
        };
        schedule.check().map_err(Failure::usage)?;
        Ok((schedule, self.encrypt || before.key.is_some() && !self.no_encrypt))
    }
}

/// Describes each protection that the schedule `after` gives up.
pub(super) fn losses(before: Option<&BackupSchedule>, after: &BackupSchedule, encrypts: bool) -> Vec<String> {
    let mut losses = Vec::new();
    let is_short = |one: &BackupSchedule| one.archive_ms.is_some_and(|window_ms| window_ms < one.every_ms);
    if is_short(after) && !before.is_some_and(is_short) {
        let [window, every] = [after.archive_ms.unwrap_or(0), after.every_ms].map(in_words);
        losses.push(format!("the archive's window of {window} is shorter than the interval of {every}"));
    }
    let Some(before) = before else { return losses };
    match (before.archive_ms, after.archive_ms) {
        (Some(_), None) => losses.push("without --archive, changes are no longer archived".to_owned()),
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
    if before.destination != after.destination && before.archive_ms.is_some() {
        let old = &before.destination;
        losses.push(format!(
            "the archive in {old} ends, and the changes that are not uploaded yet are discarded"
        ));
    }
    if before.key.is_some() && !encrypts {
        losses.push("without --encrypt, new backups are no longer encrypted".to_owned());
    }
    losses
}

#[cfg(test)]
mod tests {
    use clap::Parser;

    use super::*;

    #[derive(Parser)]
    struct Line {
        #[command(flatten)]
        options: ScheduleOptions,
    }

    /// The schedule after a command, and its losses.
    fn after(current: Option<&BackupSchedule>, line: &str) -> (BackupSchedule, String) {
        let Line { options } = Line::parse_from(["schedule"].into_iter().chain(line.split(' ')));
        let (schedule, encrypts) = options.applied_to(current).expect(line);
        let losses = losses(current, &schedule, encrypts).join("; ");
        (BackupSchedule { key: encrypts.then(|| "key".to_owned()), ..schedule }, losses)
    }

    #[test]
    fn a_destination_alone_is_daily_with_an_archive() {
        assert_eq!(after(None, "/b"), after(None, "/b --every 24h --keep 7d,4w,12m --archive 7d"));
        assert_eq!(after(None, "/b --every 24h --keep 7d").0.archive_ms, None);
    }

    #[test]
    fn one_option_changes_alone_and_the_full_form_replaces_all() {
        let (current, _) = after(None, "/b --at 02:30 --archive 30d --encrypt");
        let change = |line| after(Some(&current), line);
        assert_eq!(
            change("--at 00:01"),
            (BackupSchedule { at_ms: Some(60_000), ..current.clone() }, String::new())
        );
        assert_eq!(change("--at off").0, BackupSchedule { at_ms: None, ..current.clone() });
        assert_eq!(change("/c").0, BackupSchedule { destination: "/c".to_owned(), ..current.clone() });
        let whole = "/b --every 24h --keep 7d,4w,12m";
        assert_eq!(change(whole).0, after(None, whole).0);
        for (line, loss) in [
            (whole, "no longer archived; without --encrypt"),
            ("--archive 3m", "from 30 days to 3 minutes"),
            ("--archive off", "no longer archived"),
            ("--keep 7d", "7 daily backups instead of 7 daily, 4 weekly and 12 monthly"),
            ("--keep 24h,7d,4w,12m", "after 1 day instead of 7 days"),
            ("/c", "the archive in /b ends"),
            ("--no-encrypt", "no longer encrypted"),
        ] {
            assert!(change(line).1.contains(loss), "{line}: {}", change(line).1);
        }
        assert_eq!(change("--archive 3mo").1, "");
        assert!(after(None, "/b --archive 3m").1.contains("3 minutes is shorter than the interval of 1 day"));
    }
}

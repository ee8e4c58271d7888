//! The options of `backup schedule`.

use meridian_admin::schedule::{ScheduleChange, parse_time_of_day};
use meridian_topology::Retention;

use crate::config::DurationSetting;

#[derive(Debug, clap::Args)]
pub(super) struct ScheduleOptions {
    /// Backup location: the absolute path of a directory that all nodes share, or s3://BUCKET/PREFIX. Each node takes the
    /// AWS_ variables from its own environment. The command changes only the options that are given, but
    /// DESTINATION with --every and --keep also replaces --at
    destination: Option<String>,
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
    /// minutes, and `mo` months [first schedule: 7d]
    #[arg(long, value_name = "DURATION", value_parser = window)]
    archive: Option<MillisOrOff>,
    /// Encrypt the backups and the archive with the first key in the nodes' backup_key_file [first schedule: once they have one]
    #[arg(long)]
    encrypt: bool,
    /// Do not encrypt new backups and the archive
    #[arg(long, conflicts_with = "encrypt")]
    no_encrypt: bool,
}

/// The value of an option that can be `off`.
#[derive(Clone, Copy, Debug)]
struct MillisOrOff(Option<u64>);

fn millis(DurationSetting(time): DurationSetting) -> u64 {
    u64::try_from(time.as_millis()).unwrap_or(u64::MAX)
}

fn window(text: &str) -> Result<MillisOrOff, String> {
    Ok(MillisOrOff(if text == "off" { None } else { Some(millis(text.parse()?)) }))
}

fn time_of_day(text: &str) -> Result<MillisOrOff, String> {
    match parse_time_of_day(text) {
        None if text != "off" => Err("write a time of day in UTC, like 02:30, or off".to_owned()),
        at_ms => Ok(MillisOrOff(at_ms)),
    }
}

impl ScheduleOptions {
    /// The change that the options ask for.
    pub(super) fn change(&self) -> ScheduleChange {
        let has_periods = self.every.is_some() && self.keep.is_some();
        ScheduleChange {
            destination: self.destination.clone(),
            every_ms: self.every.map(millis),
            at_ms: self.at.map(|at| at.0).or((has_periods && self.destination.is_some()).then_some(None)),
            keep: self.keep,
            archive_ms: self.archive.map(|window| window.0),
            encrypt: (self.encrypt || self.no_encrypt).then_some(self.encrypt),
        }
    }
}

#[cfg(test)]
mod tests {
    use clap::Parser;
    use meridian_admin::schedule::losses;
    use meridian_topology::BackupSchedule;

    use super::*;

    #[derive(Parser)]
    struct Line {
        #[command(flatten)]
        options: ScheduleOptions,
    }

    /// The schedule after a command, and its losses.
    fn after(current: Option<&BackupSchedule>, line: &str) -> (BackupSchedule, String) {
        let Line { options } = Line::parse_from(["schedule"].into_iter().chain(line.split(' ')));
        let (schedule, encrypts) = options.change().applied_to(current).expect(line);
        let losses = losses(current, &schedule, encrypts).join("; ");
        (BackupSchedule { key: encrypts.then(|| "key".to_owned()), ..schedule }, losses)
    }

    #[test]
    fn a_first_schedule_is_daily_and_has_an_archive_unless_that_is_off() {
        assert_eq!(after(None, "/b"), after(None, "/b --every 24h --keep 7d,4w,12m --archive 7d"));
        assert_eq!(after(None, "/b --every 24h --keep 7d").0.archive_ms, Some(7 * 86_400_000));
        assert_eq!(after(None, "/b --archive off").0.archive_ms, None);
    }

    #[test]
    fn an_option_changes_alone_and_only_an_option_ends_a_protection() {
        let (current, _) = after(None, "/b --at 02:30 --archive 30d --encrypt");
        let change = |line| after(Some(&current), line);
        assert_eq!(
            change("--at 00:01"),
            (BackupSchedule { at_ms: Some(60_000), ..current.clone() }, String::new())
        );
        assert_eq!(change("--at off").0, BackupSchedule { at_ms: None, ..current.clone() });
        assert_eq!(change("/c").0, BackupSchedule { destination: "/c".to_owned(), ..current.clone() });
        let whole = "/b --every 24h --keep 7d,4w,12m";
        assert_eq!(change(whole), (BackupSchedule { at_ms: None, ..current.clone() }, String::new()));
        for (line, loss) in [
            ("--archive 3m", "from 30 days to 3 minutes"),
            ("--archive off", "no longer archived"),
            ("--keep 7d", "7 daily backups instead of 7 daily, 4 weekly and 12 monthly"),
            ("--keep 24h,7d,4w,12m", "after 1 day instead of 7 days"),
            ("--no-encrypt", "no longer encrypted"),
        ] {
            assert!(change(line).1.contains(loss), "{line}: {}", change(line).1);
        }
        assert_eq!(change("--archive 3mo").1, "");
        assert!(after(None, "/b --archive 3m").1.contains("3 minutes is shorter than the interval of 1 day"));
    }
}

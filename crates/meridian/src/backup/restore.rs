//! `meridian backup restore`: restores databases from backups or to a point in time, into a running cluster or a file.
//!
//! This file has the arguments. [`steps`] chooses and restores, and [`report`] prints.

mod copies;
mod report;
mod steps;
mod whole_cluster;

use std::{collections::BTreeSet, ffi::OsString, os::unix::ffi::OsStrExt, path::PathBuf};

use meridian_backup::{
    BackupReporter, EventId, ExistingKeys, PointFinder, PointInTime, Reservations, RestoreOptions,
    parse_time, request_hash,
};
use meridian_rt::clock::wall_ms;
use tokio::sync::OnceCell;
use tokio_util::sync::CancellationToken;

use super::{
    KeyArguments,
    export::check_output,
    interruptible,
    source::{Source, SourceArguments},
    throttle,
};
use crate::{
    config::{ByteSize, DurationSetting},
    consent::Consent,
    failure::Failure,
    progress::ProgressDisplay,
};
use report::RestoreReport;
use steps::RestoreRun;

#[derive(Debug, clap::Args)]
#[command(group = clap::ArgGroup::new("point").args(["at", "before"]))]
#[command(group = clap::ArgGroup::new("action").args(["replace", "missing", "rewind", "to_file"]))]
pub(super) struct RestoreArguments {
    #[command(flatten)]
    source: SourceArguments,
    /// Restore this backup of `meridian backup list`, without the later writes. With --at or --before, start from it
    backup: Option<String>,
    /// Use only the backups of the cluster whose id begins like this, if several share the destination
    #[arg(long, value_name = "ID", conflicts_with_all = ["backup", "before"])]
    cluster: Option<String>,
    /// Restore only this database. Can be repeated [default: all, with the endpoints and prices]
    #[arg(long = "db", value_name = "NAME")]
    databases: Vec<String>,
    /// Restore the database as it was at this time, such as 2026-12-25T09:00:00Z, "2026-12-25 10:00 +01" or
    /// "10 minutes ago" [default: `latest`, unless a backup is named]
    #[arg(long, value_name = "TIME", value_parser = point_in_time)]
    at: Option<PointInTime>,
    /// Restore the database as it was just before this event of `meridian backup events`
    #[arg(long, value_name = "EVENT", requires = "databases")]
    before: Option<EventId>,
    /// Restore only the keys that match this pattern of SCAN, and no functions
    #[arg(long = "match", value_name = "PATTERN", conflicts_with = "rewind")]
    pattern: Option<OsString>,
    /// Write the database selected by --db to an RDB file. Needs no cluster
    #[arg(long, value_name = "FILE", value_parser = crate::config::path, requires = "databases")]
    #[arg(conflicts_with_all = ["renamed", "users", "unchecked"])]
    to_file: Option<PathBuf>,
    /// Restore the database selected by --db under a different name
    #[arg(long = "as", value_name = "NAME", requires = "databases")]
    renamed: Option<String>,
    /// Allow restoring into non-empty databases. Keys in the backup overwrite existing keys of the same name; other
    /// keys are kept
    #[arg(long)]
    replace: bool,
    /// Add only the keys that do not exist now, while clients keep using the database
    #[arg(long)]
    missing: bool,
    /// Delete all keys and functions of the database selected by --db, and restore it. It answers LOADING until this
    /// command has succeeded
    #[arg(long, requires = "databases", conflicts_with = "unchecked")]
    rewind: bool,
    #[command(flatten)]
    consent: Consent,
    /// Also add the saved users to a database that exists, except revoked ones
    #[arg(long, conflicts_with = "renamed")]
    users: bool,
    /// Start writing without verifying the backup first, which halves the time. Damage or a lack of memory then stops
    /// the restore half way
    #[arg(long)]
    unchecked: bool,
    /// Limit the transfer rate to this size per second, such as 50MB
    #[arg(long, value_name = "SIZE")]
    rate: Option<ByteSize>,
    /// Memory for the keys of a point in time. The others go into an encrypted temporary folder in `TMPDIR` [default: 1GB, or a quarter of the machine]
    #[arg(long, value_name = "SIZE", value_parser = memory)]
    memory: Option<ByteSize>,
    #[command(flatten)]
    key: KeyArguments,
    /// Print JSON
    #[arg(long)]
    json: bool,
}

impl RestoreArguments {
    fn point(&self) -> Option<PointInTime> {
        self.at.or(self.before.map(PointInTime::Before))
    }

    /// Whether the command restores the newest data, whichever that is.
    fn is_latest(&self, source: &Source) -> bool {
        source.backup.is_none() && self.point().is_none_or(|point| point == PointInTime::Latest)
    }

    /// Whether the command restores all databases that the destination knows.
    fn is_for_everything(&self, source: &Source) -> bool {
        self.databases.is_empty() && source.backup.is_none()
    }

    /// The options for data of the cluster with this id, whose newest part has this Unix time in milliseconds.
    fn options(&self, source: &Source, cluster: &str, source_ms: u64) -> RestoreOptions {
        let existing = match self {
            RestoreArguments { replace: true, .. } => ExistingKeys::Replace,
            RestoreArguments { missing: true, .. } => ExistingKeys::Keep,
            RestoreArguments { rewind: true, .. } => ExistingKeys::Rewind,
            _ => ExistingKeys::Refuse,
        };
        let pattern = self.pattern();
        let point = match self.point() {
            Some(PointInTime::At(time_ms)) => time_ms.to_string(),
            Some(PointInTime::Before(event)) => event.to_string(),
            None if source.backup.is_some() => String::new(),
            None | Some(PointInTime::Latest) => "latest".to_owned(),
        };
        // The treatment of existing keys is left out: an option that is added for one database must not overwrite the others.
        let texts = [Some(cluster), source.backup.as_deref(), Some(&point), self.renamed.as_deref()];
        let texts =
            texts.into_iter().map(Option::unwrap_or_default).chain(self.databases.iter().map(String::as_str));
        let request = request_hash(
            [pattern.as_deref().unwrap_or_default()].into_iter().chain(texts.map(str::as_bytes)),
        );
        RestoreOptions {
            rename_to: self.renamed.clone(),
            existing,
            pattern,
            users: self.users,
            unchecked: self.unchecked,
            request,
            source_ms,
            is_latest: self.is_latest(source),
            is_whole_cluster: self.databases.is_empty(),
        }
    }

    fn pattern(&self) -> Option<Vec<u8>> {
        self.pattern.as_ref().map(|pattern| pattern.as_bytes().to_vec())
    }

    fn check(&self) -> Result<(), Failure> {
        let is_time = matches!(self.at, Some(PointInTime::At(_)));
        let for_one = [
            ("--as", self.renamed.is_some()),
            ("--at", is_time),
            ("--before", self.before.is_some()),
            ("--to-file", self.to_file.is_some()),
            ("--rewind", self.rewind),
        ];
        if let Some((flag, _)) = for_one.iter().find(|(_, is_set)| *is_set && self.databases.len() != 1) {
            return Err(Failure::usage(format!("{flag} takes one database: name it with --db")));
        }
        if self.rewind && self.at == Some(PointInTime::Latest) {
            return Err(Failure::usage("--rewind needs a fixed point: give --at a time, or use --before"));
        }
        if is_time && self.cluster.is_some() {
            return Err(Failure::usage(
                "for a time, choose the cluster by the name of a backup to start from",
            ));
        }
        self.to_file.iter().try_for_each(|to| check_output("--to-file", to))
    }
}

fn point_in_time(text: &str) -> Result<PointInTime, String> {
    let lower = text.trim().to_ascii_lowercase();
    if lower == "latest" {
        return Ok(PointInTime::Latest);
    }
    let Some(period) = lower.strip_suffix("ago") else {
        return parse_time(text).map(PointInTime::At).map_err(|error| error.to_string());
    };
    let period = period.split_whitespace().collect::<String>().parse::<DurationSetting>()?.0;
    let time_ms =
        u64::try_from(period.as_millis()).ok().and_then(|period_ms| wall_ms().checked_sub(period_ms));
    time_ms.map(PointInTime::At).ok_or_else(|| "that is before 1970".to_owned())
}

fn memory(text: &str) -> Result<ByteSize, String> {
    Some(text.parse::<ByteSize>()?)
        .filter(|size| size.0 >= 1 << 20)
        .ok_or_else(|| "the minimum is 1MB".to_owned())
}

pub(super) async fn run(
    arguments: &RestoreArguments,
    reporter: BackupReporter,
    progress: &ProgressDisplay,
    stop: &CancellationToken,
) -> Result<(), Failure> {
    arguments.check()?;
    let open = arguments.source.open(arguments.backup.as_deref(), &arguments.key, reporter);
    let source = interruptible(stop, Box::pin(open)).await?;
    let report = RestoreReport::new(arguments.json);
    let connection = OnceCell::new();
    let throttle = throttle(arguments.rate);
    let mut run = RestoreRun {
        arguments,
        source: &source,
        progress,
        stop,
        throttle: &throttle,
        report,
        connection: &connection,
        reservations: &Reservations::default(),
        is_damaged: false,
        request: None,
    };
    let listed = interruptible(stop, async { Ok(source.store.list().await?) }).await?;
    let finder = PointFinder::new(&source.store, listed);
    let needs_archive = if arguments.is_latest(&source) {
        finder.has_archive(arguments.cluster.as_deref())
    } else {
        arguments.point().is_some()
    };
    match &arguments.databases[..] {
        _ if !needs_archive => Box::pin(run.restore_copies()).await?,
        [] => Box::pin(run.restore_cluster(&finder)).await?,
        [name] => Box::pin(run.restore_point(name)).await?,
        names => {
            for name in names.iter().collect::<BTreeSet<_>>() {
                if let Err(failure) = Box::pin(run.restore_point(name)).await {
                    run.report.failed(name, failure);
                }
            }
        }
    }
    Box::pin(run.end()).await
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_time_may_be_relative() {
        for text in ["90 minutes ago", "1 hour 30 min ago", "1h30m AGO"] {
            let before_ms = wall_ms();
            let point = point_in_time(text);
            let Ok(PointInTime::At(time_ms)) = point else { panic!("{text}: {point:?}") };
            assert!((before_ms..=wall_ms()).contains(&(time_ms + 5_400_000)), "{text}");
        }
        for text in ["ago", "10 ago", "99999 days ago"] {
            assert!(point_in_time(text).is_err(), "{text}");
        }
    }
}

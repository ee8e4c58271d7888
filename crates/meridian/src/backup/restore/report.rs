//! Prints the outcome of a restore.

use std::collections::BTreeSet;

use meridian_backup::{RestoreCounts, RestoredDatabase, RestoredSettings, RestoredUsers, format_time};
use meridian_command::quotes::printable;
use serde_json::{Value, json};

use crate::{failure::Failure, output};

/// The outcome so far. Text is printed at once, and JSON at the end.
pub(super) struct RestoreReport {
    is_json: bool,
    /// The lines that wait until this report is [appended](RestoreReport::append) to another.
    held: Option<Vec<String>>,
    /// Why appended lines could not be printed. The restores in flight must still be finished.
    unprinted: Option<Failure>,
    /// The fields of the JSON other than its lists of databases.
    summary: Value,
    databases: Vec<Value>,
    /// The databases that an earlier run has restored.
    skipped: BTreeSet<String>,
    failures: Vec<(String, Failure)>,
    /// Whether a repetition may restore some of the failed databases.
    is_unfinished: bool,
    /// Whether an endpoint, the prices or a setting of the cluster is not back.
    lacks_settings: bool,
    /// The point in time, in Unix milliseconds, if the command has named one.
    time_ms: Option<u64>,
}

/// Where a database was restored from.
#[derive(Clone, Copy)]
pub(super) struct Origin<'o> {
    pub(super) backup: &'o str,
    /// The point in time, in Unix milliseconds.
    pub(super) time_ms: Option<u64>,
}

impl RestoreReport {
    pub(super) fn new(is_json: bool) -> RestoreReport {
        RestoreReport {
            is_json,
            held: None,
            unprinted: None,
            summary: json!({}),
            databases: Vec::new(),
            skipped: BTreeSet::new(),
            failures: Vec::new(),
            is_unfinished: false,
            lacks_settings: false,
            time_ms: None,
        }
    }

    /// The report of one of several databases that are restored at once.
    pub(super) fn held(is_json: bool) -> RestoreReport {
        RestoreReport { held: Some(Vec::new()), ..RestoreReport::new(is_json) }
    }

    /// Prints a [held](RestoreReport::held) report, and takes its databases and failures.
    pub(super) fn append(&mut self, part: RestoreReport) {
        if let Err(failure) = part.held.iter().flatten().try_for_each(|line| self.say(line)) {
            self.unprinted = Some(failure);
        }
        if self.databases.is_empty() {
            for (field, value) in part.summary.as_object().into_iter().flatten() {
                self.summary[field] = value.clone();
            }
        }
        self.databases.extend(part.databases);
        self.failures.extend(part.failures);
        self.is_unfinished |= part.is_unfinished;
    }

    /// Prints a line that is not part of the JSON.
    pub(super) fn say(&mut self, line: &str) -> Result<(), Failure> {
        if let Some(held) = &mut self.held {
            held.push(line.to_owned());
            return Ok(());
        }
        if self.is_json {
            output::note(line);
            return Ok(());
        }
        output::print(&(printable(line.as_bytes()) + "\n"))
    }

    /// Adds a database with its line of text. The summary has the origin of the first one.
    pub(super) fn add(&mut self, origin: Origin<'_>, line: &str, mut database: Value) -> Result<(), Failure> {
        for object in
            [&mut database].into_iter().chain(self.databases.is_empty().then_some(&mut self.summary))
        {
            object["backup"] = origin.backup.into();
            if let Some(time_ms) = origin.time_ms {
                object["time"] = format_time(time_ms).into();
            }
        }
        self.databases.push(database);
        if self.is_json { Ok(()) } else { self.say(line) }
    }

    pub(super) fn restored(
        &mut self,
        origin: Origin<'_>,
        restored: &RestoredDatabase,
    ) -> Result<(), Failure> {
        self.add(origin, &text(restored), restored_json(restored))?;
        self.settings(&restored.name, &restored.settings, " ")
    }

    /// Adds the databases that an earlier run has restored.
    pub(super) fn skipped(&mut self, names: &BTreeSet<String>) -> Result<(), Failure> {
        for name in names {
            if self.skipped.insert(name.clone()) {
                self.say(&format!("{name}: restored by an earlier run of this command, and left as it is"))?;
            }
        }
        Ok(())
    }

    /// Notes the time that a repetition must restore to.
    pub(super) fn fix_time(&mut self, time_ms: u64) {
        self.time_ms = Some(time_ms);
    }

    /// Adds the endpoints and the prices. Those of the cluster's own backups are older than the ones that it has.
    pub(super) fn cluster(&mut self, settings: &RestoredSettings, is_own: bool) -> Result<(), Failure> {
        self.lacks_settings = !is_own && !settings.missing.is_empty();
        self.summary["settings"] = json!(settings.applied);
        self.summary["settings_left_out"] = json!(settings.left_out);
        self.settings("cluster", settings, ", ")
    }

    fn settings(&mut self, name: &str, settings: &RestoredSettings, separator: &str) -> Result<(), Failure> {
        for setting in &settings.left_out {
            output::note(&format!("{name}: not restored: {setting}"));
        }
        if self.is_json || settings.applied.is_empty() {
            return Ok(());
        }
        self.say(&format!("{name}: settings: {}", settings.applied.join(separator)))
    }

    pub(super) fn failed(&mut self, database: &str, failure: Failure) {
        self.failures.push((database.to_owned(), failure));
    }

    /// As [`RestoreReport::failed`], for a failure that a repetition of the command may get past.
    pub(super) fn unfinished(&mut self, database: &str, failure: Failure) {
        self.is_unfinished = true;
        self.failed(database, failure);
    }

    pub(super) fn has_failures(&self) -> bool {
        !self.failures.is_empty() || self.lacks_settings
    }

    /// Prints the JSON and the failures.
    ///
    /// # Errors
    /// If a database or a setting of the cluster was not restored.
    pub(super) fn finish(mut self) -> Result<(), Failure> {
        let time =
            self.time_ms.map(|time_ms| format!(", with --at {}", format_time(time_ms))).unwrap_or_default();
        let advised = |failure: Failure| {
            if self.is_unfinished {
                failure.with_advice(&format!("to finish the restore, repeat the command{time}"))
            } else {
                failure
            }
        };
        if self.databases.is_empty() && self.skipped.is_empty() && self.failures.len() == 1 {
            return Err(advised(self.failures.remove(0).1));
        }
        if self.is_json {
            let failed = self.failures.iter();
            let failed = failed.map(|(name, failure)| json!({ "name": name, "error": failure.to_string() }));
            self.summary["failed"] = failed.collect();
            self.summary["skipped"] = json!(self.skipped);
            self.summary["databases"] = self.databases.into();
            output::print(&format!("{}\n", self.summary))?;
        }
        self.failures.iter().for_each(|(_, failure)| output::complain(failure));
        let names: Vec<&str> = self.failures.iter().map(|(name, _)| name.as_str()).collect();
        match names[..] {
            [] if self.lacks_settings => Err(Failure::running(
                "all databases are restored, but not the cluster's settings that are named above",
            )),
            [] => self.unprinted.map_or(Ok(()), Err),
            _ => Err(advised(Failure::running(format!(
                "these databases were not restored: {}",
                names.join(" ")
            )))),
        }
    }
}

fn text(restored: &RestoredDatabase) -> String {
    let RestoreCounts { keys, expired, kept, earlier, libraries } = restored.counts;
    let RestoredUsers { added, withheld, revoked, .. } = &restored.users;
    let created = if restored.created { "created, " } else { "" };
    let mut text = format!("{}: {created}{keys} keys", restored.name);
    let counts = [
        (libraries, "function libraries"),
        (added.len() as u64, "users"),
        (kept, "existing keys were kept"),
        (earlier, "keys were restored by an earlier run"),
        (expired, "keys had expired"),
    ];
    for (count, label) in counts.into_iter().filter(|(count, _)| *count > 0) {
        text += &format!(", {count} {label}");
    }
    let others = restored.users.conflicting();
    if !others.is_empty() {
        text +=
            &format!("; different users with these names already exist and were kept: {}", others.join(" "));
    }
    if !added.is_empty() {
        text += &format!("; users added: {}", added.join(" "));
    }
    if !withheld.is_empty() {
        text += &format!("; users not added, as the database keeps its own: {}", withheld.join(" "));
    }
    if !revoked.is_empty() {
        text += &format!("; users not added, as they were revoked or changed: {}", revoked.join(" "));
    }
    text
}

fn restored_json(restored: &RestoredDatabase) -> Value {
    let RestoredDatabase { name, created, counts, users, settings } = restored;
    json!({
        "name": name,
        "created": created,
        "keys": counts.keys,
        "expired": counts.expired,
        "kept": counts.kept,
        "earlier": counts.earlier,
        "libraries": counts.libraries,
        "users": users.added,
        "users_left_out": users.left_out,
        "users_unchanged": users.unchanged,
        "users_withheld": users.withheld,
        "users_revoked": users.revoked,
        "settings": settings.applied,
        "settings_left_out": settings.left_out,
    })
}

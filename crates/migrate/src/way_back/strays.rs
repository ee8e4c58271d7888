//! Notices the writes of other clients at a source without a fence, before the way back replaces them.
//!
//! A server counts the calls of each command. The script of the way back follows each of its writes with one `SUBSTR`, an old
//! name of `GETRANGE` that clients do not use. So the *balance* of a process, its writes less its `SUBSTR`s, changes only when
//! another client writes. It does not depend on replies that were lost, or on the runner having been up.
//!
//! A source that does not show these counts is protected by [digests](super::digests).

use std::{collections::BTreeMap, path::PathBuf, sync::Arc};

use meridian_client::{RoutedRequest, ServerClient, info_field};
use meridian_resp::Value;
use serde::{Deserialize, Serialize};

use super::{
    SourceGuard, WayBack, WayBackError,
    bookkeeping::{are_stale, marker_key, slot_for},
    digests::{DigestScript, store_all},
    spool_error,
};
use crate::{
    DifferingKey, MigrateError,
    folder::{read_json, write_json},
    freeze::WriteCommands,
};

pub(super) const BALANCES_FILE: &str = "balances.json";
pub(super) const STRAY_WRITE: &str = "another client has written to the source, or its statistics or a new master no longer rule that out, so the \
    way back waits: stop that client. `meridian migrate rollback` names the keys in question, and `meridian migrate start --resync` replaces them";
pub(super) const CHANGED_KEYS: &str = "another client has written to the source, or it has evicted keys, so the way back leaves those keys as they \
    are: stop that client. `meridian migrate compare` names them, and `meridian migrate start --resync` replaces them";
/// These commands move keys between the masters of a cluster.
const MOVING: [&str; 2] = ["migrate", "restore-asking"];

/// How a way back learns of the writes of other clients.
#[derive(Default)]
pub(super) enum StrayWatch {
    /// The source has a fence, or was not asked yet.
    #[default]
    Off,
    /// The source no longer counts its commands, which holds the way back.
    Lost,
    /// The source has never counted its commands.
    Digests(Balances),
    Counting(Arc<WriteCommands>, Balances),
}

/// The content of [`BALANCES_FILE`].
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub(super) struct Balances {
    /// The file counts only for the spool with this id.
    spool_id: String,
    /// The balance of each master, by the id of its process.
    masters: BTreeMap<String, i64>,
    /// A balance or a digest has changed, or a master is new. Only a new spool ends this.
    has_stray: bool,
    #[serde(default)]
    uses_digests: bool,
}

impl StrayWatch {
    fn guard(&self) -> SourceGuard {
        match self {
            StrayWatch::Off | StrayWatch::Lost => SourceGuard::Fence,
            StrayWatch::Digests(_) => SourceGuard::Digests,
            StrayWatch::Counting(..) => SourceGuard::Counts,
        }
    }
}

/// The balance in the text of INFO; `None` if it lacks the counts of commands, or of their failures.
fn balance(info: &str, commands: &WriteCommands) -> Option<i64> {
    let mut sum = None;
    for line in info.lines() {
        let Some((name, fields)) = line.strip_prefix("cmdstat_").and_then(|rest| rest.split_once(':')) else {
            continue;
        };
        let count =
            |name| fields.split(',').find_map(|field: &str| field.strip_prefix(name)?.trim().parse().ok());
        let calls: i64 = count("calls=")?;
        let failed: i64 = count("failed_calls=")?;
        let sign =
            if name == "substr" { -1 } else { i64::from(commands.has(name) && !MOVING.contains(&name)) };
        sum = Some(sum.unwrap_or(0i64).wrapping_add(calls.wrapping_sub(failed).wrapping_mul(sign)));
    }
    sum
}

/// The balance of each master; `None` unless all show it.
fn read_balances(
    server: &mut ServerClient,
    commands: &WriteCommands,
) -> Result<Option<BTreeMap<String, i64>>, WayBackError> {
    let requests: Vec<_> =
        server.masters().iter().map(|master| RoutedRequest::at(master, &[b"INFO", b"all"])).collect();
    let replies = server.run(0, &requests)?;
    let infos = replies.iter().map(|reply| reply.value.as_str());
    // A replica also counts the commands of its master.
    if infos.clone().flatten().any(|info| info_field(info, "role") == Some("slave")) {
        return Err(WayBackError::Unavailable("a master of the source has become a replica".to_owned()));
    }
    let of_master = |info: &str| Some((info_field(info, "run_id")?.to_owned(), balance(info, commands)?));
    Ok(infos.map(|info| of_master(info?)).collect())
}

impl WayBack {
    fn balances_path(&self) -> PathBuf {
        self.0.options.folder.join(BALANCES_FILE)
    }

    fn save_balances(&self, balances: &Balances) -> Result<(), WayBackError> {
        write_json(&self.balances_path(), balances)
            .map_err(|error| spool_error(&self.0.options.folder, &error))
    }

    /// Begins to watch a source without a fence, or goes on from the saved balances. Returns the guard for the script, which is
    /// [`SourceGuard::Fence`] if it has nothing to do.
    pub(super) fn watch_strays(
        &self,
        server: &mut ServerClient,
        guard: SourceGuard,
    ) -> Result<SourceGuard, WayBackError> {
        let mut watch = self.0.strays.lock();
        if guard != SourceGuard::Fence && matches!(*watch, StrayWatch::Off) {
            let spool_id = self.spool_id();
            let saved = read_json::<Balances>(&self.balances_path())
                .map_err(|error| spool_error(&self.0.options.folder, &error))?
                .filter(|saved| saved.spool_id == spool_id);
            let commands = counted_commands(server, guard)?;
            *watch = match (saved, commands) {
                (Some(saved), _) if saved.uses_digests => {
                    self.update(|progress| progress.has_changed_keys = saved.has_stray);
                    StrayWatch::Digests(saved)
                }
                (Some(saved), Some(commands)) => StrayWatch::Counting(commands.into(), saved),
                (Some(_), None) => {
                    self.update(|progress| progress.has_stray = true);
                    StrayWatch::Lost
                }
                (None, Some(commands)) if has_tally(server)? => {
                    StrayWatch::Counting(commands.into(), Balances { spool_id, ..Balances::default() })
                }
                (None, _) => {
                    let balances = Balances { spool_id, uses_digests: true, ..Balances::default() };
                    self.save_balances(&balances)?;
                    StrayWatch::Digests(balances)
                }
            };
        }
        self.compare_balances(&mut watch, server, 0)?;
        Ok(watch.guard())
    }

    /// Stores the digests of all keys, if the source will need them. It comes before the way back begins.
    pub(crate) fn prepare_guard(
        server: &mut ServerClient,
        guard: SourceGuard,
        check: &dyn Fn() -> Result<(), MigrateError>,
    ) -> Result<(), MigrateError> {
        if guard != SourceGuard::Fence && (counted_commands(server, guard)?.is_none() || !has_tally(server)?)
        {
            store_all(server, check)
        } else {
            Ok(())
        }
    }

    /// Accepts all keys as they are now, if the source has digests.
    pub(crate) fn renew_digests(
        &self,
        server: &mut ServerClient,
        guard: SourceGuard,
        check: &dyn Fn() -> Result<(), MigrateError>,
    ) -> Result<(), MigrateError> {
        if self.watch_strays(server, guard)? != SourceGuard::Digests {
            return Ok(());
        }
        let _no_write = self.0.strays.lock();
        store_all(server, check)
    }

    /// Whether the way back has left out the writes to a key that another client has changed.
    pub(crate) fn has_changed_keys(&self) -> bool {
        self.0.progress.borrow().has_changed_keys
    }

    /// Notes that the way back has left a key as it is, because it does not have its digest.
    pub(super) fn note_changed(&self, db: u64, name: &[u8]) -> Result<(), WayBackError> {
        self.note_loss("changed", || {
            let key = DifferingKey::new(db, name, &"it has changed at the source");
            format!("the way back leaves out the writes to the key {key}")
        });
        self.update(|progress| progress.has_changed_keys = true);
        match &mut *self.0.strays.lock() {
            StrayWatch::Digests(saved) if !saved.has_stray => {
                self.save_balances(&Balances { has_stray: true, ..saved.clone() })?;
                saved.has_stray = true;
                Ok(())
            }
            _ => Ok(()),
        }
    }

    /// Holds the way back if another client has written since it began.
    pub(super) fn check_strays(&self, server: &mut ServerClient) -> Result<(), WayBackError> {
        self.compare_balances(&mut self.0.strays.lock(), server, 0)
    }

    /// Runs `write`, which changes the source past the script of the way back, and allows for its writes in the balances.
    pub(crate) fn write_directly<T, E: From<WayBackError>>(
        &self,
        server: &mut ServerClient,
        write: impl FnOnce(&mut ServerClient) -> Result<T, E>,
    ) -> Result<T, E> {
        let mut watch = self.0.strays.lock();
        self.compare_balances(&mut watch, server, 0)?;
        let StrayWatch::Counting(commands, _) = &*watch else { return write(server) };
        let commands = Arc::clone(commands);
        let is_write = move |name: &[u8], second: &[u8]| {
            let name = String::from_utf8_lossy(name);
            commands.has(&name) || commands.has(&format!("{name}|{}", String::from_utf8_lossy(second)))
        };
        let (outcome, own) = server.counting(Box::new(is_write), write);
        let accepted = self.compare_balances(&mut watch, server, own);
        outcome.and_then(|value| Ok(accepted.map(|()| value)?))
    }

    /// Whether each key is stale, and not known to have a write of another client.
    pub(crate) fn are_only_stale(
        &self,
        server: &mut ServerClient,
        db: u64,
        names: &[&[u8]],
    ) -> Result<Vec<bool>, MigrateError> {
        let marks = are_stale(server, db, names)?;
        let stale: Vec<&[u8]> =
            names.iter().zip(&marks).filter(|(_, is_stale)| **is_stale).map(|(name, _)| *name).collect();
        if stale.is_empty() || self.0.strays.lock().guard() != SourceGuard::Digests {
            return Ok(marks);
        }
        let changed = DigestScript::load(server)?.check(server, db, &stale)?;
        Ok(names
            .iter()
            .zip(marks)
            .map(|(name, is_stale)| is_stale && !changed.iter().any(|one| one == name))
            .collect())
    }

    /// As [`WayBack::write_directly`], for a `write` that replaces or deletes these keys.
    pub(crate) fn replace_directly<T>(
        &self,
        server: &mut ServerClient,
        db: u64,
        names: &[&[u8]],
        write: impl FnOnce(&mut ServerClient) -> Result<T, MigrateError>,
    ) -> Result<T, MigrateError> {
        let has_digests = self.0.strays.lock().guard() == SourceGuard::Digests;
        self.write_directly(server, |server| {
            let outcome = write(server)?;
            if has_digests {
                DigestScript::load(server)?.store(server, db, names)?;
            }
            Ok(outcome)
        })
    }

    /// `own` is the number of writes since the last call that were not tallied.
    fn compare_balances(
        &self,
        watch: &mut StrayWatch,
        server: &mut ServerClient,
        own: usize,
    ) -> Result<(), WayBackError> {
        let StrayWatch::Counting(commands, saved) = watch else { return Ok(()) };
        let Some(masters) = read_balances(server, commands)? else {
            self.update(|progress| progress.has_stray = true);
            return Ok(());
        };
        // A balance that has fallen counts as a huge number.
        let growth = masters
            .iter()
            .filter_map(|(id, now)| Some(now.wrapping_sub(*saved.masters.get(id)?).cast_unsigned()));
        // A client may have written to the old process after its last count, or to the new one before its first.
        let is_new = !saved.masters.is_empty() && masters.keys().any(|id| !saved.masters.contains_key(id));
        let has_stray = saved.has_stray || is_new || growth.fold(0, u64::saturating_add) > own as u64;
        let now = Balances { masters, has_stray, ..saved.clone() };
        if has_stray {
            self.update(|progress| progress.has_stray = true);
        }
        if now != *saved {
            self.save_balances(&now)?;
            *saved = now;
        }
        Ok(())
    }
}

/// The writing commands of a source whose counts of them can be used.
fn counted_commands(
    server: &mut ServerClient,
    guard: SourceGuard,
) -> Result<Option<WriteCommands>, WayBackError> {
    if guard != SourceGuard::Counts {
        return Ok(None);
    }
    let listed = server.call(0, RoutedRequest::at(&server.entry, &[b"COMMAND"]))?;
    let Some(commands) = WriteCommands::parse(&listed) else { return Ok(None) };
    Ok(read_balances(server, &commands)?.map(|_| commands))
}

/// Whether the source takes SUBSTR. It changes the balance, so it comes before the first is read.
fn has_tally(server: &mut ServerClient) -> Result<bool, WayBackError> {
    let marker = marker_key(slot_for(false, b""));
    Ok(!matches!(server.call(0, RoutedRequest::keyed(&[b"SUBSTR", &marker, b"0", b"0"]))?, Value::Error(_)))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_balance_is_the_successful_writes_less_the_tallies() {
        let entry = |name: &'static str| {
            Value::Array(vec![
                Value::Bulk(name.into()),
                Value::Null,
                Value::Array(vec![Value::Bulk("write".into())]),
            ])
        };
        let commands =
            WriteCommands::parse(&Value::Array(["set", "JSON.SET", "migrate"].map(entry).into())).unwrap();
        let line = |(name, calls, failed)| {
            format!("cmdstat_{name}:calls={calls},usec=9,rejected_calls=4,failed_calls={failed}\r\n")
        };
        let info = [("set", 7, 2), ("JSON.SET", 3, 0), ("get", 50, 0), ("migrate", 9, 0), ("substr", 6, 0)];
        assert_eq!(balance(&info.map(line).concat(), &commands), Some(2));
        assert_eq!(balance("cmdstat_set:calls=1,usec=2\r\n", &commands), None);
        assert_eq!(balance("# Commandstats\r\n", &commands), None);
    }
}

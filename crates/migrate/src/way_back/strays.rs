//! Notices the writes of other clients at a source without a fence, before the way back replaces them.
//!
//! A server counts the calls of each command. The script of the way back follows each of its writes with one `SUBSTR`, an old
//! name of `GETRANGE` that clients do not use. So the *balance* of a process, its writes less its `SUBSTR`s, changes only when
//! another client writes. It does not depend on replies that were lost, or on the runner having been up.

use std::{collections::BTreeMap, path::PathBuf};

use meridian_client::{RoutedRequest, ServerClient, info_field};
use meridian_resp::Value;
use serde::{Deserialize, Serialize};

use super::{
    WayBack, WayBackError,
    bookkeeping::{marker_key, slot_for},
    spool_error,
};
use crate::{
    folder::{read_json, write_json},
    freeze::WriteCommands,
};

pub(super) const BALANCES_FILE: &str = "balances.json";
pub(super) const STRAY_WRITE: &str = "another client has written to the source, or its statistics were reset, so the way back waits: \
    stop that client. `meridian migrate rollback` names the keys in question, and `meridian migrate start --resync` replaces them";
/// These commands move keys between the masters of a cluster.
const MOVING: [&str; 2] = ["migrate", "restore-asking"];

/// How a way back learns of the writes of other clients.
#[derive(Default)]
pub(super) enum StrayWatch {
    /// The source has a fence, or was not asked yet.
    #[default]
    Off,
    /// The source does not count its commands.
    Impossible,
    Counting(WriteCommands, Balances),
}

/// The content of [`BALANCES_FILE`].
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub(super) struct Balances {
    /// The file counts only for the spool with this id.
    spool_id: String,
    /// The balance of each master, by the id of its process.
    masters: BTreeMap<String, i64>,
    /// A balance has changed. Only a new spool ends this.
    has_stray: bool,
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
    let of_master = |info: &str| Some((info_field(info, "run_id")?.to_owned(), balance(info, commands)?));
    Ok(server.run(0, &requests)?.iter().map(|reply| of_master(reply.value.as_str()?)).collect())
}

fn unshown() -> WayBackError {
    WayBackError::Unavailable("the source no longer shows whether other clients write to it".to_owned())
}

impl WayBack {
    fn balances_path(&self) -> PathBuf {
        self.0.options.folder.join(BALANCES_FILE)
    }

    /// Begins to watch a source without a fence, or goes on from the saved balances. Returns whether it counts its commands.
    pub(super) fn watch_strays(
        &self,
        server: &mut ServerClient,
        may_count: bool,
    ) -> Result<bool, WayBackError> {
        let mut watch = self.0.strays.lock();
        if matches!(*watch, StrayWatch::Off) {
            let spool_id = self.spool_id();
            let saved = read_json::<Balances>(&self.balances_path())
                .map_err(|error| spool_error(&self.0.options.folder, &error))?
                .filter(|saved| saved.spool_id == spool_id);
            let listed = may_count.then(|| server.call(0, RoutedRequest::at(&server.entry, &[b"COMMAND"])));
            *watch = match (listed.transpose()?.as_ref().and_then(WriteCommands::parse), saved) {
                (Some(commands), Some(saved)) => StrayWatch::Counting(commands, saved),
                (None, Some(_)) => return Err(unshown()),
                (Some(commands), None) if counts_commands(server, &commands)? => {
                    StrayWatch::Counting(commands, Balances { spool_id, ..Balances::default() })
                }
                (_, None) => StrayWatch::Impossible,
            };
        }
        self.compare_balances(&mut watch, server, false)?;
        Ok(matches!(*watch, StrayWatch::Counting(..)))
    }

    /// Holds the way back if another client has written since it began.
    pub(super) fn check_strays(&self, server: &mut ServerClient) -> Result<(), WayBackError> {
        self.compare_balances(&mut self.0.strays.lock(), server, false)
    }

    /// Runs `write`, which changes the source past the script of the way back, and accepts the balances that it leaves.
    pub(crate) fn write_directly<T, E: From<WayBackError>>(
        &self,
        server: &mut ServerClient,
        write: impl FnOnce(&mut ServerClient) -> Result<T, E>,
    ) -> Result<T, E> {
        let mut watch = self.0.strays.lock();
        self.compare_balances(&mut watch, server, false)?;
        let outcome = write(server);
        let accepted = self.compare_balances(&mut watch, server, true);
        outcome.and_then(|value| Ok(accepted.map(|()| value)?))
    }

    /// A warning if the source has no fence, and hides the writes of other clients.
    pub(crate) fn unwatched_warning(&self) -> Option<String> {
        matches!(*self.0.strays.lock(), StrayWatch::Impossible).then(|| {
            "the source has no fence and does not count its commands, so it is unknown whether another client writes to it: \
             the way back replaces such a write when meridian changes the same key"
                .to_owned()
        })
    }

    fn compare_balances(
        &self,
        watch: &mut StrayWatch,
        server: &mut ServerClient,
        accepts: bool,
    ) -> Result<(), WayBackError> {
        let StrayWatch::Counting(commands, saved) = watch else { return Ok(()) };
        let masters = read_balances(server, commands)?.ok_or_else(unshown)?;
        let has_changed = masters.iter().any(|(id, now)| saved.masters.get(id).is_some_and(|old| old != now));
        if !saved.masters.is_empty() && masters.keys().any(|id| !saved.masters.contains_key(id)) {
            self.note_once("new master", || {
                "the source has a new master: it is unknown whether another client has written to it before now".to_owned()
            });
        }
        let has_stray = saved.has_stray || has_changed && !accepts;
        let now = Balances { spool_id: saved.spool_id.clone(), masters, has_stray };
        if has_stray {
            self.update(|progress| progress.has_stray = true);
        }
        if now != *saved {
            write_json(&self.balances_path(), &now)
                .map_err(|error| spool_error(&self.0.options.folder, &error))?;
            *saved = now;
        }
        Ok(())
    }
}

fn counts_commands(server: &mut ServerClient, commands: &WriteCommands) -> Result<bool, WayBackError> {
    let marker = marker_key(slot_for(false, b""));
    let tally = server.call(0, RoutedRequest::keyed(&[b"SUBSTR", &marker, b"0", b"0"]))?;
    Ok(!matches!(tally, Value::Error(_)) && read_balances(server, commands)?.is_some())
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

//! Notices the writes of other clients at a source without a fence, before the way back replaces them.
//!
//! A server counts the calls of each command. The script of the way back follows each of its writes with one `SUBSTR`, an old
//! name of `GETRANGE` that clients do not use. So the *balance* of a process, its writes less its `SUBSTR`s, changes only when
//! another client writes. It does not depend on replies that were lost, or on the runner having been up.

use std::{collections::BTreeMap, path::PathBuf, sync::Arc};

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
pub(super) const STRAY_WRITE: &str = "another client has written to the source, or its statistics no longer rule that out, so the way back waits: \
    stop that client. `meridian migrate rollback` names the keys in question, and `meridian migrate start --resync` replaces them";
const NEW_MASTER: &str = "the source has got a new master: it is unknown whether another client has written to it around that time";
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
    Counting(Arc<WriteCommands>, Balances),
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
    /// The count has begun anew at a new master.
    has_gap: bool,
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
                (Some(commands), Some(saved)) => StrayWatch::Counting(commands.into(), saved),
                (None, Some(_)) => {
                    self.update(|progress| progress.has_stray = true);
                    StrayWatch::Impossible
                }
                (Some(commands), None) if counts_commands(server, &commands)? => {
                    StrayWatch::Counting(commands.into(), Balances { spool_id, ..Balances::default() })
                }
                (_, None) => StrayWatch::Impossible,
            };
        }
        self.compare_balances(&mut watch, server, 0)?;
        Ok(matches!(*watch, StrayWatch::Counting(..)))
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

    /// A warning if the source has no fence, and the writes of other clients may have gone unnoticed.
    pub(crate) fn unwatched_warning(&self) -> Option<String> {
        let text = match &*self.0.strays.lock() {
            StrayWatch::Impossible => {
                "the source has no fence and does not count its commands, so it is unknown whether another client writes to it"
            }
            StrayWatch::Counting(_, balances) if balances.has_gap => NEW_MASTER,
            _ => return None,
        };
        Some(format!("{text}; the way back replaces such a write when meridian changes the same key"))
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
        let has_stray = saved.has_stray || growth.fold(0, u64::saturating_add) > own as u64;
        let is_new = !saved.masters.is_empty() && masters.keys().any(|id| !saved.masters.contains_key(id));
        if is_new {
            self.note_once("new master", || NEW_MASTER.to_owned());
        }
        let has_gap = saved.has_gap || is_new;
        let now = Balances { spool_id: saved.spool_id.clone(), masters, has_stray, has_gap };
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

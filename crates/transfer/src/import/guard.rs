//! Checks around the copy, for the faults that a comparison of keys cannot show: a source that has lost keys, a target that is the
//! source, and a target that evicts its own keys.

use std::collections::BTreeMap;

use meridian_client::{
    MastersBySlots, RoutedRequest, ServerAddress, ServerClient, bytes_of, field_of, info_field,
};
use meridian_resp::Value;
use meridian_rt::random;

use crate::TransferError;

/// The text of a section of INFO at a node, or the refusal.
fn info(
    server: &mut ServerClient,
    node: &ServerAddress,
    section: &str,
) -> Result<Result<String, String>, TransferError> {
    Ok(match server.call(0, RoutedRequest::at(node, &[b"INFO", section.as_bytes()]))? {
        Value::Error(refusal) => Err(refusal),
        text => Ok(String::from_utf8_lossy(bytes_of(&text).unwrap_or_default()).into_owned()),
    })
}

/// The state of a source, to be compared with a later one.
#[derive(Debug)]
pub(super) struct SourceState {
    /// The run ids of its masters, which reveal a restart. Empty for meridian, which keeps its data through restarts.
    run_ids: BTreeMap<ServerAddress, String>,
    /// Keys without an expiry, in the numbered databases that are imported.
    lasting_keys: u64,
}

impl SourceState {
    /// Reads the current state of the source.
    ///
    /// # Errors
    /// If the source is a replica without its master's data.
    pub(super) fn read(source: &mut ServerClient, only: Option<u64>) -> Result<SourceState, TransferError> {
        let mut state = SourceState { run_ids: BTreeMap::new(), lasting_keys: 0 };
        for node in source.masters() {
            let text = info(source, &node, "default")?
                .map_err(|refusal| source.failed::<TransferError>(format!("INFO: {refusal}")))?;
            if info_field(&text, "master_link_status") == Some("down") {
                return Err(source.failed(
                    "it is a replica without a link to its master, so its data may be old or absent: import from the master, or send it REPLICAOF NO ONE",
                ));
            }
            state.run_ids.extend(if source.is_meridian() {
                None
            } else {
                info_field(&text, "run_id").map(|id| (node, id.to_owned()))
            });
            let counts =
                super::scan::key_counts(&text).filter(|count| only.is_none_or(|only| only == count.db));
            state.lasting_keys += counts.map(|count| count.keys.saturating_sub(count.expiring)).sum::<u64>();
        }
        Ok(state)
    }

    /// Checks that the source has not lost keys since this state was read.
    ///
    /// # Errors
    /// If keys that the source had in this state may have vanished before they were read.
    pub(super) fn check_kept(
        &self,
        source: &mut ServerClient,
        only: Option<u64>,
    ) -> Result<(), TransferError> {
        let now = SourceState::read(source, only)?;
        if now.run_ids != self.run_ids {
            return Err(source.failed("the source has restarted or failed over, and may have lost keys"));
        }
        match self.lasting_keys.saturating_sub(now.lasting_keys) {
            0 => Ok(()),
            fewer => Err(source.failed(format!(
                "the source has {fewer} keys fewer than at the beginning, which may or may not have arrived"
            ))),
        }
    }
}

/// Checks that no key of a cluster can escape a scan by moving between its masters.
///
/// # Errors
/// If a slot has moved since `before`, or is moving.
pub fn check_slots_at_rest(source: &mut ServerClient, before: &MastersBySlots) -> Result<(), TransferError> {
    if before.is_empty() {
        return Ok(());
    }
    if source.read_slots()? != *before {
        return Err(source.failed("slots of the source have moved meanwhile"));
    }
    for node in source.masters() {
        let nodes = source.call(0, RoutedRequest::at(&node, &[b"CLUSTER", b"NODES"]))?;
        if let Value::Error(refusal) = nodes {
            return Err(source.failed(format!("CLUSTER NODES: {refusal}")));
        }
        let mut words = nodes.as_str().unwrap_or_default().split_whitespace();
        if let Some((slot, _)) = words.find_map(|word| word.strip_prefix('[')?.split_once('-')) {
            return Err(TransferError::server(
                node,
                format!("slot {slot} is being migrated: wait for the end, or run redis-cli --cluster fix"),
            ));
        }
        if has_atomic_migration(source, &node)? {
            return Err(TransferError::server(node, "slots are being migrated: wait for the end"));
        }
    }
    Ok(())
}

/// Whether a node takes part in an atomic slot migration, which CLUSTER NODES does not show. Redis and Valkey report it
/// differently, and older versions have none.
fn has_atomic_migration(source: &mut ServerClient, node: &ServerAddress) -> Result<bool, TransferError> {
    if source.field("valkey_version").is_some() {
        let jobs = source.call(0, RoutedRequest::at(node, &[b"CLUSTER", b"GETSLOTMIGRATIONS"]))?;
        let mut states =
            jobs.as_array().unwrap_or_default().iter().filter_map(|job| field_of(job, "state")?.as_str());
        return Ok(states.any(|state| !["success", "failed", "cancelled"].contains(&state)));
    }
    let info = source.call(0, RoutedRequest::at(node, &[b"CLUSTER", b"INFO"]))?;
    let tasks = info.as_str().and_then(|info| info_field(info, "cluster_slot_migration_active_tasks"));
    Ok(tasks.is_some_and(|tasks| tasks != "0"))
}

/// Refuses a target that is the source, under whichever address. `from` and `into` are numbered databases.
pub(super) fn check_distinct(
    source: &mut ServerClient,
    target: &mut ServerClient,
    from: u64,
    into: u64,
    replace: bool,
) -> Result<(), TransferError> {
    let run_id = if source.is_meridian() { None } else { source.field("run_id") };
    let is_same = if run_id.is_some()
        && (run_id == target.field("run_id") || !source.slots.is_empty() && source.slots == target.slots)
    {
        Some(from == into)
    } else {
        // The nodes of a meridian cluster have different run ids, and its databases share one, so only a probe key can
        // decide.
        let are_told_apart = run_id.is_some() || source.is_meridian() != target.is_meridian();
        probe(source, target, from, into)?.or(are_told_apart.then_some(false))
    };
    match is_same {
        Some(true) => Err(TransferError::invalid(
            "the source and the target are the same database: name the target with --to",
        )),
        None if replace => Err(TransferError::invalid(
            "the target may be the source, and --replace would undo writes there: let the target's user SET, and the source's user read, the keys meridian-import:*",
        )),
        _ => Ok(()),
    }
}

/// Whether a key that is set in the target appears in the source; `None` if either refuses.
fn probe(
    source: &mut ServerClient,
    target: &mut ServerClient,
    from: u64,
    into: u64,
) -> Result<Option<bool>, TransferError> {
    let name = format!("meridian-import:{:032x}", random::next_u128()).into_bytes();
    // A user may be limited to some keys, and then probably has those that begin like a key of the source.
    let page = source.call(from, RoutedRequest::at(&source.entry, &[b"SCAN", b"0", b"COUNT", b"1000"]))?;
    let known = page.as_array().and_then(|page| bytes_of(page.get(1)?.as_array()?.first()?));
    let beside = known.map(|known| [known, b":", &name].concat());
    for key in std::iter::once(name).chain(beside) {
        if let Value::Error(_) =
            target.call(into, RoutedRequest::keyed(&[b"SET", &key, b"", b"PX", b"60000"]))?
        {
            continue;
        }
        let seen = source.call(from, RoutedRequest::keyed(&[b"PTTL", &key]));
        target.call(into, RoutedRequest::keyed(&[b"DEL", &key]))?;
        if let Some(left) = seen?.as_integer() {
            return Ok(Some(left >= 0));
        }
    }
    Ok(None)
}

/// The number of keys that the target has evicted; `None` if it never evicts, or does not report the number.
pub(super) fn evicted(target: &mut ServerClient) -> Result<Option<u64>, TransferError> {
    if target.field("maxmemory_policy").is_none_or(|policy| policy == "noeviction") {
        return Ok(None);
    }
    let mut sum = Some(0);
    for node in target.masters() {
        let count = info(target, &node, "stats")?
            .ok()
            .and_then(|text| info_field(&text, "evicted_keys")?.parse::<u64>().ok());
        sum = sum.zip(count).map(|(sum, count)| sum + count);
    }
    Ok(sum)
}

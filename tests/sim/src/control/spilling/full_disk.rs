//! All disks fill while a backup of the spilled leader is stalled. `FLUSHALL` must bring the nodes back, and the backup must be
//! exact or fail.

use std::{collections::BTreeMap, io, path::Path};

use meridian_engine::{Plain, RdbFile, RdbItem};
use meridian_router::RdbStream;
use meridian_topology::NodeId;

use super::{
    HOSTS, ROOMY, Run, check,
    clients::{is_error, key, lines},
    model::Model,
};
use crate::invariants::Violation;

/// Together they exceed the window of a stream, so an export whose reader stalls stays open.
const KEYS: usize = 96;
const VALUE_BYTES: usize = 60 << 10;
const DATA_BYTES: u64 = (KEYS * VALUE_BYTES) as u64;
/// A disk counts as full when only a quarter is free. That must hold the writes that a follower takes until another is full
/// too, and a copy of its whole tree: unlike the real one, the simulated tree needs that for every commit.
const CAPACITY_BYTES: u64 = 128 << 20;
const RESERVE_BYTES: u64 = CAPACITY_BYTES / 4;
/// The free space of a follower's disk.
const ROOM_BYTES: u64 = 1 << 20;
const MISCONF: &str = "MISCONF";

pub(super) async fn fill_under_a_backup(run: &Run) -> Result<String, Violation> {
    let disk = run.world.disk(run.victim);
    for host in HOSTS {
        run.world.disk(host).count_deleted_files();
    }
    run.lead(run.shard, run.victim).await?;
    run.fill(0..KEYS, VALUE_BYTES).await?;
    run.spill().await?;
    run.purge_logs(None).await?;
    let saved = run.model.borrow().clone();
    let stalled = begin_backup(run).await?;
    run.execute_each(0..KEYS, |number| format!("APPEND {} +", key(number))).await?;
    run.spill().await?;
    run.purge_logs(None).await?;

    // The leader's disk fills last. It would otherwise hand over, which ends the backup.
    occupy(run, ROOMY, ROOM_BYTES)?;
    occupy(run, run.peer, ROOM_BYTES)?;
    let mut written = 0;
    while try_write(run, KEYS + written, 2 * VALUE_BYTES).await? {
        written += 1;
        check("full disks refuse writes", written < KEYS, format!("{written} are accepted"))?;
    }
    occupy(run, run.victim, 0)?;
    let is_full = |host| {
        run.world.disk(host).mount().space(Path::new("/")).is_ok_and(|space| space.free <= RESERVE_BYTES)
    };
    check(
        "the leader's disk is full",
        is_full(run.victim) && run.leader(run.shard) == Some(run.victim),
        String::new(),
    )?;
    let last = read_to_end(begin_backup(run).await?).await;
    let last = last.map_err(|error| Violation::new("a full disk can be backed up", error))?;
    compare(&last, &run.model.borrow())?;

    run.execute("FLUSHALL").await?;
    let mut held_bytes = 0;
    let has_room = run.until("all disks have room again", || {
        held_bytes = disk.deleted_bytes().max(held_bytes);
        !HOSTS.into_iter().any(is_full)
    });
    has_room.await.map_err(|late| Violation {
        what: format!("{} bytes are held, {}", disk.deleted_bytes(), late.what),
        ..late
    })?;
    run.repeat("a flush brings the nodes back", async || try_write(run, 0, VALUE_BYTES).await).await?;
    // Only an export that is still open on the leader can fail.
    let ending = match read_to_end(stalled).await {
        Ok(keys) => {
            check("the backup has held a view", held_bytes >= DATA_BYTES, format!("{held_bytes} bytes"))?;
            compare(&keys, &saved).map(|()| "is exact".to_owned())?
        }
        Err(error) => format!("fails: {error}"),
    };
    run.until("the view's files are released", || disk.deleted_bytes() == 0).await?;
    run.lead(run.shard, run.victim).await?;
    run.fill(0..8, VALUE_BYTES).await?;
    run.spill().await?;
    run.restart(run.victim).await?;
    Ok(format!("{MISCONF} after {written} writes, {held_bytes} bytes held, the backup {ending}"))
}

/// Limits a host's disk, and lets another program take all of it but the reserve and `room` bytes.
fn occupy(run: &Run, host: NodeId, room: u64) -> Result<(), Violation> {
    let disk = run.world.disk(host);
    disk.set_capacity(Some(CAPACITY_BYTES));
    let disk = disk.mount();
    let occupy = || {
        let free = disk.space(Path::new("/"))?.free;
        let bytes = free.checked_sub(RESERVE_BYTES + room).ok_or(io::ErrorKind::StorageFull)?;
        disk.open(Path::new("/foreign"), true)?.set_len(bytes)
    };
    occupy().map_err(|error: io::Error| Violation::new("a disk is filled", format!("host {host}: {error}")))
}

/// Returns whether a write is accepted, rather than refused for a full disk.
async fn try_write(run: &Run, number: usize, bytes: usize) -> Result<bool, Violation> {
    let line = format!("SET {} {}", key(number), run.value(bytes));
    let reply = run.ask(line.split(' ')).await?;
    if is_error(&reply, MISCONF) {
        Ok(false)
    } else {
        run.judge(ROOMY, &lines(&line), &[reply]).map(|()| true)
    }
}

async fn begin_backup(run: &Run) -> Result<RdbStream, Violation> {
    let backup = RdbStream::begin(&run.router, run.database).await;
    backup.map_err(|error| Violation::new("a backup begins", error.to_string()))
}

/// The strings of a backup.
async fn read_to_end(mut backup: RdbStream) -> Result<BTreeMap<Vec<u8>, Option<Vec<u8>>>, String> {
    let mut bytes = Vec::new();
    while let Some(chunk) = backup.next().await.map_err(|error| error.to_string())? {
        bytes.extend(chunk);
    }
    let mut file = RdbFile::open(&bytes[..]).expect("an export has a header");
    let items = std::iter::from_fn(|| file.next_item().expect("an export is whole"));
    let text = |payload: &[u8]| match Plain::of_payload(payload)? {
        Plain::Text(value) => Some(value.to_vec()),
        _ => None,
    };
    let keys = items.filter_map(|item| match item {
        RdbItem::Key { key, payload, .. } => Some((key, text(&payload))),
        _ => None,
    });
    Ok(keys.collect())
}

fn compare(keys: &BTreeMap<Vec<u8>, Option<Vec<u8>>>, saved: &Model) -> Result<(), Violation> {
    let found = keys.iter().map(|(key, value)| (&key[..], value.as_deref()));
    let is_exact = found.eq(saved.keys(0).map(|(key, value)| (key.as_bytes(), Some(value.as_bytes()))));
    check("a backup has the keys of its start", is_exact, format!("{} keys of {}", keys.len(), saved.len()))
}

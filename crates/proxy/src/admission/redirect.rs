//! Redirects cluster-aware clients with `MOVED` when another node leads the slot of their keys.
//!
//! As in Redis Cluster, all keys of a command must hash to one slot: different slots that share a shard today may be
//! separated later. A keyless command covers only the shards that this process is advertised as serving, so a client
//! that queries every master counts each key once.
//!
//! No redirect is sent while a shard has no leader or its slots are moving: the command waits for the next leader,
//! as on other listeners. If the leader has no listener of the same name for clients to reach, this process forwards
//! the command. So does a node that stops being a master, for some clients: see [`crate::cluster::departure`].

use std::{net::IpAddr, sync::Arc};

use meridian_command::{
    Access, Command, CommandSpec, EngineCommand, Group, ProxyCommand, ReplyError, Route, number::parse_i64,
};
use meridian_router::RoutingTable;
use meridian_topology::{Slot, hash_tag, have_slot, slot_of};

use crate::{
    DatabaseState,
    admission::gate::AdmittedCall,
    clients::ClientFlags,
    cluster::{
        departure,
        nodes::ClusterNodes,
        sentinel::role::{self, ReportedRole},
        view::{host_and_port, resolved},
    },
    follower_read::level::is_follower_readable,
    listener::{AdvertisedTopology, ListenerKind},
    session::Session,
    transaction::queues,
};

/// The error of a Redis server that runs without cluster mode.
const DISABLED: ReplyError = ReplyError::new("ERR This instance has cluster support disabled");
const NO_MOVE: ReplyError = ReplyError::new("ERR MOVE is not allowed in cluster mode");
const NO_SWAPDB: ReplyError = ReplyError::new("ERR SWAPDB is not allowed in cluster mode");
const NO_COPY: ReplyError = ReplyError::new("ERR Copying to another database is not allowed in cluster mode");

/// Checks whether the client's listener accepts a call that has passed the gate. On a cluster listener, returns the
/// slot of the call's keys. At a replica, a script becomes one that only reads.
///
/// # Errors
/// `MOVED`, `CROSSSLOT`, `READONLY`, or the Redis error for a command that is unavailable with, or without, cluster mode.
pub(crate) fn check(
    session: &mut Session,
    db: &DatabaseState,
    table: &RoutingTable,
    call: &mut AdmittedCall<'_>,
    words: &[&[u8]],
) -> Result<Option<Slot>, ReplyError> {
    let spec = call.command.spec();
    if !session.listener().is_cluster() {
        if session.listener().kind == ListenerKind::Monitored
            && role::note(session, db) == ReportedRole::Replica
        {
            call.command = at_replica(call.command).inspect_err(|_| session.refused_writes.add())?;
        }
        let is_disabled = spec.group == Group::Cluster
            && spec.parent() == Some("CLUSTER")
            && AdvertisedTopology::for_client(db, session.listener(), session.client())
                == AdvertisedTopology::None;
        return if is_disabled { Err(DISABLED) } else { Ok(None) };
    }
    let slot = match call.command {
        Command::Proxy(ProxyCommand::Exec) => match session.transaction() {
            Some(transaction) => transaction.slot()?,
            None => None,
        },
        // Any process can deliver shard channel messages, so unsubscribing needs no redirect.
        Command::Proxy(ProxyCommand::Sunsubscribe) => None,
        _ => slot_of_call(spec, words)?,
    };
    if let Some(slot) = slot {
        redirect_to_leader(session, db, table, call.command, slot)?;
    }
    refuse_db_index(call.command, words)?;
    if let Some(transaction) = session.transaction()
        && queues(call.command)
    {
        transaction.note_slot(slot);
    }
    Ok(slot)
}

/// The command that a monitored replica runs for this one.
#[cold]
fn at_replica(command: Command) -> Result<Command, ReplyError> {
    match command {
        Command::Engine(EngineCommand::Eval) => Ok(Command::Engine(EngineCommand::EvalRo)),
        Command::Engine(EngineCommand::Evalsha) => Ok(Command::Engine(EngineCommand::EvalshaRo)),
        Command::Engine(EngineCommand::Fcall) => Ok(Command::Engine(EngineCommand::FcallRo)),
        _ if command.spec().access == Access::Write => Err(ReplyError::READ_ONLY),
        _ => Ok(command),
    }
}

/// The slot of all keys of a call; `None` if it has none.
fn slot_of_call(spec: &CommandSpec, words: &[&[u8]]) -> Result<Option<Slot>, ReplyError> {
    if let Some(position) = spec.single_key() {
        return Ok(words.get(position).map(|key| slot_of(key)));
    }
    // If the key positions cannot be determined, the command's handler reports its own error.
    let positions = spec.key_positions(words).unwrap_or_default();
    let mut found = None;
    for key in positions.into_iter().map(|position| words[position]) {
        // Clients pass empty keys for key arguments that a script does not need. Those must not affect routing.
        if key.is_empty() && spec.route == Route::Script {
            continue;
        }
        let slot = slot_of(key);
        if *found.get_or_insert(slot) != slot {
            return Err(ReplyError::CROSS_SLOT);
        }
    }
    for position in spec.pattern_positions(words) {
        let fixed = words[position].split(|byte| *byte == b'*').next().unwrap_or_default();
        if hash_tag(fixed).is_none() || Some(slot_of(fixed)) != found {
            let by = words[position - 1].eq_ignore_ascii_case(b"BY");
            return Err(if by { ReplyError::SORT_BY } else { ReplyError::SORT_GET });
        }
    }
    Ok(found)
}

/// Fails with `MOVED` to the slot's leader, unless this process should handle the command.
fn redirect_to_leader(
    session: &mut Session,
    db: &DatabaseState,
    table: &RoutingTable,
    command: Command,
    slot: Slot,
) -> Result<(), ReplyError> {
    let link = table.link(table.owner(db.id, slot).ok_or(ReplyError::NO_MAP)?);
    if db.process.departure.note_command(session.maintenance()) {
        return Ok(());
    }
    let Some(leader) = db.process.router.remote_leader(link) else { return Ok(()) };
    let client = session.client();
    let may_follow = match command {
        Command::Engine(command) => {
            client.flags().contains(ClientFlags::READONLY) && is_follower_readable(command)
        }
        // Shard channels can be used through any replica.
        Command::Proxy(ProxyCommand::Ssubscribe | ProxyCommand::Spublish) => true,
        Command::Proxy(_) => false,
    };
    if may_follow && !db.process.is_leaving() && db.process.router.has_replica(link.shard()) {
        return Ok(());
    }
    let reached = client.local_address.ip();
    // This allocates, so it comes after the check for follower reads.
    if departure::follow_leaders(session, db) {
        return Ok(());
    }
    let map = db.process.router.map();
    // Nodes learn of a slot move at different times. Until this node has, others may redirect clients here, so it
    // must not send them back.
    let moving = map.databases.get(&db.id).and_then(|database| database.moving.as_ref());
    if moving.is_some_and(|moving| have_slot(&moving.runs, slot)) {
        return Ok(());
    }
    let listeners = map.nodes.get(&leader).map(|node| &node.listeners);
    match listeners.and_then(|listeners| listeners.get(&session.listener().name)) {
        Some(address) => Err(ReplyError::moved(slot.number(), &shown(address, reached))),
        None => Ok(()),
    }
}

/// Formats an address for `MOVED`: IPv6 without brackets.
fn shown(address: &str, reached: IpAddr) -> String {
    let (host, port) = host_and_port(address);
    format!("{}:{port}", resolved(host, reached))
}

/// Refuses commands that need a database index other than 0, the only one in cluster mode.
fn refuse_db_index(command: Command, words: &[&[u8]]) -> Result<(), ReplyError> {
    let Command::Engine(command) = command else { return Ok(()) };
    match command {
        EngineCommand::Move => Err(NO_MOVE),
        EngineCommand::Swapdb => Err(NO_SWAPDB),
        EngineCommand::Copy => {
            let mut options = words.iter().skip(3);
            let number = options.find(|word| word.eq_ignore_ascii_case(b"DB")).and_then(|_| options.next());
            let is_other = number.and_then(|number| parse_i64(number)).is_some_and(|number| number != 0);
            if is_other { Err(NO_COPY) } else { Ok(()) }
        }
        _ => Ok(()),
    }
}

/// For a keyless call on a cluster listener, returns a routing table restricted to the shards that this process is
/// advertised as serving. `None` if the call has keys or the client sees all shards.
///
/// # Errors
/// Fails with `READONLY` if the call writes and this process is advertised as a replica.
pub(crate) fn own_part(
    session: &Session,
    db: &DatabaseState,
    table: &RoutingTable,
    command: EngineCommand,
    slot: Option<Slot>,
) -> Result<Option<Arc<RoutingTable>>, ReplyError> {
    let spec = command.spec();
    if !session.listener().is_cluster() || spec.route == Route::Slot || slot.is_some() {
        return Ok(None);
    }
    let nodes = ClusterNodes::of(db, session.listener(), session.client());
    if spec.access == Access::Write && nodes.own_master().is_some() {
        return Err(ReplyError::READ_ONLY);
    }
    let shards = nodes.own_shards();
    let is_anywhere = matches!(spec.route, Route::FirstShard | Route::Script | Route::Keys);
    if shards.is_empty() && is_anywhere {
        return Ok(None);
    }
    Ok(Some(Arc::new(table.only(db.id, &shards))))
}

/// Whether a call about the keys of one slot must report no keys, because the slot is advertised to cluster clients as
/// another node's.
pub(crate) fn is_foreign_slot(
    session: &Session,
    db: &DatabaseState,
    table: &RoutingTable,
    args: &[&[u8]],
) -> bool {
    let Some(nodes) = ClusterNodes::of_cluster(db, session) else { return false };
    // Invalid arguments are left for the command's handler to report.
    let numbers: Option<Vec<i64>> =
        args.iter().map(|word| parse_i64(word).filter(|number| *number >= 0)).collect();
    let slot = numbers.and_then(|numbers| Slot::new(u16::try_from(*numbers.first()?).ok()?));
    let owner = slot.and_then(|slot| table.owner(db.id, slot));
    owner.is_some_and(|link| !nodes.own_shards().contains(&table.link(link).shard()))
}

#[cfg(test)]
mod tests {
    use meridian_command::lookup;

    use super::*;

    fn slot(call: &str) -> Result<Option<u16>, String> {
        let words: Vec<&[u8]> = call.split(' ').map(str::as_bytes).collect();
        let spec = lookup(words[0]).expect("a command").spec();
        let slot = slot_of_call(spec, &words);
        slot.map(|slot| slot.map(Slot::number)).map_err(|error| error.code().to_owned())
    }

    #[test]
    fn a_command_is_for_one_slot() {
        let foo = Some(slot_of(b"foo").number());
        for (call, expected) in [
            ("GET foo", Ok(foo)),
            ("DBSIZE", Ok(None)),
            ("MGET foo a{foo} {foo}b", Ok(foo)),
            ("MGET foo bar", Err("CROSSSLOT".to_owned())),
            ("EVAL x 0 foo", Ok(None)),
            ("EVAL x 2 foo  arg", Ok(foo)),
            ("EVAL x 2 foo bar", Err("CROSSSLOT".to_owned())),
            ("SORT foo BY {foo}*", Ok(foo)),
            ("SORT foo BY w*", Err("ERR".to_owned())),
            ("SSUBSCRIBE foo {foo}1", Ok(foo)),
            ("SSUBSCRIBE foo bar", Err("CROSSSLOT".to_owned())),
        ] {
            assert_eq!(slot(call), expected, "{call}");
        }
    }

    #[test]
    fn only_database_0_can_be_named() {
        let refused = |call: &str| {
            let words: Vec<&[u8]> = call.split(' ').map(str::as_bytes).collect();
            refuse_db_index(lookup(words[0]).expect("a command"), &words).is_err()
        };
        assert!(refused("MOVE a 0") && refused("SWAPDB 0 0") && refused("COPY a {a}b REPLACE DB 1"));
        assert!(!refused("COPY a {a}b DB 0") && !refused("COPY db {db}b") && !refused("GET a"));
    }

    #[test]
    fn addresses_are_those_that_the_client_can_reach() {
        let reached: IpAddr = "10.0.0.9".parse().expect("an address");
        assert_eq!(shown("[::1]:7000", reached), "::1:7000");
        assert_eq!(shown("0.0.0.0:7000", reached), "10.0.0.9:7000");
        assert_eq!(shown("node-1:7000", reached), "node-1:7000");
    }
}

//! An element that is pushed after its waiter died stays in its key.
//!
//! Every node has a client blocked in each blocking command, on a key of its own. When the node dies, a client of
//! another host adds an element to each of these keys, as early as the guarantee allows, and looks for it afterwards.

use std::{collections::BTreeMap, time::Duration};

use meridian_resp::Value;
use meridian_topology::{NodeId, ShardId};

use crate::{
    client::Client,
    invariants::Violation,
    proxy::{Call, call},
    scenario::{Fault, Scenario, node_name},
    world::Running,
};

const INVARIANT: &str = "an element pushed after its waiter died stays";
/// How long a leader serves the clients of a silent process, with a margin for the network's latency.
const CLAIM_TIME: Duration = Duration::from_millis(1100);
/// How much later a leader may hear from a dead process if the network delays messages. Then the stream breaks.
const DELAY_MAX: Duration = Duration::from_secs(3);
/// How long an element has to stay.
const WATCH_TIME: Duration = Duration::from_millis(300);
const POLL_INTERVAL: Duration = Duration::from_millis(20);

/// A blocking command, the command that adds an element, and one that answers 0 or nil if the element is gone.
type Commands = [&'static str; 3];

const PUSH: &str = "RPUSH KEY x";
const ZADD: &str = "ZADD KEY 1 x";
const XADD: &str = "XADD KEY * f v";
const READ_NEW: &str = "XREADGROUP GROUP g other STREAMS KEY >";
const COMMANDS: [Commands; 12] = [
    ["BLPOP KEY 0", PUSH, "LLEN KEY"],
    ["BRPOP KEY 0", PUSH, "LLEN KEY"],
    ["BLMOVE KEY KEY-to LEFT LEFT 0", PUSH, "LLEN KEY"],
    ["BRPOPLPUSH KEY KEY-to 0", PUSH, "LLEN KEY"],
    ["BLMPOP 0 1 KEY LEFT", PUSH, "LLEN KEY"],
    ["BLMOVEM KEY KEY-to LEFT LEFT 0 COUNT 2 OBO", PUSH, "LLEN KEY"],
    ["BZMOVE KEY KEY-to MIN 0", ZADD, "ZCARD KEY"],
    ["BZPOPMIN KEY 0", ZADD, "ZCARD KEY"],
    ["BZPOPMAX KEY 0", ZADD, "ZCARD KEY"],
    ["BZMPOP 0 1 KEY MIN", ZADD, "ZCARD KEY"],
    ["XREADGROUP GROUP g dead BLOCK 0 STREAMS KEY >", XADD, READ_NEW],
    ["XREADGROUP GROUP g dead BLOCK 0 NOACK STREAMS KEY >", XADD, READ_NEW],
];

#[derive(Debug)]
struct Waiter {
    key: String,
    shard: ShardId,
    commands: Commands,
}

/// The blocked clients of all nodes.
#[derive(Debug, Default)]
pub(crate) struct Waiters {
    by_host: BTreeMap<String, Vec<Waiter>>,
    /// Each with the time after which no leader may serve it.
    dead: Vec<(Waiter, Duration)>,
}

impl Waiters {
    /// Notes that `host` dies now. `nodes` still includes it.
    pub(crate) fn died(&mut self, host: NodeId, nodes: &BTreeMap<NodeId, Running>, scenario: &Scenario) {
        let faults = || scenario.faults.iter().map(|(_, fault)| fault);
        let delays = faults().any(|fault| matches!(fault, Fault::Hold(..) | Fault::Latency(_)));
        let moves = scenario.moves || faults().any(|fault| matches!(fault, Fault::Place(_)));
        for waiter in self.by_host.remove(&node_name(host)).unwrap_or_default() {
            let terms = nodes.values().filter_map(|running| running.seen.get(&waiter.shard));
            let newest = terms.map(|said| said.term).max();
            let leads = nodes.get(&host).is_some_and(|running| {
                let said = running.seen.get(&waiter.shard);
                said.is_some_and(|said| said.ready && Some(said.term) == newest)
            });
            let wait = match (delays, leads && !moves) {
                (true, _) => CLAIM_TIME + DELAY_MAX,
                (false, false) => CLAIM_TIME,
                // No later leader hears from this process in its own term.
                (false, true) => Duration::ZERO,
            };
            self.dead.push((waiter, wait));
        }
    }
}

fn with_key(line: &str, key: &str) -> Call {
    call(line.replace("KEY", key).split(' '))
}

/// Starts a client for each blocking command on the node `host`.
pub(crate) fn start_waiters(host: &str, client: impl Fn() -> Client) {
    for commands in COMMANDS {
        let host = host.to_owned();
        let client = client();
        tokio::spawn(async move {
            tokio::select! {
                biased;
                () = client.world.finish() => {}
                () = wait(host, &client, commands) => {}
            }
        });
    }
}

async fn wait(host: String, client: &Client, commands: Commands) {
    let key = loop {
        let key = format!("{{{}}}", client.unique());
        let prepare = if commands[1] == XADD { "XGROUP CREATE KEY g 0 MKSTREAM" } else { "EXISTS KEY" };
        if client.pipeline(&[with_key(prepare, &key)]).await[0].is_ok() {
            break key;
        }
    };
    let waiter = Waiter { key: key.clone(), shard: client.position(key.as_bytes()).0, commands };
    client.world.waiters.lock().by_host.entry(host).or_default().push(waiter);
    while client.pipeline(&[with_key(commands[0], &key)]).await[0].is_err() {
        tokio::time::sleep(POLL_INTERVAL).await;
    }
    client.world.demand(Err(Violation::new("a blocked client waits", format!("{key} was served nothing"))));
}

/// Adds an element for every waiter that dies. Runs on a host that does not.
pub(crate) async fn push_to_the_dead(client: Client) {
    while !client.world.finishing() {
        tokio::time::sleep(POLL_INTERVAL).await;
        for (waiter, wait) in std::mem::take(&mut client.world.waiters.lock().dead) {
            tokio::spawn(push(client.another(), waiter, wait));
        }
    }
}

async fn push(client: Client, Waiter { key, commands: [blocked, add, find], .. }: Waiter, wait: Duration) {
    tokio::select! {
        biased;
        () = client.world.finish() => return,
        () = tokio::time::sleep(wait) => {}
    }
    if client.pipeline(&[with_key(add, &key)]).await[0].is_err() {
        return;
    }
    tokio::time::sleep(WATCH_TIME).await;
    if let Ok(Value::Null | Value::Integer(0)) = client.pipeline(&[with_key(find, &key)]).await[0] {
        let what = format!("{blocked} took the element of {key}, {wait:?} or more after its node died");
        client.world.demand(Err(Violation::new(INVARIANT, what)));
    }
}

#[cfg(test)]
mod tests {
    use meridian_command::{EngineCommand, Flags};

    use super::*;

    #[test]
    fn every_command_that_blocks_and_takes_something_has_a_waiter() {
        let taking = EngineCommand::ALL.iter().filter(|command| **command != EngineCommand::TxWait);
        let blocking = taking.map(|command| command.spec());
        for spec in blocking.filter(|spec| spec.flags.contains(Flags::BLOCKING) && spec.is_write()) {
            let is_named = |commands: &Commands| commands[0].split(' ').next() == Some(spec.name);
            assert!(COMMANDS.iter().any(is_named), "{}", spec.name);
        }
    }
}

//! One connection of a drill's traffic.

use std::sync::Arc;

use meridian_resp::Value;
use meridian_rt::clock::Instant;
use meridian_topology::{NodeId, ShardId};

use super::{AcknowledgedKey, COMMAND_INTERVAL, KEY_TTL_SECONDS, TrafficContext};
use crate::{
    connection::{CommandFailure, ProxyConnection},
    history::{OperationKind, TrafficOperation},
};

/// One write in this many is an increment.
const INCREMENT_EVERY: usize = 4;

/// A connection that writes if its number is even, and otherwise reads.
pub(super) struct TrafficWorker {
    number: usize,
    context: Arc<TrafficContext>,
    connection: Option<ProxyConnection>,
    /// The proxy that is tried next.
    next: usize,
}

impl TrafficWorker {
    pub(super) fn new(number: usize, context: Arc<TrafficContext>) -> TrafficWorker {
        TrafficWorker { number, context, connection: None, next: number / 2 }
    }

    /// Sends commands until the traffic stops, and returns their history.
    pub(super) async fn run(mut self) -> Vec<TrafficOperation> {
        let mut operations = Vec::new();
        let mut due =
            Instant::now() + COMMAND_INTERVAL * self.number as u32 / self.context.writers.len() as u32;
        for turn in 0.. {
            if self.context.stop.run_until_cancelled(tokio::time::sleep_until(due)).await.is_none() {
                break;
            }
            due = (due + COMMAND_INTERVAL).max(Instant::now());
            let sent = self.context.began.elapsed();
            let (shard, kind, result) = match self.number % 2 {
                0 => self.write(turn).await,
                _ => self.read(turn).await,
            };
            let failure = result.err();
            self.context.state.send_modify(|state| {
                state.answers[self.number] += u64::from(failure.is_none());
            });
            let answered = self.context.began.elapsed();
            operations.push(TrafficOperation { worker: self.number, shard, kind, sent, answered, failure });
        }
        self.use_node(None);
        operations
    }

    async fn write(&mut self, turn: usize) -> (ShardId, OperationKind, Result<(), CommandFailure>) {
        let context = Arc::clone(&self.context);
        let writer = self.number / 2;
        if turn % INCREMENT_EVERY == INCREMENT_EVERY - 1 {
            let (shard, key) = context.counter(writer);
            let reply = self.call(&["INCR", &key]).await;
            let result = reply.map(|count| {
                let count = count.as_integer().and_then(|count| u64::try_from(count).ok());
                let seen = &mut *context.writers[writer].lock();
                seen.count = seen.count.max(count.unwrap_or(0));
            });
            return (shard, OperationKind::Increment { key }, result);
        }
        let (shard, prefix) = &context.prefixes[(turn + writer) % context.prefixes.len()];
        let key = format!("{prefix}:{writer}:{turn}");
        let value = turn.to_string();
        let result = self.call(&["SET", &key, &value, "EX", KEY_TTL_SECONDS]).await.map(|_| {
            context.writers[writer].lock().last =
                Some(AcknowledgedKey { shard: *shard, key: key.clone(), value: value.clone() });
        });
        (*shard, OperationKind::Set { key, value }, result)
    }

    async fn read(&mut self, turn: usize) -> (ShardId, OperationKind, Result<(), CommandFailure>) {
        let context = Arc::clone(&self.context);
        let writer = (self.number / 2 + turn) % context.writers.len();
        let (count, last) = {
            let seen = context.writers[writer].lock();
            (seen.count, seen.last.clone())
        };
        let read = |is_stale| OperationKind::Read { is_stale };
        if let Some(AcknowledgedKey { shard, key, value }) = last
            && turn.is_multiple_of(2)
        {
            let reply = self.call(&["GET", &key]).await;
            let is_stale = reply.as_ref().is_ok_and(|reply| reply.as_str() != Some(value.as_str()));
            return (shard, read(is_stale), reply.map(drop));
        }
        let (shard, key) = context.counter(writer);
        let reply = self.call(&["GET", &key]).await;
        let found =
            reply.as_ref().ok().map(|reply| reply.as_str().and_then(|count| count.parse().ok()).unwrap_or(0));
        let seen = &mut *context.writers[writer].lock();
        seen.count = seen.count.max(found.unwrap_or(0));
        (shard, read(found.is_some_and(|found| found < count)), reply.map(drop))
    }

    /// Sends a command on the current connection, or else on a new one.
    async fn call(&mut self, command: &[&str]) -> Result<Value, CommandFailure> {
        let context = Arc::clone(&self.context);
        let avoided = context.state.borrow().avoided.clone();
        let proxies = &context.proxies;
        if avoided.contains(&proxies[self.next % proxies.len()].node) {
            self.use_node(None);
            let usable = (self.next..self.next + proxies.len())
                .find(|at| !avoided.contains(&proxies[at % proxies.len()].node));
            self.next = usable.ok_or(CommandFailure::UNREACHABLE)?;
        }
        let connection = match &mut self.connection {
            Some(connection) => connection,
            None => {
                let proxy = proxies[self.next % proxies.len()].clone();
                self.use_node(Some(proxy.node));
                match ProxyConnection::open(&proxy, &context.login).await {
                    Ok(connection) => self.connection.insert(connection),
                    Err(failure) => {
                        self.use_node(None);
                        self.next += 1;
                        return Err(failure);
                    }
                }
            }
        };
        let reply = connection.call(command).await;
        if matches!(reply, Err(CommandFailure::Lost(_))) {
            // The connection is broken, or its next reply would be the late one to this command.
            self.use_node(None);
        }
        reply
    }

    /// Publishes the node whose proxy is in use. `None` closes the connection.
    fn use_node(&mut self, node: Option<NodeId>) {
        if node.is_none() {
            self.connection = None;
        }
        self.context.state.send_modify(|state| state.nodes_in_use[self.number] = node);
    }
}

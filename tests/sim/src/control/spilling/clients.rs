//! Sends commands through the hosts' proxies, and compares the replies with the model.

use std::{io, ops::Range};

use meridian_resp::Value;
use meridian_topology::NodeId;

use super::{CACHELESS, HOSTS, ROOMY, Run, check, model::NUMBERED};
use crate::{
    control::regions::run_on,
    invariants::Violation,
    proxy::{self, Call, Connection},
};

const AS_MODELLED: &str = "replies follow from the acknowledged writes";
/// The most commands of a pipeline that fills the database.
const PIPELINE_MAX: usize = 2000;
/// The most keys that are read back by name. Digests cover the others.
const READS_MAX: usize = 500;

/// The commands of a pipeline, which are separated by semicolons.
pub(super) fn lines(pipeline: &str) -> Vec<String> {
    pipeline.split("; ").map(str::to_owned).collect()
}

pub(super) fn calls(lines: &[String]) -> Vec<Call> {
    lines.iter().map(|line| proxy::call(line.split(' '))).collect()
}

/// The keys that [`Run::fill`] writes share a slot, so a lookup of a deleted one still asks the tree.
pub(super) fn key(number: usize) -> String {
    format!("{{k}}{number}")
}

/// The strings of an array, in order.
pub(super) fn sorted(reply: &Value) -> Vec<&str> {
    let mut texts: Vec<&str> = reply.as_array().into_iter().flatten().filter_map(Value::as_str).collect();
    texts.sort_unstable();
    texts
}

pub(super) fn is_error(reply: &Value, text: &str) -> bool {
    matches!(reply, Value::Error(error) if error.contains(text))
}

async fn exchange(mut connection: Connection, calls: Vec<Call>) -> io::Result<Vec<Value>> {
    connection.send(&calls).await?;
    let mut replies = Vec::new();
    for _ in &calls {
        replies.push(connection.receive().await?);
    }
    Ok(replies)
}

impl Run {
    /// Sends a pipeline on a new connection to a host's proxy, without the model. The returned future waits for the replies.
    pub(super) fn send(
        &self,
        host: NodeId,
        calls: Vec<Call>,
    ) -> impl Future<Output = Result<Vec<Value>, Violation>> + use<> {
        run_on(&self.world, host, async { exchange(Connection::of_tenant().await?, calls).await })
    }

    /// The reply to one command, without the model.
    pub(super) async fn ask<'w>(&self, words: impl IntoIterator<Item = &'w str>) -> Result<Value, Violation> {
        Ok(self.send(ROOMY, vec![proxy::call(words)]).await?.remove(0))
    }

    /// Changes settings of the cluster.
    pub(super) async fn configure(&self, settings: &str) -> Result<(), Violation> {
        let calls = calls(&[format!("CONFIG SET {settings}")]);
        let client = async { exchange(Connection::of_default_user().await?, calls).await };
        let replies = run_on(&self.world, ROOMY, client).await?;
        check("settings are accepted", replies[0].as_str() == Some("OK"), format!("{settings}: {replies:?}"))
    }

    async fn execute_on(&self, host: NodeId, lines: &[String]) -> Result<(), Violation> {
        let replies = self.send(host, calls(lines)).await?;
        self.judge(host, lines, &replies)
    }

    /// Lets the model execute an acknowledged pipeline, and compares the replies.
    pub(super) fn judge(&self, host: NodeId, lines: &[String], replies: &[Value]) -> Result<(), Violation> {
        let expected = self.model.borrow_mut().execute(lines);
        let wrong =
            lines.iter().zip(replies.iter().zip(&expected)).find(|(_, (reply, right))| reply != right);
        let Some((line, (reply, right))) = wrong else { return Ok(()) };
        let [reply, right] = [reply, right].map(|value| format!("{value:?}"));
        Err(Violation::new(AS_MODELLED, format!("{line:.60} on host {host}: {reply:.200}, not {right:.200}")))
    }

    /// Executes a pipeline whose commands are separated by semicolons.
    pub(super) async fn execute(&self, pipeline: &str) -> Result<(), Violation> {
        self.execute_on(ROOMY, &lines(pipeline)).await
    }

    /// Executes a command for each number.
    pub(super) async fn execute_each(
        &self,
        numbers: Range<usize>,
        line: impl Fn(usize) -> String,
    ) -> Result<(), Violation> {
        let mut pipelines = Vec::new();
        for first in numbers.clone().step_by(PIPELINE_MAX) {
            let lines: Vec<_> = (first..numbers.end.min(first + PIPELINE_MAX)).map(&line).collect();
            pipelines.push((self.send(ROOMY, calls(&lines)), lines));
        }
        for (replies, lines) in pipelines {
            self.judge(ROOMY, &lines, &replies.await?)?;
        }
        Ok(())
    }

    /// Gives the [keys](key) with these numbers new values.
    pub(super) async fn fill(&self, numbers: Range<usize>, value_bytes: usize) -> Result<(), Violation> {
        self.execute_each(numbers, |number| format!("SET {} {}", key(number), self.value(value_bytes))).await
    }

    /// Checks that the replicas are equal, and that the leader and each replica serve the model's keys and no others. No key
    /// may be about to expire.
    pub(super) async fn verify(&self) -> Result<(), Violation> {
        self.compare_replicas().await?;
        self.read_back(ROOMY, "LINEARIZABLE").await?;
        let reads = || self.inspect(CACHELESS, |engine| (engine.cache_use().cold, engine.disk_reads()));
        // The leader answers for a replica that is not fresh yet, as after a restart.
        self.repeat("a replica answers eventual reads from its tree", async || {
            let before = reads();
            for host in HOSTS {
                self.read_back(host, "EVENTUAL").await?;
            }
            Ok(before.zip(reads()).is_some_and(|((cold, before), (_, after))| cold == 0 || after > before))
        })
        .await
    }

    async fn read_back(&self, host: NodeId, consistency: &str) -> Result<(), Violation> {
        for index in 0..NUMBERED {
            let mut reads = lines(&format!("CLIENT CONSISTENCY {consistency}; SELECT {index}; DBSIZE"));
            reads.extend(self.model.borrow().names(READS_MAX).map(|name| format!("GET {name}")));
            let mut calls = calls(&reads);
            calls.push(proxy::call(["KEYS", "*"]));
            let replies = self.send(host, calls).await?;
            self.judge(host, &reads, &replies)?;
            let listed = sorted(&replies[reads.len()]);
            let is_right = self.model.borrow().keys(index).map(|(key, _)| key).eq(listed.iter().copied());
            check(
                AS_MODELLED,
                is_right,
                format!("KEYS in {index} on host {host}: {:.300}", listed.join(" ")),
            )?;
        }
        Ok(())
    }
}

//! Compares the commands that a source has executed with meridian's command table.

use std::collections::BTreeMap;

use meridian_command::{CommandSpec, Find, Group, Route, lookup, rows};
use meridian_resp::Value;
use meridian_transfer::{changes_nothing, server::command_calls};

use super::Obstacle;
use crate::{
    error::Result,
    source::{SourceNode, info_number},
};

/// Commands of replication and of operators' tools, which an application does not need here.
const OPERATIONAL: [&str; 9] =
    ["cluster", "debug", "failover", "migrate", "module", "psync", "replconf", "restore-asking", "trimslots"];

/// The calls of each command since the source's start, summed over its masters.
#[derive(Debug, Default)]
pub(super) struct CommandCounts {
    calls: BTreeMap<String, u64>,
    /// The bytes that clients have sent, of which a replica gets the writes.
    pub(super) stream_bytes: u64,
}

impl CommandCounts {
    pub(super) fn read(nodes: &mut [SourceNode]) -> Result<CommandCounts> {
        let mut counts = CommandCounts::default();
        for node in nodes {
            counts.add(&node.info("commandstats")?);
            // The offset does not advance until a master has had a replica.
            counts.stream_bytes += match info_number(&node.info("replication")?, "master_repl_offset") {
                None | Some(0) => info_number(&node.info("stats")?, "total_net_input_bytes").unwrap_or(0),
                Some(offset) => offset,
            };
        }
        Ok(counts)
    }

    fn add(&mut self, info: &str) {
        for (name, calls) in command_calls(info).filter(|(_, calls)| *calls > 0) {
            *self.calls.entry(name.to_ascii_lowercase()).or_default() += calls;
        }
    }

    /// The calls that may have changed data, including those of scripts. `None` if the source does not count its commands.
    pub(super) fn writes(&self) -> Option<u64> {
        let is_write = |spec: &CommandSpec| spec.is_write() && spec.group != Group::Scripting;
        let writes = self.calls.iter().filter(|(name, _)| spec(name).is_some_and(is_write));
        (!self.calls.is_empty()).then(|| writes.map(|(_, calls)| calls).sum())
    }

    /// The commands in use that meridian lacks. If the source's stream `is_followed`, those block that `node` calls writes.
    pub(super) fn lacking(&self, node: &mut SourceNode, is_followed: bool) -> Result<Vec<Obstacle>> {
        if self.calls.is_empty() {
            let text =
                "the source does not count its commands: check the application against the command reference";
            return Ok(vec![Obstacle { blocks: false, text: text.to_owned() }]);
        }
        let mut is_write = BTreeMap::new();
        for name in self.calls.keys().filter(|name| is_lacking(name)) {
            let is_skipped = !is_followed || changes_nothing(&[name.as_bytes()]);
            is_write.insert(&name[..], if is_skipped { Some(false) } else { has_write_flag(node, name)? });
        }
        let obstacles = [
            (
                Some(true),
                "meridian lacks writing commands that are in use, and the next one would stop the migration (CONFIG RESETSTAT forgets past calls)",
            ),
            (None, "meridian lacks commands that are in use, which stop the migration if they write"),
            (Some(false), "meridian lacks commands that are in use"),
        ];
        let obstacles = obstacles.into_iter().filter_map(|(kind, text)| {
            let listed = self.list(|name| is_write.get(name) == Some(&kind))?;
            Some(Obstacle { blocks: kind == Some(true), text: format!("{text}: {listed}") })
        });
        Ok(obstacles.collect())
    }

    /// A warning about the commands whose keys may be on several shards.
    pub(super) fn crossing_shards(&self) -> Option<String> {
        let has_several_keys = |spec: &CommandSpec| {
            spec.keys.len() > 1
                || spec.keys.iter().any(|keys| !matches!(keys.find, Find::Range { last: 0, .. }))
        };
        let listed = self.list(|name| {
            name == "exec"
                || spec(name).is_some_and(|spec| spec.route != Route::SplitKeys && has_several_keys(spec))
        })?;
        Some(format!("these commands are in use, and fail if their keys are on several shards: {listed}"))
    }

    fn list(&self, is_listed: impl Fn(&str) -> bool) -> Option<String> {
        let listed = self.calls.iter().filter(|(name, _)| is_listed(name));
        let listed =
            listed.map(|(name, calls)| format!("{} ({calls} calls)", name.replace('|', " ").to_uppercase()));
        listed.reduce(|line, next| format!("{line}, {next}"))
    }
}

fn is_lacking(name: &str) -> bool {
    // Redis 6.2 counts the subcommands of a container together.
    let is_known = rows().any(|row| row.name.eq_ignore_ascii_case(name) && !row.is_internal());
    !is_known && !OPERATIONAL.contains(&name.split('|').next().unwrap_or_default())
}

/// Whether the source's own table has a command as a write; `None` if it does not tell.
fn has_write_flag(node: &mut SourceNode, name: &str) -> Result<Option<bool>> {
    let flags = |reply: &Value| {
        let (Value::Array(flags) | Value::Set(flags)) = reply.as_array()?.first()?.as_array()?.get(2)? else {
            return None;
        };
        Some(flags.iter().any(|flag| flag.as_str() == Some("write")))
    };
    Ok(node.try_call(&["COMMAND", "INFO", name])?.ok().as_ref().and_then(flags))
}

fn spec(name: &str) -> Option<&'static CommandSpec> {
    lookup(name.as_bytes()).map(|command| command.spec())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn commands_are_sorted_into_writes_lacking_ones_and_those_with_several_keys() {
        let mut counts = CommandCounts::default();
        let calls =
            "set 5,get 9,mset 1,rename 2,evalsha 3,CF.ADD 7,client 1,client|list 1,cluster|meet 1,vadd 0";
        for (name, calls) in calls.split(',').filter_map(|pair| pair.split_once(' ')) {
            counts.add(&format!("cmdstat_{name}:calls={calls},usec=1\r\n"));
        }
        assert_eq!(counts.writes(), Some(8));
        assert_eq!(counts.list(is_lacking).unwrap(), "CF.ADD (7 calls)");
        assert!(counts.crossing_shards().unwrap().ends_with(": EVALSHA (3 calls), RENAME (2 calls)"));
    }
}

//! Compares the commands that a source has executed with meridian's command table.

use std::collections::BTreeMap;

use meridian_command::{CommandSpec, Find, Group, Route, lookup, rows};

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
        let lines = info.lines().filter_map(|line| line.strip_prefix("cmdstat_")?.split_once(":calls="));
        for (name, fields) in lines {
            let calls = fields.split(',').next().and_then(|calls| calls.parse::<u64>().ok());
            if let Some(calls @ 1..) = calls {
                *self.calls.entry(name.to_ascii_lowercase()).or_default() += calls;
            }
        }
    }

    /// The calls that may have changed data, including those of scripts. `None` if the source does not count its commands.
    pub(super) fn writes(&self) -> Option<u64> {
        let is_write = |spec: &CommandSpec| spec.is_write() && spec.group != Group::Scripting;
        let writes = self.calls.iter().filter(|(name, _)| spec(name).is_some_and(is_write));
        (!self.calls.is_empty()).then(|| writes.map(|(_, calls)| calls).sum())
    }

    /// A warning about the commands that meridian lacks.
    pub(super) fn lacking(&self) -> Option<String> {
        if self.calls.is_empty() {
            return Some(
                "the source does not count its commands: check the application against the command reference"
                    .to_owned(),
            );
        }
        // Redis 6.2 counts the subcommands of a container together.
        let is_known =
            |name: &str| rows().any(|row| row.name.eq_ignore_ascii_case(name) && !row.is_internal());
        let is_operational = |name: &str| OPERATIONAL.contains(&name.split('|').next().unwrap_or_default());
        let listed = self.list(|name| !is_known(name) && !is_operational(name))?;
        Some(format!("meridian lacks commands that are in use: {listed}"))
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
        assert!(counts.lacking().unwrap().ends_with("in use: CF.ADD (7 calls)"));
        assert!(counts.crossing_shards().unwrap().ends_with(": EVALSHA (3 calls), RENAME (2 calls)"));
    }
}

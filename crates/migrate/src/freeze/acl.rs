//! Freezes a source by taking the writing commands from all its users. The way back writes as a user of its own.
//!
//! Users are not replicated, so replicas are frozen too: one may be promoted.

use std::collections::BTreeSet;

use meridian_client::ServerAddress;
use meridian_resp::Value;
use serde::{Deserialize, Serialize};

use super::{
    SERVERS_MAX,
    lineage::{Lineage, descends},
    rights::WriteCommands,
};
use crate::{
    error::{MigrateError, Result},
    source::{Source, SourceNode, master_in, replicas_in},
};

/// The user of the way back.
pub(crate) const RUNNER_USER: &str = "meridian-migrate";

/// The record's room for the users that are created after the cutover, in bytes of their names and rules.
const LATER_BYTES_MAX: usize = 8 << 10;

/// The permissions from before the cutover.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub(crate) struct AclFreeze {
    pub(super) nodes: Vec<NodeRules>,
    /// The rules that deny all writes: the category, and the commands of modules that are not in it.
    pub(super) writes: Vec<String>,
    /// The replicas that could not be frozen. A service may hide them, so they are not tried again.
    hidden: Vec<ServerAddress>,
    /// The users that were created after the cutover, each with the first rules under which it could write.
    #[serde(default)]
    later_users: AclUsers,
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub(super) struct NodeRules {
    pub(super) address: ServerAddress,
    pub(super) run_id: String,
    /// Whether it was a replica. A pause would stop it from passing its master's writes on.
    pub(super) is_replica: bool,
    /// Each user's name, and its rules for commands with its selectors.
    pub(super) users: AclUsers,
    /// An operator has given a user its writing commands back, so no restart brings the freeze back.
    #[serde(default)]
    pub(super) is_lifted: bool,
    /// The freeze is in its files, so only an operator can have removed it.
    #[serde(default)]
    pub(super) is_saved: bool,
    /// The process at its address cannot be shown to belong to the source, and is not changed.
    #[serde(default)]
    pub(super) is_foreign: bool,
    #[serde(default)]
    pub(super) lineage: Lineage,
}

impl AclFreeze {
    /// Reads the users of all servers, and warns of those that cannot be frozen. Returns the refusal if the source does not let its users be changed.
    pub(crate) fn plan(
        source: &Source,
        master: &mut SourceNode,
        warn: &mut dyn FnMut(String),
    ) -> Result<std::result::Result<AclFreeze, String>> {
        // The rule is invalid, so the command changes nothing even if it is allowed.
        let refusal = master.try_call(&["ACL", "SETUSER", RUNNER_USER, "+@probe"])?.err().unwrap_or_default();
        if !refusal.contains("modifier") {
            return Ok(Err(refusal));
        }
        if acl_users(master)?.is_ok() && has_runner(master)? {
            return Err(MigrateError::invalid(format!(
                "another migration has fenced the source: roll that back first, or delete the user {RUNNER_USER} if none is left"
            )));
        }
        let (addresses, failed) = if source.is_cluster {
            cluster_nodes(&master.text(&["CLUSTER", "NODES"])?, &master.address)
        } else {
            (vec![master.address.clone()], Vec::new())
        };
        for address in failed {
            warn(format!("{address} has failed: `meridian migrate start` fences it when it returns"));
        }
        let mut nodes = Vec::new();
        for address in addresses {
            match NodeRules::read(source, &mut source.node(&address)?)? {
                Ok(rules) => nodes.push(rules),
                Err(refusal) => return Ok(Err(refusal)),
            }
        }
        let writes = match WriteCommands::read(master)? {
            Ok(commands) => commands.denying_rules(),
            Err(refusal) => return Ok(Err(refusal)),
        };
        let mut freeze = AclFreeze { nodes, writes, hidden: Vec::new(), later_users: Vec::new() };
        freeze.add_servers(source, master, warn)?;
        Ok(Ok(freeze))
    }

    /// Adds the servers that have joined or returned since the cutover, unless their master is unrelated to the source.
    /// They have no id of a process, and so are frozen. Returns the current masters.
    pub(super) fn extend(
        &mut self,
        source: &Source,
        warn: &mut dyn FnMut(String),
    ) -> Result<BTreeSet<ServerAddress>> {
        let count = self.nodes.len();
        let client = source.at_master(self.nodes.iter().map(|node| node.address.clone()))?.client()?;
        let added = self.add_related(source, &mut source.node(&client.entry)?, warn);
        self.nodes[count..].iter_mut().for_each(|node| node.run_id.clear());
        added.map(|()| client.masters())
    }

    fn add_related(
        &mut self,
        source: &Source,
        master: &mut SourceNode,
        warn: &mut dyn FnMut(String),
    ) -> Result<()> {
        if !self.has_process(&master.run_id()?) {
            if !self.is_ancestor_of(source, master)? {
                return Ok(());
            }
            if !self.nodes.iter().any(|node| node.address == master.address) {
                self.add_server(source, &master.address)?;
            }
        }
        self.add_servers(source, master, warn)
    }

    fn has_process(&self, run_id: &str) -> bool {
        self.nodes.iter().any(|node| node.run_id == run_id)
    }

    pub(super) fn is_ancestor_of(&self, source: &Source, node: &mut SourceNode) -> Result<bool> {
        descends(source, node, self.nodes.iter().map(|node| &node.lineage))
    }

    /// Whether an address leads to one of the servers.
    pub(super) fn covers(&self, source: &Source, address: &ServerAddress) -> Result<bool> {
        match self.nodes.iter().find(|node| node.address == *address) {
            Some(node) => Ok(!node.is_foreign),
            None => Ok(self.has_process(&source.node(address)?.run_id()?)),
        }
    }

    /// Keeps the rules of a user that can write, if it is new at the server `index`. An operator will take them away.
    pub(super) fn remember(&mut self, index: usize, name: &str, rules: &[String]) {
        if self.nodes[index].has_user(name) || self.later_users.iter().any(|(known, _)| known == name) {
            return;
        }
        self.later_users
            .push((name.to_owned(), rules.iter().filter(|rule| is_for_commands(rule)).cloned().collect()));
        let words = self.later_users.iter().flat_map(|(name, rules)| std::iter::once(name).chain(rules));
        if words.map(String::len).sum::<usize>() > LATER_BYTES_MAX {
            // A rollback still names the user.
            self.later_users.pop();
        }
    }

    /// Restores the commands of the users that the server `index` still has. Passwords and key patterns stay as they are
    /// now. Returns the names of the users that were created after the cutover.
    pub(super) fn lift(&self, index: usize, node: &mut SourceNode) -> Result<Vec<String>> {
        let own = &self.nodes[index];
        let existing = node.call(&["ACL", "USERS"])?;
        let later = self.later_users.iter().filter(|(name, _)| !own.has_user(name));
        for (name, rules) in own.users.iter().chain(later).filter(|(name, _)| has_user(&existing, name)) {
            set_user(node, name, &restoring(rules))?;
        }
        let names = existing.as_array().unwrap_or_default().iter().filter_map(Value::as_str);
        Ok(names.filter(|name| !own.has_user(name)).map(str::to_owned).collect())
    }

    /// Adds the other nodes of a cluster, or else the replicas of `master` and theirs.
    fn add_servers(
        &mut self,
        source: &Source,
        master: &mut SourceNode,
        warn: &mut dyn FnMut(String),
    ) -> Result<()> {
        let mut found = if source.is_cluster {
            cluster_nodes(&master.text(&["CLUSTER", "NODES"])?, &master.address).0
        } else {
            replicas_in(&master.info("replication")?)
        };
        while let Some(address) = found.pop() {
            if self.hidden.contains(&address) || self.nodes.iter().any(|node| node.address == address) {
                continue;
            }
            if !source.is_cluster && self.nodes.len() + self.hidden.len() >= SERVERS_MAX {
                return Err(MigrateError::server(
                    &master.address,
                    format!("it has over {SERVERS_MAX} replicas"),
                ));
            }
            match self.add_server(source, &address) {
                Ok(_) if source.is_cluster => {}
                Ok(replicas) => found.extend(replicas),
                Err(error) if source.is_cluster => return Err(error),
                Err(error) => {
                    warn(format!("a replica cannot be fenced, and takes writes if it is promoted: {error}"));
                    self.hidden.push(address);
                }
            }
        }
        Ok(())
    }

    /// Adds a server unless it is known by another address. Returns its replicas.
    fn add_server(&mut self, source: &Source, address: &ServerAddress) -> Result<Vec<ServerAddress>> {
        let mut node = source.node(address)?;
        let mut rules =
            NodeRules::read(source, &mut node)?.map_err(|refusal| MigrateError::server(address, refusal))?;
        if self.has_process(&rules.run_id) {
            return Ok(Vec::new());
        }
        // Its users are a copy of frozen ones.
        if has_runner(&mut node)? {
            rules.users.clone_from(&self.nodes[0].users);
        }
        let replicas = replicas_in(&node.info("replication")?);
        self.nodes.push(rules);
        Ok(replicas)
    }

    /// Tells an operator how to lift the freeze without a rollback. Only the migration's record has the earlier rules.
    pub(crate) fn instructions(&self) -> String {
        let users = self.nodes.iter().take(1).flat_map(|node| &node.users);
        let commands =
            users.map(|(name, rules)| format!("ACL SETUSER {name} {}", restoring(rules).join(" ")));
        format!(
            "to let the source take writes without a rollback, send each of its servers: {}",
            commands.collect::<Vec<_>>().join("; ")
        )
    }
}

impl NodeRules {
    /// Reads a server's users, or its refusal to list them.
    fn read(source: &Source, node: &mut SourceNode) -> Result<std::result::Result<NodeRules, String>> {
        let is_replica = master_in(&node.info("replication")?).is_some();
        let run_id = node.run_id()?;
        let mut lineage = Lineage::default();
        lineage.learn(source, node)?;
        Ok(acl_users(node)?.map(|mut users| {
            for (_, rules) in users.iter_mut() {
                rules.retain(|rule| is_for_commands(rule));
            }
            NodeRules {
                address: node.address.clone(),
                run_id,
                is_replica,
                users,
                is_lifted: false,
                is_saved: false,
                is_foreign: false,
                lineage,
            }
        }))
    }

    pub(super) fn impose(&self, node: &mut SourceNode, writes: &[String]) -> Result<()> {
        for (name, rules) in &self.users {
            set_user(node, name, &without_writes(rules, writes))?;
        }
        // A client that was blocked before would be served by the way back's writes, without another check.
        let blocked = node.blocked_writers()?;
        let blocked =
            blocked.map_err(|refusal| MigrateError::server(&node.address, format!("CLIENT: {refusal}")))?;
        blocked.iter().try_for_each(|id| node.call(&["CLIENT", "KILL", "ID", id]).map(drop))
    }

    pub(super) fn has_user(&self, name: &str) -> bool {
        self.users.iter().any(|(known, _)| known == name)
    }

    /// Fails if the server has a user that the freeze does not cover.
    pub(super) fn check_users(&self, node: &mut SourceNode) -> Result<()> {
        let names = node.call(&["ACL", "USERS"])?;
        let mut names = names.as_array().unwrap_or_default().iter().filter_map(Value::as_str);
        match names.find(|name| *name != RUNNER_USER && !self.has_user(name)) {
            Some(name) => Err(MigrateError::failed(format!(
                "the user {name} was created at {} meanwhile",
                node.address
            ))),
            None => Ok(()),
        }
    }
}

/// Whether a rule allows or denies commands, or is a selector.
fn is_for_commands(rule: &str) -> bool {
    rule.starts_with(['+', '-', '('])
}

/// The rules that replace a user's commands and selectors by `rules`.
fn restoring(rules: &[String]) -> Vec<String> {
    let selectors = rules.iter().any(|rule| rule.starts_with('(')).then_some("clearselectors");
    std::iter::once("-@all").chain(selectors).map(str::to_owned).chain(rules.iter().cloned()).collect()
}

fn set_user(node: &mut SourceNode, name: &str, rules: &[String]) -> Result<()> {
    let words: Vec<&str> =
        ["ACL", "SETUSER", name].into_iter().chain(rules.iter().map(String::as_str)).collect();
    node.call(&words).map(drop)
}

/// The rules that take `writes` from a user and from each of its selectors.
fn without_writes(rules: &[String], writes: &[String]) -> Vec<String> {
    let selectors =
        rules.iter().filter_map(|rule| if rule.starts_with('(') { rule.strip_suffix(')') } else { None });
    let selectors: Vec<String> = selectors.map(|open| format!("{open} {})", writes.join(" "))).collect();
    let cleared = (!selectors.is_empty()).then(|| "clearselectors".to_owned());
    writes.iter().cloned().chain(cleared).chain(selectors).collect()
}

pub(super) fn add_runner(node: &mut SourceNode, password: &str) -> Result<()> {
    // The administrative commands stay denied, except the one that lists a cluster's nodes in old versions.
    let rules = ["on", "resetpass", &format!(">{password}"), "allkeys", "+@all", "-@admin", "+cluster"];
    set_user(node, RUNNER_USER, &rules.map(str::to_owned))
}

pub(super) fn has_runner(node: &mut SourceNode) -> Result<bool> {
    Ok(has_user(&node.call(&["ACL", "USERS"])?, RUNNER_USER))
}

fn has_user(names: &Value, name: &str) -> bool {
    names.as_array().unwrap_or_default().iter().any(|one| one.as_str() == Some(name))
}

/// Users, each as its name and its rules. A selector is one rule.
pub(crate) type AclUsers = Vec<(String, Vec<String>)>;

/// The users of a server except the runner's, or its refusal to list them.
pub(crate) fn acl_users(node: &mut SourceNode) -> Result<std::result::Result<AclUsers, String>> {
    let lines = match node.try_call(&["ACL", "LIST"])? {
        Ok(lines) => lines,
        Err(refusal) => return Ok(Err(refusal)),
    };
    let users = lines.as_array().unwrap_or_default().iter().map(|line| line.as_str().and_then(parse_user));
    let mut users: AclUsers = users.collect::<Option<_>>().ok_or_else(|| {
        MigrateError::failed(format!("{}: a line of ACL LIST is not understood", node.address))
    })?;
    users.retain(|(name, _)| name != RUNNER_USER);
    Ok(Ok(users))
}

fn parse_user(line: &str) -> Option<(String, Vec<String>)> {
    let mut words = line.strip_prefix("user ")?.split(' ').filter(|word| !word.is_empty());
    let name = words.next()?.to_owned();
    let mut rules = Vec::<String>::new();
    for word in words {
        match rules.last_mut().filter(|last| last.starts_with('(') && !last.ends_with(')')) {
            Some(selector) => *selector = format!("{selector} {word}"),
            None => rules.push(word.to_owned()),
        }
    }
    Some((name, rules))
}

/// The addresses in the text of CLUSTER NODES: those of the working nodes, and of the nodes that are known to have failed.
fn cluster_nodes(text: &str, asked: &ServerAddress) -> (Vec<ServerAddress>, Vec<ServerAddress>) {
    let nodes = text.lines().filter_map(|line| {
        let [_, address, flags] = *line.split(' ').collect::<Vec<_>>().first_chunk()?;
        let has = |flag| flags.split(',').any(|one| one == flag);
        let (host, port) = address.split(['@', ',']).next()?.rsplit_once(':')?;
        let host = if host.is_empty() { &asked.host } else { host }.to_owned();
        let is_member = !has("noaddr") && !has("handshake");
        is_member.then_some((ServerAddress { host, port: port.parse().ok()? }, has("fail")))
    });
    let mut working = Vec::new();
    let mut failed = Vec::new();
    nodes.for_each(|(address, has_failed)| if has_failed { &mut failed } else { &mut working }.push(address));
    (working, failed)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn writes_are_taken_from_a_user_and_from_its_selectors() {
        let (name, rules) =
            parse_user("user app on #ab ~a(* -@all +get (~b* resetchannels -@all +set)").unwrap();
        assert_eq!((&name[..], rules.len()), ("app", 6));
        assert_eq!(
            without_writes(&rules, &["-@write".to_owned(), "-json.set".to_owned()]),
            ["-@write", "-json.set", "clearselectors", "(~b* resetchannels -@all +set -@write -json.set)"]
        );
    }

    #[test]
    fn replicas_are_frozen_and_failed_nodes_are_not() {
        let text = "a :7000@17000 myself,master - 0 0 1 connected 0-9\n\
                    b ::1:7001@17001,name slave a 0 0 1 connected\n\
                    c 10.0.0.3:7002@17002 slave,fail a 0 0 1 disconnected\n";
        let (nodes, failed) = cluster_nodes(text, &ServerAddress { host: "asked".to_owned(), port: 1 });
        assert_eq!(nodes.iter().map(ToString::to_string).collect::<Vec<_>>(), ["asked:7000", "[::1]:7001"]);
        assert_eq!(failed, [ServerAddress { host: "10.0.0.3".to_owned(), port: 7002 }]);
    }
}

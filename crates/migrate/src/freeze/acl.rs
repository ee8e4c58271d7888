//! Freezes a source by taking the writing commands from all its users. The way back writes as a user of its own.
//!
//! Users are not replicated, so replicas are frozen too: one may be promoted.

use meridian_client::ServerAddress;
use meridian_resp::Value;
use serde::{Deserialize, Serialize};

use super::{SERVERS_MAX, rights::WriteCommands};
use crate::{
    error::{MigrateError, Result},
    source::{Source, SourceNode, master_in, replicas_in},
};

/// The user of the way back.
pub(crate) const RUNNER_USER: &str = "meridian-migrate";

/// The permissions from before the cutover.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub(crate) struct AclFreeze {
    pub(super) nodes: Vec<NodeRules>,
    /// The rules that deny all writes: the category, and the commands of modules that are not in it.
    pub(super) writes: Vec<String>,
    /// The replicas that could not be frozen. A service may hide them, so they are not tried again.
    hidden: Vec<ServerAddress>,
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
        let (addresses, failed) = match source.is_cluster {
            true => cluster_nodes(&master.text(&["CLUSTER", "NODES"])?, &master.address),
            false => (vec![master.address.clone()], Vec::new()),
        };
        for address in failed {
            warn(format!("{address} has failed: `meridian migrate start` fences it when it returns"));
        }
        let mut nodes = Vec::new();
        for address in addresses {
            match NodeRules::read(&mut source.node(&address)?)? {
                Ok(rules) => nodes.push(rules),
                Err(refusal) => return Ok(Err(refusal)),
            }
        }
        let writes = match WriteCommands::read(master)? {
            Ok(commands) => commands.denying_rules(),
            Err(refusal) => return Ok(Err(refusal)),
        };
        let mut freeze = AclFreeze { nodes, writes, hidden: Vec::new() };
        freeze.add_servers(source, master, warn)?;
        Ok(Ok(freeze))
    }

    /// Adds the servers that have joined or returned since the cutover. They count as restarted, and so are frozen.
    pub(crate) fn extend(&mut self, source: &Source, warn: &mut dyn FnMut(String)) -> Result<()> {
        let count = self.nodes.len();
        let entry = source.at_master(self.nodes.iter().map(|node| node.address.clone()))?.client()?.entry;
        let added = self.add_servers(source, &mut source.node(&entry)?, warn);
        self.nodes[count..].iter_mut().for_each(|node| node.run_id.clear());
        added
    }

    /// Adds the other nodes of a cluster, or else the replicas of `master` and theirs.
    fn add_servers(
        &mut self,
        source: &Source,
        master: &mut SourceNode,
        warn: &mut dyn FnMut(String),
    ) -> Result<()> {
        let mut found = match source.is_cluster {
            true => cluster_nodes(&master.text(&["CLUSTER", "NODES"])?, &master.address).0,
            false => replicas_in(&master.info("replication")?),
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
                Ok(replicas) => found.extend(replicas.into_iter().filter(|_| !source.is_cluster)),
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
            NodeRules::read(&mut node)?.map_err(|refusal| MigrateError::server(address, refusal))?;
        if self.nodes.iter().any(|known| known.run_id == rules.run_id) {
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
    fn read(node: &mut SourceNode) -> Result<std::result::Result<NodeRules, String>> {
        let is_replica = master_in(&node.info("replication")?).is_some();
        let run_id = node.run_id()?;
        Ok(acl_users(node)?.map(|mut users| {
            users.iter_mut().for_each(|(_, rules)| rules.retain(|rule| rule.starts_with(['+', '-', '('])));
            NodeRules { address: node.address.clone(), run_id, is_replica, users, is_lifted: false }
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

    /// Restores the commands of the users that still exist. Passwords and key patterns stay as they are now.
    pub(super) fn lift(&self, node: &mut SourceNode) -> Result<()> {
        let existing = node.call(&["ACL", "USERS"])?;
        for (name, rules) in self.users.iter().filter(|(name, _)| has_user(&existing, name)) {
            set_user(node, name, &restoring(rules))?;
        }
        Ok(())
    }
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
    let selectors = rules.iter().filter_map(|rule| rule.strip_suffix(')').filter(|_| rule.starts_with('(')));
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

//! Checks after a cutover that the source still takes no writes, by the state of its servers.
//!
//! A freeze is imposed again only if it was never saved, and a restart of the source has removed it. Any other change may be an
//! operator's emergency exit, so it is reported and never undone. So is a server that cannot be shown to belong to the source,
//! and a check that a server refuses.

use std::{collections::BTreeSet, io};

use meridian_client::{ServerAddress, info_field};

use super::{
    AclFreeze, CutoverPlan, RUNNER_USER, ReplicaFreeze, SourceFreeze,
    acl::{add_runner, has_runner},
    acl_users,
    lineage::{descends, is_empty},
    prepare,
    rights::WriteCommands,
    skipped_commands,
};
use crate::{
    error::{MigrateError, Result},
    folder::FolderState,
    source::{Source, SourceNode, master_in},
};

const UNKNOWN_PROCESS: &str =
    "a process that cannot be shown to be the source has started here, and is not fenced";

/// The effect of a breach on the way back.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum BreachKind {
    /// The source is no longer the runner's replica, or its master is an unknown server.
    Detached,
    /// Clients can write where the way back does, or that is unknown, so it could overwrite their writes.
    Writable,
    /// It has none.
    Other,
}

/// A way in which the source can take writes, or has left the database's state.
#[derive(Debug)]
pub(crate) struct Breach {
    pub(crate) kind: BreachKind,
    address: ServerAddress,
    /// Viewers can read it, so it names no key.
    text: String,
}

impl Breach {
    /// The error is transient, so the runner reports it and goes on.
    pub(crate) fn error(&self) -> MigrateError {
        MigrateError::server(&self.address, &self.text)
    }
}

/// The knowledge that lasts from one check to the next.
#[derive(Debug, Default)]
pub(crate) struct FreezeWatch {
    commands: Option<WriteCommands>,
    /// The source does not count its blocked clients, of which the cutover has warned.
    hides_clients: bool,
}

/// One check of all servers.
struct Check<'c> {
    source: &'c Source,
    state: &'c FolderState,
    note: &'c mut dyn FnMut(String),
    breaches: Vec<Breach>,
}

impl FreezeWatch {
    /// Returns the breaches, the gravest first. `plan` learns of new processes and servers, also if this fails. If it
    /// `adopts`, a master at the address of a frozen server counts as the source. `spool_id` is that of the way back.
    pub(crate) fn check(
        &mut self,
        plan: &mut CutoverPlan,
        source: &Source,
        state: &FolderState,
        spool_id: Option<&str>,
        adopts: bool,
        note: &mut dyn FnMut(String),
    ) -> Result<Vec<Breach>> {
        let mut check = Check { source, state, note, breaches: Vec::new() };
        if let (SourceFreeze::Operator, Some(spool_id)) = (&plan.freeze, spool_id)
            && let Some(master) = plan.unfenced.check(source, spool_id, adopts)?
        {
            check.add(
                BreachKind::Detached,
                &master,
                "this master cannot be shown to be the source, so the way back waits",
            );
        }
        match &mut plan.freeze {
            SourceFreeze::Replica(freeze) => check.replica(freeze)?,
            SourceFreeze::Acl(freeze) => check.acl(freeze, &mut self.commands, adopts)?,
            SourceFreeze::Operator if self.hides_clients => {}
            SourceFreeze::Operator => {
                for server in source.only_master()?.servers()? {
                    self.hides_clients |= !check.blocked_clients(&mut source.node(&server.address)?)?;
                }
            }
        }
        check.breaches.sort_by_key(|breach| breach.kind);
        Ok(check.breaches)
    }
}

impl Check<'_> {
    fn add(&mut self, kind: BreachKind, address: &ServerAddress, text: impl Into<String>) {
        self.breaches.push(Breach { kind, address: address.clone(), text: text.into() });
    }

    fn note_restart(&mut self, node: &SourceNode) {
        (self.note)(format!(
            "{} has started without a fence, and may have taken writes until now",
            node.address
        ));
    }

    fn sentinels(&mut self, node: &mut SourceNode) -> Result<()> {
        if let Some(risk) = node.sentinel_risk()? {
            self.add(BreachKind::Other, &node.address, risk.to_string());
        }
        Ok(())
    }

    /// Returns whether the server counts its blocked clients.
    fn blocked_clients(&mut self, node: &mut SourceNode) -> Result<bool> {
        let count = node.count_blocked_writers()?;
        if let Some(count @ 1..) = count {
            let text = format!(
                "{count} clients wait in commands like BLPOP, and would take the elements that the way back adds: stop them"
            );
            self.add(BreachKind::Writable, &node.address, text);
        }
        Ok(count.is_some())
    }

    fn replica(&mut self, freeze: &mut ReplicaFreeze) -> Result<()> {
        let node = &mut freeze.connect(self.source)?;
        let run_id = node.run_id()?;
        let has_restarted = run_id != freeze.run_id;
        let info = node.info("replication")?;
        match master_in(&info) {
            None if has_restarted && !freeze.is_lifted && !freeze.is_saved && !has_got_replicaof(node)? => {
                if !descends(self.source, node, [&freeze.lineage])? && !is_empty(node)? {
                    self.add(BreachKind::Detached, &node.address, UNKNOWN_PROCESS);
                    return Ok(());
                }
                prepare(&SourceFreeze::Replica(freeze.clone()), node, self.state)?;
                freeze.impose(node)?;
                self.note_restart(node);
            }
            Some(master) if freeze.is_runner(&master) => {
                freeze.is_lifted = false;
                if info_field(&info, "master_link_status") == Some("up") {
                    freeze.lineage.add(info_field(&info, "master_replid"));
                }
                if info_field(&info, "slave_read_only") != Some("1") {
                    self.add(
                        BreachKind::Writable,
                        &node.address,
                        "it takes writes as a replica: set replica-read-only to yes",
                    );
                }
            }
            master => {
                freeze.is_lifted = true;
                let role = master.map_or("a master".to_owned(), |master| format!("a replica of {master}"));
                self.add(
                    BreachKind::Detached,
                    &node.address,
                    format!("its fence was lifted: it is {role}, so both sides take writes"),
                );
            }
        }
        if has_restarted {
            freeze.run_id = run_id;
            freeze.skipped = 0;
        }
        if node.address != freeze.server {
            freeze.own = Some(node.address.clone());
        }
        if skipped_commands(node)? > freeze.skipped {
            let text =
                "it has rejected writes of the way back: `meridian migrate start --resync` replaces its data";
            self.add(BreachKind::Other, &node.address, text);
        }
        self.sentinels(node)?;
        freeze.add_replicas(self.source, &info, self.note);
        let watched = freeze.replicas.iter().filter(|(_, run_id)| !run_id.is_empty());
        watched
            .filter_map(|(address, _)| ServerAddress::parse(address, 0))
            .for_each(|address| self.former_replica(&address));
        Ok(())
    }

    fn former_replica(&mut self, address: &ServerAddress) {
        let info = match self.source.try_node(address) {
            Ok(mut node) => node.try_call(&["INFO", "replication"]).ok(),
            Err(error) if error.kind() == io::ErrorKind::PermissionDenied => Some(Err(error.to_string())),
            Err(_) => None,
        };
        let text = match info {
            Some(Ok(info)) if info.as_str().and_then(master_in).is_none() => {
                "this replica of the source was promoted, so both sides take writes".to_owned()
            }
            Some(Err(refusal)) => format!("this replica of the source does not show its role: {refusal}"),
            // A server that is down takes no writes.
            _ => return,
        };
        self.add(BreachKind::Other, address, text);
    }

    fn acl(
        &mut self,
        freeze: &mut AclFreeze,
        commands: &mut Option<WriteCommands>,
        adopts: bool,
    ) -> Result<()> {
        let extended = freeze.extend(self.source, self.note);
        for (index, node) in &mut SourceFreeze::Acl(freeze.clone()).connect_available(self.source)?.nodes {
            let is_adopted = adopts && extended.as_ref().is_ok_and(|masters| masters.contains(&node.address));
            let is_foreign = !is_adopted && !self.is_own(freeze, *index, node)?;
            freeze.nodes[*index].is_foreign = is_foreign;
            if is_foreign {
                self.add(BreachKind::Other, &node.address, UNKNOWN_PROCESS);
                continue;
            }
            freeze.nodes[*index].lineage.learn(self.source, node)?;
            let table = match commands.take() {
                Some(table) => Ok(table),
                None => WriteCommands::read(node)?,
            };
            let users = acl_users(node)?;
            let (table, users) = match table.and_then(|table| Ok((&*commands.insert(table), users?))) {
                Ok(read) => read,
                Err(refusal) => {
                    self.add(
                        BreachKind::Writable,
                        &node.address,
                        format!("it does not show whether its users can write: {refusal}"),
                    );
                    continue;
                }
            };
            let mut writers = Vec::new();
            for (name, rules) in &users {
                if let Some(command) = table.first_allowed(rules) {
                    freeze.remember(*index, name, rules);
                    writers.push((&name[..], command));
                }
            }
            self.users(freeze, *index, node, &writers)?;
            self.blocked_clients(node)?;
            if !self.source.is_cluster {
                self.sentinels(node)?;
            }
        }
        match extended {
            Ok(masters) => self.masters(freeze, &masters)?,
            Err(error) => {
                let text = format!("its servers cannot all be checked: {error}");
                self.add(BreachKind::Writable, &freeze.nodes[0].address, text);
            }
        }
        Ok(())
    }

    /// Whether the process at the address of the server `index` belongs to the source.
    fn is_own(&self, freeze: &AclFreeze, index: usize, node: &mut SourceNode) -> Result<bool> {
        let known = &freeze.nodes[index].run_id;
        Ok(known.is_empty()
            || *known == node.run_id()?
            || has_runner(node)?
            || freeze.is_ancestor_of(self.source, node)?
            || is_empty(node)?)
    }

    fn masters(&mut self, freeze: &AclFreeze, masters: &BTreeSet<ServerAddress>) -> Result<()> {
        for master in masters {
            if !freeze.covers(self.source, master)? {
                let text = "the source has this master now, which cannot be shown to descend from it and is not fenced, so both sides may take writes";
                self.add(BreachKind::Detached, master, text);
            }
        }
        Ok(())
    }

    /// `writers` are the server's users that can write, each with such a command.
    fn users(
        &mut self,
        freeze: &mut AclFreeze,
        index: usize,
        node: &mut SourceNode,
        writers: &[(&str, &str)],
    ) -> Result<()> {
        let is_lifted = freeze.nodes.iter().any(|rules| rules.is_lifted);
        let rules = &mut freeze.nodes[index];
        let run_id = node.run_id()?;
        let has_runner = has_runner(node)?;
        if run_id != rules.run_id && !has_runner && !is_lifted && !rules.is_saved {
            // The runner's user comes last, because it shows that the rest is done.
            rules.impose(node, &freeze.writes)?;
            add_runner(node, &self.state.password)?;
            self.note_restart(node);
        } else {
            rules.is_lifted = writers.iter().any(|(name, _)| rules.has_user(name));
            if let Some((name, command)) = writers.first() {
                let text = format!(
                    "its user {name} may run {command}, so both sides take writes, and the way back waits: ACL SETUSER {name} -@write restores the fence"
                );
                self.add(BreachKind::Writable, &node.address, text);
            } else if !has_runner {
                let text = format!(
                    "the user {RUNNER_USER} was deleted: `meridian migrate start --resync` creates it again"
                );
                self.add(BreachKind::Other, &node.address, text);
            }
        }
        rules.run_id = run_id;
        Ok(())
    }
}

/// Whether the server's process has executed a command that changes its role.
fn has_got_replicaof(node: &mut SourceNode) -> Result<bool> {
    let info = node.info("commandstats")?;
    Ok(["cmdstat_replicaof", "cmdstat_slaveof"].iter().filter_map(|name| info_field(&info, name)).any(
        |fields| {
            let count = |name| {
                fields.split(',').find_map(|field: &str| field.strip_prefix(name)?.parse::<u64>().ok())
            };
            count("calls=") > count("failed_calls=").or(Some(0))
        },
    ))
}

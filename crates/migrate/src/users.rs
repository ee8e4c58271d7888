//! Brings the ACL users of the source along. Their passwords go on working, because both sides store the same hashes.

use std::collections::BTreeMap;

use meridian_command::acl::User;
use meridian_topology::{ClusterMap, DEFAULT_USER, DatabaseChange, DatabaseId, Token, UserChange};

use crate::{
    MigrateEvent, MigrateReporter, TargetCluster,
    error::{MigrateError, Result},
    freeze::acl_users,
    source::Source,
};

/// A rule of Valkey that allows all numbered databases, as meridian always does.
const ALL_DATABASES: &str = "alldbs";

/// The users of the source other than `default`, by whether a database can get them.
#[derive(Debug, Default)]
pub(crate) struct SourceUsers {
    /// Users to create, with their rules.
    pub(crate) new: BTreeMap<String, Vec<Vec<u8>>>,
    /// Users that the database has. They are never changed.
    pub(crate) existing: Vec<String>,
    /// Users that cannot be created, each with the reason.
    pub(crate) refused: Vec<String>,
}

impl SourceUsers {
    /// Reads the users of the source's first server, or returns its refusal.
    pub(crate) fn read(
        source: &Source,
        map: &ClusterMap,
        database: DatabaseId,
    ) -> Result<std::result::Result<SourceUsers, String>> {
        let listed = acl_users(&mut source.master_of(&source.servers()?[0].address)?)?;
        Ok(listed.map(|listed| {
            let mut users = SourceUsers::default();
            for (name, rules) in listed.into_iter().filter(|(name, _)| name.as_bytes() != DEFAULT_USER) {
                let rules = rules.iter().filter(|rule| *rule != ALL_DATABASES).map(String::as_bytes);
                match (map.database_of_user(name.as_bytes()), User::of_rules(rules)) {
                    (Some(owner), _) if owner == database => users.existing.push(name),
                    (Some(_), _) => {
                        users.refused.push(format!("{name} (another database has a user of that name)"))
                    }
                    (None, Err(error)) => users.refused.push(format!("{name} ({})", error.text())),
                    (None, Ok(user)) => drop(users.new.insert(name, user.rules())),
                }
            }
            users
        }))
    }
}

/// Creates the source's users that the database lacks: all of them, or none.
pub(crate) fn bring(
    cluster: &TargetCluster,
    database: DatabaseId,
    source: &Source,
    reporter: &MigrateReporter,
) -> Result<()> {
    let users = SourceUsers::read(source, &cluster.router.map(), database)?;
    let users = users.map_err(|refusal| {
        MigrateError::failed(format!("--users: the source refuses ACL LIST: {refusal}"))
    })?;
    if !users.refused.is_empty() {
        return Err(MigrateError::failed(format!(
            "--users: these users cannot be created: {}",
            users.refused.join(", ")
        )));
    }
    if users.new.is_empty() {
        return Ok(());
    }
    let names = users.new.keys().cloned().collect::<Vec<_>>().join(", ");
    let changes = users.new.into_iter().map(|(name, rules)| UserChange {
        name: name.into_bytes(),
        revision: 0,
        rules: Some(rules),
        token: Token::default(),
    });
    let change = DatabaseChange::Users { database, changes: changes.collect() };
    cluster.runtime.block_on(Box::pin(cluster.admin.change_database(change)))?;
    reporter(MigrateEvent::Note(format!("users created: {names}")));
    Ok(())
}

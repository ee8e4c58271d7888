//! What administrators ask of databases, and what they are told.

use std::collections::BTreeMap;

use crate::{
    AdministratorChange, AllowList, Database, DatabaseId, Format, Limits, Placement, ReadLevel, UserChange,
};

/// A change that the meta group makes, or refuses as a whole.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum DatabaseChange {
    /// Makes a database with its first users.
    Create {
        /// Its name.
        name: String,
        /// What its users may use up.
        limits: Limits,
        /// Their revisions do not matter: they are new.
        users: Vec<UserChange>,
        /// Where it lives.
        placement: Placement,
        /// How many shards it gets for itself; 0: it shares one.
        spread: u32,
        /// How its users read unless they say so themselves.
        reads: ReadLevel,
    },
    /// Changes the parts that are named, unless the database has another revision by then.
    Alter {
        /// The name of the database.
        name: String,
        /// Its number and [revision](Database::revision), as they were read.
        seen: (DatabaseId, u64),
        /// All of its limits.
        limits: Option<Limits>,
        /// How its users read.
        reads: Option<ReadLevel>,
        /// Its placement and spread.
        placement: Option<(Placement, u32)>,
    },
    /// Gives the slots that a database has on abandoned shards to empty ones.
    AcceptLoss {
        /// The name of the database.
        name: String,
    },
    /// Has a database live elsewhere.
    SetPlacement {
        /// The name of the database.
        name: String,
        /// All of it.
        placement: Placement,
        /// As for a new one.
        spread: u32,
    },
    /// Puts these limits in place of those that it has.
    SetLimits {
        /// The name of the database.
        name: String,
        /// All of them.
        limits: Limits,
    },
    /// Says how its users read unless they say so themselves.
    SetReads {
        /// The name of the database.
        name: String,
        /// The level.
        reads: ReadLevel,
    },
    /// Takes the database from its users for ever.
    Drop {
        /// Its name.
        name: String,
    },
    /// Makes, changes and removes users.
    Users {
        /// Whose users they are.
        database: DatabaseId,
        /// All of them are made, or none.
        changes: Vec<UserChange>,
    },
    /// Changes who may administer all databases.
    Administrators(AdministratorChange),
}

impl DatabaseChange {
    /// How often a change is made anew after a conflict. In each round one of the concurrent changes succeeds.
    pub const ATTEMPTS: usize = 32;

    /// Whether a node of a format before [`Format::ACCESS`](crate::Format::ACCESS) would drop a restriction or a label in it.
    pub fn needs_access_format(&self) -> bool {
        let is_new = |user: &UserChange| !user.token.label.is_empty() || user.token.expires_ms.is_some();
        match self {
            DatabaseChange::Create { limits, users, .. } => {
                limits.allowed != AllowList::default() || users.iter().any(is_new)
            }
            DatabaseChange::SetLimits { limits, .. } | DatabaseChange::Alter { limits: Some(limits), .. } => {
                limits.allowed != AllowList::default()
            }
            DatabaseChange::Users { changes, .. } => changes.iter().any(is_new),
            DatabaseChange::Administrators(_) => true,
            DatabaseChange::SetPlacement { .. }
            | DatabaseChange::SetReads { .. }
            | DatabaseChange::Alter { .. }
            | DatabaseChange::AcceptLoss { .. }
            | DatabaseChange::Drop { .. } => false,
        }
    }

    /// The change as commands that a cluster of this format knows. Before format 5 there may be several, the one first that is
    /// most often refused.
    pub fn for_format(self, format: Format) -> Vec<DatabaseChange> {
        if format >= Format::CONVERGENCE {
            return vec![self];
        }
        let set_reads = |name: &str, reads| DatabaseChange::SetReads { name: name.to_owned(), reads };
        match self {
            DatabaseChange::Create { ref name, reads, .. } if reads != ReadLevel::default() => {
                let then = set_reads(name, reads);
                vec![self, then]
            }
            DatabaseChange::Alter { name, limits, reads, placement, .. } => {
                let placement = placement.map(|(placement, spread)| DatabaseChange::SetPlacement {
                    name: name.clone(),
                    placement,
                    spread,
                });
                let limits = limits.map(|limits| DatabaseChange::SetLimits { name: name.clone(), limits });
                [placement, limits, reads.map(|reads| set_reads(&name, reads))]
                    .into_iter()
                    .flatten()
                    .collect()
            }
            other => vec![other],
        }
    }
}

/// What was used of a database.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Traffic {
    /// Commands.
    pub commands: u64,
    /// Bytes of commands.
    pub input_bytes: u64,
    /// Bytes of replies.
    pub output_bytes: u64,
}

/// A database with what it uses, over all processes.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ListedDatabase {
    /// Its number.
    pub id: DatabaseId,
    /// As the map has it.
    pub database: Database,
    /// Connections that there are now.
    pub connections: u64,
    /// Commands in the last second.
    pub rate: u64,
    /// Bytes of its data, counted once and not for every replica.
    pub memory_bytes: u64,
    /// Bytes that one copy of it takes on disk: its keys in the last snapshots, and its commands in the logs behind those.
    pub storage_bytes: u64,
    /// Keys that it has.
    pub keys: u64,
    /// Since it was made.
    pub total: Traffic,
    /// Since midnight in UTC.
    pub today: Traffic,
    /// When its users were last used, in milliseconds since 1970, to the minute.
    pub last_used_ms: BTreeMap<Vec<u8>, u64>,
}

//! Checks the authors of a command, and records the tokens and jobs that end with them.

use meridian_proto::meta::{self, change_job::Change as JobChange, command::Kind};
use meridian_topology::{
    Author, AuthorError, DEFAULT_USER, DatabaseId, Dependent, Feature, JobId, UserChange,
};

use super::{CommandRejection, MetaState, UsageLedger, requests::RecentRequests};

/// The most authors of a command. A request gains at most one at each process that it passes.
const AUTHORS_MAX: usize = 4;

impl MetaState {
    /// Checks that the authors of a command may make it, and returns them. The worker of a job may grant no more than the
    /// authors of that job.
    ///
    /// # Errors
    /// If an author is no longer valid, or the command would give access beyond an author's expiry.
    pub(crate) fn authorize(&self, command: &meta::Command) -> Result<Vec<Author>, CommandRejection> {
        let authors: Result<Vec<Author>, _> = command.authors.iter().cloned().map(Author::try_from).collect();
        let authors = authors.ok().filter(|authors| authors.len() <= AUTHORS_MAX);
        let authors = authors.ok_or(CommandRejection::Invalid("the authors of the command are invalid"))?;
        let mut expiries = Vec::new();
        for author in &authors {
            expiries.extend(self.map.check_author(author, command.time_ms)?);
        }
        let of_job =
            command.job.and_then(|attempt| self.map.dependents.get(&Dependent::Job(JobId(attempt.job))));
        for author in of_job.into_iter().flatten() {
            expiries.extend(self.map.expiry_of(author)?);
        }
        match expiries.into_iter().min() {
            Some(limit_ms) if self.would_grant_beyond(command, limit_ms) => {
                Err(AuthorError::Outlives { seconds: limit_ms.saturating_sub(command.time_ms) / 1000 }.into())
            }
            _ => Ok(authors),
        }
    }

    /// Changes users on behalf of `authors`. New ones end with an author of their own database, unless that is `default`.
    ///
    /// # Errors
    /// As [`ClusterMap::change_users`](meridian_topology::ClusterMap::change_users).
    pub(super) fn change_users(
        &mut self,
        command: meta::ChangeUsers,
        authors: &[Author],
    ) -> Result<(), CommandRejection> {
        let id = DatabaseId(command.database);
        let mut changes: Vec<UserChange> = command.changes.into_iter().map(Into::into).collect();
        let author = authors.iter().find_map(|author| match author {
            Author::User { database, name, .. } if *database == id && name != DEFAULT_USER => Some(name),
            _ => None,
        });
        let author = if self.map.format.has(Feature::UserOrigins) { author } else { None };
        let Some(author) = author else {
            return Ok(self.map.change_users(id, changes)?);
        };
        for change in changes.iter_mut().filter(|change| change.revision == 0) {
            change.token.creator.clone_from(author);
        }
        let mut map = self.map.clone();
        // An administrator's new token that revokes the old one is its successor. A tenant's user must not escape that way.
        if id == DatabaseId::DEFAULT {
            map.databases.update(id, |database| {
                let mut removed = changes.iter().filter(|change| change.rules.is_none());
                if removed.any(|change| database.users_created_by(&change.name).contains(author))
                    && let Some(successor) = database.users.get_mut(author)
                {
                    successor.token.creator.clear();
                }
            });
        }
        map.change_users(id, changes)?;
        self.map = map;
        Ok(())
    }

    /// Binds a job to the current revisions of its authors, after a command of that job. A restore may bring back the user
    /// that has asked for it, and must not cancel itself with that.
    pub(super) fn follow_authors_of(&mut self, job: JobId) {
        for author in self.map.dependents.get_mut(&Dependent::Job(job)).into_iter().flatten() {
            if let Author::User { database, name, revision } = author
                && let Some(user) = self.map.databases.get(database).and_then(|known| known.users.get(name))
            {
                *revision = user.revision;
            }
        }
    }

    /// Tries the command on a copy of the state, without the parts that are large and hold no credentials.
    fn would_grant_beyond(&self, command: &meta::Command, limit_ms: u64) -> bool {
        let mut trial = MetaState {
            map: self.map.clone(),
            tokens: self.tokens.clone(),
            usage: UsageLedger::default(),
            requests: RecentRequests::default(),
            journal: super::Journal::default(),
            decisions: super::ScalingLog::default(),
            ..*self
        };
        trial.apply_authorized(command.clone(), &[]).is_ok() && trial.map.grants_beyond(&self.map, limit_ms)
    }
}

/// The tokens and jobs that a command creates, and that end with its authors.
pub(super) fn dependents(kind: &Kind) -> Vec<Dependent> {
    match kind {
        Kind::ChangeUsers(meta::ChangeUsers { database, changes, dependent: true }) => {
            let created = changes.iter().filter(|change| change.revision == 0 && !change.remove);
            created.map(|change| Dependent::User(DatabaseId(*database), change.name.to_vec())).collect()
        }
        Kind::ChangeJob(meta::ChangeJob { attempt: Some(attempt), change: Some(JobChange::Request(_)) }) => {
            vec![Dependent::Job(JobId(attempt.job))]
        }
        _ => Vec::new(),
    }
}

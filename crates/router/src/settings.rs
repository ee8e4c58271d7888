//! Reads and writes the [replicated settings](meridian_command::settings).
//!
//! The settings of the default database apply on every shard. Its own shards are the source, and the others get copies.
//! Changes and copies can cross, so every writer compares the shards after its last write. A database's first shard decides.

use std::{sync::Arc, time::Duration};

use bytes::Bytes;
use futures_util::future::{select_ok, try_join_all};
use meridian_admin::{AdminError, ClusterClient, settings::SettingChange};
use meridian_command::{EngineCommand, ReplyError, wire};
use meridian_topology::DatabaseId;

use crate::{AllShardsCall, Link, Router, ShardCall};

/// How long a read waits for the first shard before it also asks the others.
const HEDGE_DELAY: Duration = Duration::from_millis(100);
/// Only concurrent changes of the same setting make a third round necessary.
const COPY_ROUNDS_MAX: u32 = 100;

/// The name and the value of each setting.
pub type SettingValues = Vec<(String, String)>;

impl Router {
    /// The settings of a database.
    ///
    /// # Errors
    /// If none of its shards answers.
    pub async fn settings(&self, database: DatabaseId) -> Result<SettingValues, ReplyError> {
        let table = self.table();
        let ask = |(place, link)| {
            let link = table.link(link);
            Box::pin(async move {
                if place > 0 {
                    tokio::time::sleep(HEDGE_DELAY).await;
                }
                self.settings_at(database, link).await
            })
        };
        let asked: Vec<_> = table.owners(database).enumerate().map(ask).collect();
        if asked.is_empty() {
            return Err(ReplyError::NO_MAP);
        }
        Ok(select_ok(asked).await?.0)
    }

    async fn settings_at(&self, database: DatabaseId, link: &Link) -> Result<SettingValues, ReplyError> {
        let call = ShardCall::of(database, EngineCommand::Settings, std::iter::empty()).logged(false);
        let replies = self.execute(link, call).await?;
        let text = std::str::from_utf8(replies.first()?).map_err(|_| ReplyError::INTERNAL_MALFORMED)?;
        if let Some(error) = text.strip_prefix('-') {
            return Err(ReplyError::from_text(error));
        }
        // Names and values contain no line breaks, so every second line of the array of bulk strings is one of them.
        let texts: Vec<&str> = text.split("\r\n").skip(2).step_by(2).collect();
        Ok(texts.as_chunks::<2>().0.iter().map(|pair| (pair[0].to_owned(), pair[1].to_owned())).collect())
    }

    /// Changes one of the [settings of the cluster](meridian_admin::settings). `None` returns to the default.
    ///
    /// # Errors
    /// As [`ClusterClient::plan_setting`], and if the meta group or a shard does not answer.
    pub async fn set_cluster_setting(
        self: &Arc<Router>,
        admin: &ClusterClient,
        name: &str,
        value: Option<&str>,
    ) -> Result<(), AdminError> {
        let (name, value) = match admin.plan_setting(name, value).await? {
            SettingChange::InMap(change) => return admin.change_database(*change).await.map(drop),
            SettingChange::OnShards { name, value } => (name, value),
        };
        let record = wire::record(EngineCommand::Setting, &[name.as_bytes(), value.as_bytes()]);
        let text = |error: &ReplyError| error.text().trim_end().to_owned();
        match self.change_settings(DatabaseId::DEFAULT, record).await {
            Ok(None) => Ok(()),
            Ok(Some(refusal)) => Err(AdminError::Invalid(text(&refusal))),
            Err(error) if error.is_not_applied() => Err(AdminError::NotApplied(text(&error))),
            Err(error) => Err(AdminError::Unknown(text(&error))),
        }
    }

    /// Executes `SETTING` records on all shards that a database's settings apply on. Returns the first refusal.
    ///
    /// # Errors
    /// As [`Router::call_all`].
    pub async fn change_settings(
        self: &Arc<Router>,
        database: DatabaseId,
        commands: Bytes,
    ) -> Result<Option<ReplyError>, ReplyError> {
        let everywhere = database == DatabaseId::DEFAULT;
        let count = wire::commands(&commands).count() as u32;
        let names: Vec<Vec<u8>> = wire::Records::new(&commands)
            .flatten()
            .filter_map(|call| call.args().get(0).map(<[u8]>::to_vec))
            .collect();
        let call = AllShardsCall { database, everywhere, client: 0, count, commands };
        let replies = Arc::clone(self).call_all(call).await?;
        let refusal = replies.iter().find_map(|replies| refusal_in(replies));
        if refusal.is_none() {
            let table = self.table();
            let owners = table.owners(database).map(|link| Arc::clone(table.link(link)));
            let links = if everywhere { self.data_links() } else { owners.collect() };
            let copies = links.iter().map(|link| self.copy_settings(database, link, &names));
            try_join_all(copies).await.map_err(|_| ReplyError::OUTCOME_UNKNOWN)?;
        }
        Ok(refusal)
    }

    /// Gives a shard the values of the database's first shard. One that has slots of the database gets only the `changed`
    /// settings: the others have arrived with its slots, or belong to another writer.
    ///
    /// # Errors
    /// If either shard has no leader, or the shard refuses a value.
    pub async fn copy_settings(
        &self,
        database: DatabaseId,
        link: &Link,
        changed: &[Vec<u8>],
    ) -> Result<(), ReplyError> {
        let is_changed = |name: &str| changed.iter().any(|one| one.eq_ignore_ascii_case(name.as_bytes()));
        let is_owner = || {
            let table = self.table();
            table.owners(database).any(|owner| table.link(owner).shard() == link.shard())
        };
        for _ in 0..COPY_ROUNDS_MAX {
            if !self.map().shards.contains_key(&link.shard()) || changed.is_empty() && is_owner() {
                return Ok(());
            }
            // This may wait for a new shard's election, so the source is read afterwards.
            let there = self.settings_at(database, link).await?;
            let table = self.table();
            let first = table.link(table.owners(database).next().ok_or(ReplyError::NO_MAP)?);
            if first.shard() == link.shard() {
                return Ok(());
            }
            let mut wanted = self.settings_at(database, first).await?;
            // The leader of an older version lists fewer settings.
            wanted.retain(|(name, value)| there.iter().any(|own| own.0 == *name && own.1 != *value));
            wanted.retain(|(name, _)| is_changed(name) || !is_owner());
            if wanted.is_empty() {
                return Ok(());
            }
            let records = wanted.iter().flat_map(|(name, value)| {
                wire::record(EngineCommand::Setting, &[name.as_bytes(), value.as_bytes()])
            });
            let call = ShardCall::encoded(database, true, wanted.len() as u32, records.collect());
            refusal_in(&self.execute(link, call).await?.0).map_or(Ok(()), Err)?;
        }
        Err(ReplyError::OUTCOME_UNKNOWN)
    }
}

fn refusal_in(replies: &[u8]) -> Option<ReplyError> {
    wire::Replies::new(replies).find_map(ReplyError::from_reply)
}

//! Reads and writes the [replicated settings](meridian_command::settings).
//!
//! The settings of the default database apply on every shard. Its own shards are the source, and the others get copies.
//! Changes and copies can cross, so every writer compares the shards after its last write. A database's first shard decides.

use std::{sync::Arc, time::Duration};

use bytes::Bytes;
use futures_util::future::{select_ok, try_join_all};
use meridian_command::{EngineCommand, ReplyError, wire};
use meridian_topology::DatabaseId;

use crate::{AllShardsCall, Link, Router, ShardCall};

/// How long a read waits for the first shard before it also asks the others.
const HEDGE_DELAY: Duration = Duration::from_millis(100);
/// Only concurrent changes of the same setting make a second round necessary.
const RECONCILE_ROUNDS_MAX: u32 = 100;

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
        Ok(texts.chunks_exact(2).map(|pair| (pair[0].to_owned(), pair[1].to_owned())).collect())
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
            self.reconcile_settings(database, &names).await.map_err(|_| ReplyError::OUTCOME_UNKNOWN)?;
        }
        Ok(refusal)
    }

    /// Gives all shards the first one's values of these settings.
    async fn reconcile_settings(&self, database: DatabaseId, names: &[Vec<u8>]) -> Result<(), ReplyError> {
        let is_changed = |name: &str| names.iter().any(|one| one.eq_ignore_ascii_case(name.as_bytes()));
        for round in 1.. {
            let table = self.table();
            let mut owners = table.owners(database).map(|link| table.link(link));
            let first = owners.next().ok_or(ReplyError::NO_MAP)?;
            let written = try_join_all(owners.map(|link| async move {
                let there = self.settings_at(database, link).await?;
                let mut wanted = self.settings_at(database, first).await?;
                wanted.retain(|(name, _)| is_changed(name));
                self.write_differences(database, link, &there, wanted).await
            }));
            if !written.await?.contains(&true) {
                break;
            } else if round == RECONCILE_ROUNDS_MAX {
                return Err(ReplyError::OUTCOME_UNKNOWN);
            }
        }
        if database == DatabaseId::DEFAULT {
            try_join_all(self.data_links().iter().map(|link| self.copy_settings(link))).await?;
        }
        Ok(())
    }

    /// Writes the wanted values that differ from those `there`. Returns whether there were any.
    async fn write_differences(
        &self,
        database: DatabaseId,
        link: &Link,
        there: &SettingValues,
        mut wanted: SettingValues,
    ) -> Result<bool, ReplyError> {
        // The leader of an older version lists fewer settings.
        wanted.retain(|(name, value)| there.iter().any(|own| own.0 == *name && own.1 != *value));
        if wanted.is_empty() {
            return Ok(false);
        }
        let records = wanted.iter().flat_map(|(name, value)| {
            wire::record(EngineCommand::Setting, &[name.as_bytes(), value.as_bytes()])
        });
        let call = ShardCall::encoded(database, true, wanted.len() as u32, records.collect());
        refusal_in(&self.execute(link, call).await?.0).map_or(Ok(true), Err)
    }

    /// Makes a shard's settings equal to those of the default database. A shard of that database is left alone: its settings
    /// arrive with its slots.
    ///
    /// # Errors
    /// If the shard or the database has no leader, or the shard refuses a value.
    pub async fn copy_settings(&self, link: &Link) -> Result<(), ReplyError> {
        let database = DatabaseId::DEFAULT;
        let needs_copy = || {
            let table = self.table();
            self.map().shards.contains_key(&link.shard())
                && table.owners(database).all(|owner| table.link(owner).shard() != link.shard())
        };
        while needs_copy() {
            // This may wait for a new shard's election, so the source is read afterwards.
            let there = self.settings_at(database, link).await?;
            let wanted = self.settings(database).await?;
            if !needs_copy() || !self.write_differences(database, link, &there, wanted).await? {
                break;
            }
        }
        Ok(())
    }
}

fn refusal_in(replies: &[u8]) -> Option<ReplyError> {
    wire::Replies::new(replies).find_map(ReplyError::from_reply)
}

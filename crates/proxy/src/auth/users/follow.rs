//! Watches the cluster map and applies changes of users to open connections.
//!
//! A connection is closed if its user was deleted, or if it subscribes to a channel that its user may no longer read.
//! A blocked client (BLPOP) rechecks its permissions. A connection that made the change itself gets its reply first,
//! and is then closed by its own session.

use std::{
    collections::{BTreeMap, BTreeSet},
    ops::Range,
    sync::{Arc, Weak},
    time::Duration,
};

use meridian_command::{Command, ProxyCommand, Steps};
use meridian_router::pubsub::ChannelSpace;
use meridian_topology::{ClusterMap, DatabaseId, ShardId};

use crate::{
    DatabaseState,
    auth::users::Accounts,
    clients::{ClientFlags, ConnectedClient},
    commands::config::copy_settings,
};

/// Maximum sleep while a token expiry is pending, because the wall clock may jump.
const EXPIRY_POLL_INTERVAL: Duration = Duration::from_secs(10);

/// Applies each new cluster map until the database state is dropped.
pub(crate) async fn run(db: Weak<DatabaseState>) {
    let Some(mut maps) = db.upgrade().map(|db| db.process.router.map_changes()) else { return };
    let mut with_settings = BTreeSet::new();
    // The expiry of every token that has one, with its database.
    let mut expiries = BTreeSet::new();
    // The wall clock when the users of all databases were last evaluated, and when that is next due.
    let mut evaluated: Option<Range<u64>> = None;
    loop {
        let map = Arc::clone(&maps.borrow_and_update());
        let Some(db) = db.upgrade() else { return };
        // Wait for the router first, so that a client that logs in to a new database finds its shards.
        db.process.router.follows(map.epoch).await;
        let (before, changed) = db.process.databases.take(&map);
        for id in &changed {
            expiries_of(&before, *id).for_each(|expiry| _ = expiries.remove(&expiry));
            expiries.extend(expiries_of(&map, *id));
        }
        drop(before);
        follow_shards(&db, &map, &mut with_settings);
        let now_ms = db.process.router.wall_ms();
        let still_valid = evaluated.take().filter(|valid| valid.contains(&now_ms));
        for db in db.process.databases.all() {
            if still_valid.is_none() || changed.binary_search(&db.id).is_ok() {
                if let Some(before) = db.users.take(&map, now_ms) {
                    close_revoked(&db, &before, &db.users.load());
                }
                db.follow_limits(&map);
            }
            db.users.arrived(&map);
        }
        drop(db);
        let next = expiries
            .range((now_ms.saturating_add(1), DatabaseId::DEFAULT)..)
            .next()
            .map(|(expires_ms, _)| *expires_ms);
        let valid =
            still_valid.unwrap_or(now_ms..now_ms.saturating_add(EXPIRY_POLL_INTERVAL.as_millis() as u64));
        let until_ms = valid.end.min(next.unwrap_or(u64::MAX));
        evaluated = Some(valid.start..until_ms);
        let pause = Duration::from_millis(until_ms - now_ms);
        tokio::select! {
            biased;
            changed = maps.changed() => if changed.is_err() { return },
            () = tokio::time::sleep(pause), if next.is_some() => {}
        }
    }
}

fn expiries_of(map: &ClusterMap, id: DatabaseId) -> impl Iterator<Item = (u64, DatabaseId)> {
    let users = map.databases.get(&id).into_iter().flat_map(|database| database.users.values());
    users.filter_map(move |user| Some((user.token.expires_ms?, id)))
}

/// Copies the first database's settings to new shards that hold none of its data. `known` lists the shards already
/// handled.
fn follow_shards(db: &Arc<DatabaseState>, map: &ClusterMap, known: &mut BTreeSet<ShardId>) {
    if let Some(first) = map.databases.get(&DatabaseId::DEFAULT) {
        known.extend(first.slots.shards());
    }
    let links = db.process.router.data_links();
    let new: Vec<_> = links.into_iter().filter(|link| known.insert(link.shard())).collect();
    if !new.is_empty() {
        tokio::spawn(copy_settings(Arc::clone(db), new));
    }
}

/// Closes the connections whose access has been revoked.
fn close_revoked(db: &DatabaseState, before: &Accounts, now: &Accounts) {
    let mut listeners = BTreeSet::new();
    let mut narrowed = BTreeMap::new();
    for client in db.clients.list() {
        let account = client.account();
        let Some(next) = now.get(&account.name).filter(|next| next.is_still(&account)) else {
            close(&client, "its user was deleted or has expired");
            continue;
        };
        if client.flags().contains(ClientFlags::PROVEN) && !now.allows(client.address.ip()) {
            close(&client, "its address is not in the allow-list");
            continue;
        }
        let may_replicate =
            || next.rules.check(Command::Proxy(ProxyCommand::Psync), &[b"PSYNC", b"?", b"-1"], 1).is_ok();
        if client.flags().contains(ClientFlags::REPLICA) && !may_replicate() {
            close(&client, "its user lost the permission for PSYNC");
            continue;
        }
        if !Arc::ptr_eq(next, &account) {
            client.users_changed();
        }
        let narrows = || before.get(&account.name).is_some_and(|old| old.rules.narrows_channels(&next.rules));
        if client.flags().contains(ClientFlags::PUBSUB) && *narrowed.entry(&next.name).or_insert_with(narrows)
        {
            listeners.insert(client.id);
        }
    }
    if listeners.is_empty() {
        return;
    }
    let names = db.pubsub.table.names_of(&listeners);
    // The revocations of all databases wait for this. A client that is closed for lack of steps can subscribe again.
    let allowed = Steps::for_patterns(names.len());
    let mut steps_by_user = BTreeMap::new();
    for (id, space, name) in names {
        let Some(client) = db.clients.get(id) else { continue };
        let Some(next) = now.get(&client.account().name) else { continue };
        let steps = steps_by_user.entry(&next.name).or_insert(allowed);
        if !next.rules.permits_channel(&name, space == ChannelSpace::Patterns, steps) {
            let reason = if steps.is_exhausted() {
                "its user has changed, and has too many subscriptions to check again"
            } else {
                "its user lost access to a subscribed channel"
            };
            close(&client, reason);
        }
    }
}

fn close(client: &ConnectedClient, reason: &'static str) {
    if client.is_leaving() {
        return;
    }
    tracing::info!(client = client.id, reason, "closed");
    if client.flags().contains(ClientFlags::CHANGES_USERS) {
        client.set(ClientFlags::CLOSE_AFTER_REPLY, true);
    } else {
        client.kill();
    }
}

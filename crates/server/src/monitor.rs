//! Connects the health checks of a node to the cluster's webhook, and tries new settings.

use std::{
    path::Path,
    sync::{Arc, Weak},
};

use crate::outside::Webhook;
use futures_util::FutureExt;
use meridian_node::Member;
use meridian_security::key_source::load_backup_keys;
use meridian_topology::ClusterSetting;

/// Runs the health checks, and sends their findings whenever there is a webhook, until the node stops.
pub fn attach(member: &Arc<Member>) {
    let Member { cluster, id, .. } = **member;
    let weak = Arc::downgrade(member);
    member.attach_monitor(Box::new(move |setting, value| test(Weak::clone(&weak), setting, value).boxed()));
    let weak = Arc::downgrade(member);
    let url = move || weak.upgrade()?.settings().webhook().map(str::to_owned);
    let weak = Arc::downgrade(member);
    let report = move |failure: Option<&str>| {
        if let Some(member) = weak.upgrade() {
            member.shards.announce_channel("webhook", failure);
        }
    };
    tokio::spawn(Webhook::follow(member.health(), cluster, id, url, report).boxed());
}

async fn test(member: Weak<Member>, setting: ClusterSetting, value: String) -> Result<(), String> {
    let member = member.upgrade().ok_or("this node is stopping")?;
    match setting {
        ClusterSetting::Webhook if !value.is_empty() => Webhook::test(value, member.cluster, member.id).await,
        ClusterSetting::BackupKeyFile => {
            let keys = load_backup_keys(Path::new(&value)).map_err(|error| error.to_string())?;
            let map = Arc::clone(&member.map().borrow());
            let needed = map.backups.schedule.as_ref().and_then(|schedule| schedule.key.as_ref());
            let is_missing = |needed: &&String| {
                !keys.iter().flat_map(|keys| keys.ids()).any(|id| id.to_string() == **needed)
            };
            needed
                .filter(is_missing)
                .map_or(Ok(()), |id| Err(format!("it lacks the key {id} of the scheduled backups")))
        }
        _ => Ok(()),
    }
}

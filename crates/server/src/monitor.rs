//! Connects the health checks of a node to the cluster's webhook.

use std::sync::Arc;

use futures_util::FutureExt;
use meridian_doctor::Webhook;
use meridian_node::Member;

/// Runs the health checks, and sends their findings whenever there is a webhook, until the node stops.
pub fn attach(member: &Arc<Member>) {
    let Member { cluster, id, .. } = **member;
    member.attach_monitor(Box::new(move |url| Webhook::test(url, cluster, id).boxed()));
    let weak = Arc::downgrade(member);
    let url = move || weak.upgrade()?.settings().webhook().map(str::to_owned);
    tokio::spawn(Webhook::follow(member.health(), cluster, id, url).boxed());
}

//! Derives the events of a Redis Sentinel from the difference between two views of a database, for one subscriber at a time.
//!
//! Events never pass through a database's channels. So no client can forge one on a Sentinel listener, and a subscriber there
//! gets no published message.

use meridian_command::{Args, ReplyError, ReplyWriter, glob_match};
use meridian_router::pubsub::{ChannelSpace, Message};

use super::SentinelView;
use crate::{AdvertisedNode, DatabaseState, pubsub::ClientSubscriptions, session::Session};

/// The channel on which a Sentinel announces a new master.
pub(crate) const SWITCH_MASTER: &[u8] = b"+switch-master";

/// The most channels and patterns of a connection to a Sentinel listener, which may have no login and so no quota.
const SUBSCRIPTIONS_MAX: usize = 64;
const NAME_BYTES_MAX: usize = 128;

/// A channel and a message.
type Event = (&'static [u8], String);

/// Checks that a client of a Sentinel listener, which has `held` subscriptions, may add these.
///
/// # Errors
/// Fails if the names are too many or too long.
pub(crate) fn check_subscription(held: usize, names: &Args<'_>) -> Result<(), ReplyError> {
    if held + names.len() > SUBSCRIPTIONS_MAX || names.iter().any(|name| name.len() > NAME_BYTES_MAX) {
        return Err(ReplyError::from_text(format!(
            "ERR max subscriptions at a Sentinel exceeded. Limit: {SUBSCRIPTIONS_MAX} names of {NAME_BYTES_MAX} bytes"
        )));
    }
    Ok(())
}

/// Returns the messages for the events that a subscribed client has not been told of.
pub(crate) fn announce(session: &mut Session, db: &DatabaseState) -> Vec<u8> {
    let mut bytes = Vec::new();
    if session.subscriptions_by_leader().is_none_or(|own| own.masters.is_none()) {
        return bytes;
    }
    let mut views = SentinelView::all(db, session);
    let is_sentinel = session.listener().is_sentinel();
    let mut reply = ReplyWriter::new(&mut bytes, session.protocol());
    let Some(own) = session.subscriptions_by_leader() else { return bytes };
    let before = own.masters.take().unwrap_or_default();
    for view in &mut views {
        // Both lists are ordered by name.
        let unknown = SentinelView { name: view.name.clone(), ..SentinelView::default() };
        let old = before.binary_search_by(|old| old.name.cmp(&view.name)).map_or(&unknown, |at| &before[at]);
        match events(old, view) {
            Some(events) => events.iter().for_each(|event| deliver(event, own, is_sentinel, &mut reply)),
            None => *view = old.clone(),
        }
    }
    own.masters = Some(views);
    bytes
}

/// On a proxy listener only a subscription to exactly `+switch-master` counts, as a channel or as a pattern. An application that
/// subscribes to `*` there expects only its own messages.
fn deliver(
    (channel, message): &Event,
    own: &ClientSubscriptions,
    is_sentinel: bool,
    reply: &mut ReplyWriter<'_>,
) {
    if !is_sentinel && *channel != SWITCH_MASTER {
        return;
    }
    let mut push = |head: &[&[u8]]| {
        reply.push(head.len() + 2);
        head.iter().chain([channel, &message.as_bytes()]).for_each(|word| reply.bulk(word));
    };
    if own.has(ChannelSpace::Channels, channel) {
        push(&[b"message"]);
    }
    for pattern in own.names(ChannelSpace::Patterns) {
        if pattern == channel || is_sentinel && glob_match(&pattern, channel, false) {
            push(&[b"pmessage", &pattern]);
        }
    }
}

/// The events that lead from one view to the next. `None` while there is no master to announce, or a new one has not settled.
fn events(old: &SentinelView, new: &SentinelView) -> Option<Vec<Event>> {
    let name = &new.name;
    let master = new.master.as_ref()?;
    let address = |node: &AdvertisedNode| format!("{} {}", node.host, node.port);
    let down = |node: &AdvertisedNode| if node.lost { b"+sdown".as_slice() } else { b"-sdown" };
    let mut events = Vec::new();
    match &old.master {
        Some(before) if address(before) == address(master) => {
            if before.lost != master.lost {
                events.push((down(master), format!("master {name} {}", address(master))));
            }
        }
        _ if !new.is_settled => return None,
        Some(before) => {
            events.push((SWITCH_MASTER, format!("{name} {} {}", address(before), address(master))))
        }
        None => events.push((b"+reset-master", format!("master {name} {}", address(master)))),
    }
    for (channel, role, before, now) in [
        (b"+slave".as_slice(), "slave", &old.replicas, &new.replicas),
        (b"+sentinel", "sentinel", &old.sentinels, &new.sentinels),
    ] {
        for node in now {
            let id = if role == "slave" { replica_name(node) } else { node.id.clone() };
            let message = format!("{role} {id} {} @ {name} {}", address(node), address(master));
            let known = before.iter().find(|known| address(known) == address(node));
            if known.is_none() {
                events.push((channel, message.clone()));
            }
            if known.is_some_and(|known| known.lost) != node.lost {
                events.push((down(node), message));
            }
        }
    }
    Some(events)
}

/// The name of a replica in replies and events: its address, with an IPv6 host in brackets.
pub(crate) fn replica_name(AdvertisedNode { host, port, .. }: &AdvertisedNode) -> String {
    if host.contains(':') { format!("[{host}]:{port}") } else { format!("{host}:{port}") }
}

/// Whether a published message imitates the announcement for the database `name`. Client libraries would send their
/// passwords to the address in it.
pub(crate) fn is_forged_switch(message: &Message, name: &str) -> bool {
    message.channel == SWITCH_MASTER
        && message.payload.strip_prefix(name.as_bytes()).is_some_and(|rest| rest.starts_with(b" "))
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A host in capitals is down.
    fn node(host: &str) -> AdvertisedNode {
        let lost = host != host.to_lowercase();
        AdvertisedNode {
            id: "id".to_owned(),
            host: host.to_lowercase(),
            port: 1,
            lost,
            replica_address: None,
        }
    }

    fn view(master: &str, replicas: &[&str], sentinel: &str) -> SentinelView {
        SentinelView {
            name: "shop".to_owned(),
            master: Some(node(master)),
            is_settled: true,
            replicas: replicas.iter().map(|host| node(host)).collect(),
            sentinels: vec![node(sentinel)],
            ..SentinelView::default()
        }
    }

    fn lines(old: &SentinelView, new: &SentinelView) -> Option<Vec<String>> {
        let line = |(channel, message): Event| format!("{} {message}", channel.escape_ascii());
        Some(events(old, new)?.into_iter().map(line).collect())
    }

    #[test]
    fn a_failover_has_the_events_of_redis() {
        let views = [
            view("a", &["b"], "s"),
            view("A", &["b"], "s"),
            view("b", &["A"], "S"),
            view("b", &["a"], "s"),
            view("b", &["a"], "s"),
        ];
        let all: Vec<String> =
            views.windows(2).flat_map(|pair| lines(&pair[0], &pair[1]).expect("settled")).collect();
        assert_eq!(
            all,
            [
                "+sdown master shop a 1",
                "+switch-master shop a 1 b 1",
                "+slave slave a:1 a 1 @ shop b 1",
                "+sdown slave a:1 a 1 @ shop b 1",
                "+sdown sentinel id s 1 @ shop b 1",
                "-sdown slave a:1 a 1 @ shop b 1",
                "-sdown sentinel id s 1 @ shop b 1",
            ]
        );
    }

    #[test]
    fn a_new_master_is_announced_only_once_it_has_settled() {
        let new = SentinelView { is_settled: false, ..view("b", &["a"], "s") };
        assert_eq!(lines(&view("a", &["b"], "s"), &new), None);
    }
}

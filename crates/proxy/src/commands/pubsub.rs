//! The Pub/Sub commands: SUBSCRIBE, UNSUBSCRIBE, PUBLISH and PUBSUB, with their pattern and shard channel variants.

use std::sync::Arc;

use bytes::Bytes;
use futures_util::future::{BoxFuture, join_all};
use meridian_command::{Args, ProxyCommand, ReplyError, ReplyWriter, Steps};
use meridian_router::pubsub::{ChannelSpace, Message};

use super::{HandlerContext, HandlerOutcome};
use crate::{
    DatabaseState, ListenerKind,
    cluster::sentinel::{
        SentinelView,
        events::{self, SWITCH_MASTER},
    },
    pubsub::{ClientSubscriptions, leaders::other_leader},
    session::Session,
};

/// PUBSUB NUMSUB asks about this many channels at once, since all databases share the streams between processes.
const CENSUS_CHANNELS: usize = 1024;

fn own<'c>(context: &'c mut HandlerContext<'_>) -> &'c mut ClientSubscriptions {
    let db = context.db;
    let output = context.output;
    let is_for_events = context.session.listener().is_sentinel();
    context.session.subscriptions(|client| {
        ClientSubscriptions::new(
            Arc::clone(&db.pubsub),
            client,
            Arc::clone(output),
            db.stats.pools.requests.lease(),
            is_for_events,
        )
    })
}

/// The first element of a subscription confirmation.
fn word(space: ChannelSpace, subscribes: bool) -> &'static [u8] {
    match (space, subscribes) {
        (ChannelSpace::Channels, true) => b"subscribe",
        (ChannelSpace::Channels, false) => b"unsubscribe",
        (ChannelSpace::Patterns, true) => b"psubscribe",
        (ChannelSpace::Patterns, false) => b"punsubscribe",
        (ChannelSpace::ShardChannels, true) => b"ssubscribe",
        (ChannelSpace::ShardChannels, false) => b"sunsubscribe",
    }
}

fn confirm(reply: &mut ReplyWriter<'_>, word: &[u8], name: Option<&[u8]>, count: usize) {
    reply.push(3);
    reply.bulk(word);
    reply.bulk_or_null(name);
    reply.integer(count as i64);
}

/// Subscribes. The confirmation is sent once the nodes of this region know of the subscription.
///
/// # Errors
/// Fails for shard channels inside a transaction. Redis allows only the other kinds there, for backward compatibility.
/// Fails beyond the limits of a Sentinel listener.
pub(super) fn subscribe(
    context: &mut HandlerContext<'_>,
    space: ChannelSpace,
    args: &Args<'_>,
) -> Result<HandlerOutcome, ReplyError> {
    if space == ChannelSpace::ShardChannels && context.session.executes() {
        return Err(ReplyError::new("ERR SSUBSCRIBE isn't allowed for a DENY BLOCKING client"));
    }
    let protocol = context.session.protocol();
    let db = context.db;
    let listener = context.session.listener();
    let cluster_listener =
        (space == ChannelSpace::ShardChannels && listener.is_cluster()).then(|| listener.name.clone());
    let is_for_events = listener.is_sentinel();
    let is_for_switches = space != ChannelSpace::ShardChannels
        && listener.kind == ListenerKind::Proxy
        && args.iter().any(|name| name == SWITCH_MASTER);
    let masters = (is_for_events || is_for_switches).then(|| SentinelView::all(db, context.session));
    let own = own(context);
    if is_for_events {
        events::check_subscription(own.len(), args)?;
    }
    own.reserve(space, args)?;
    own.masters = own.masters.take().or(masters);
    let mut bytes = Vec::new();
    let mut new = Vec::new();
    let mut reply = ReplyWriter::new(&mut bytes, protocol);
    for name in args.iter() {
        let name = Bytes::copy_from_slice(name);
        if own.add(space, &name) && !is_for_events {
            new.push(name.clone());
        }
        if let Some(listener) = &cluster_listener {
            own.note_leader(name.clone(), other_leader(db, listener, &name));
        }
        confirm(&mut reply, word(space, true), Some(&name), own.shown_count(space));
    }
    let subscriber = Arc::clone(own.subscriber());
    let pubsub = Arc::clone(&context.db.pubsub);
    Ok(HandlerOutcome::Push(Box::pin(async move {
        if !new.is_empty() {
            pubsub.hub_client.known().await;
            // Messages must not overtake the confirmation.
            subscriber.output.hold();
            pubsub.table.insert(space, &new, &subscriber);
        }
        bytes
    })))
}

/// Unsubscribes from the names given, or from all.
pub(super) fn unsubscribe(
    context: &mut HandlerContext<'_>,
    space: ChannelSpace,
    args: &Args<'_>,
) -> HandlerOutcome {
    let protocol = context.session.protocol();
    let own = own(context);
    let mut bytes = Vec::new();
    let mut reply = ReplyWriter::new(&mut bytes, protocol);
    let names =
        if args.is_empty() { own.names(space) } else { args.iter().map(Bytes::copy_from_slice).collect() };
    for name in &names {
        own.remove(space, name);
        confirm(&mut reply, word(space, false), Some(name), own.shown_count(space));
    }
    if names.is_empty() {
        confirm(&mut reply, word(space, false), None, own.shown_count(space));
    }
    HandlerOutcome::Push(Box::pin(std::future::ready(bytes)))
}

/// Ends the subscriptions to shard channels whose slot another node has taken over. Returns the notifications to send
/// to the client.
pub(crate) fn unsubscribe_moved(session: &mut Session, db: &DatabaseState) -> Vec<u8> {
    let protocol = session.protocol();
    let listener = session.listener().name.clone();
    let space = ChannelSpace::ShardChannels;
    let mut bytes = Vec::new();
    let Some(own) = session.subscriptions_by_leader() else { return bytes };
    let mut reply = ReplyWriter::new(&mut bytes, protocol);
    for name in own.moved(|name| other_leader(db, &listener, name)) {
        own.remove(space, &name);
        confirm(&mut reply, word(space, false), Some(&name), own.shown_count(space));
    }
    bytes
}

/// The message of a PUBLISH or SPUBLISH.
pub(crate) fn message_of(db: &DatabaseState, command: ProxyCommand, args: &Args<'_>) -> Message {
    Message {
        database: db.id,
        space: if command == ProxyCommand::Spublish {
            ChannelSpace::ShardChannels
        } else {
            ChannelSpace::Channels
        },
        channel: Bytes::copy_from_slice(&args[0]),
        payload: Bytes::copy_from_slice(&args[1]),
    }
}

/// The channels or patterns that have subscribers, cluster-wide. A cluster listener reports only local ones, because
/// its clients query every node.
fn names(context: &HandlerContext<'_>, space: ChannelSpace) -> BoxFuture<'static, Vec<Bytes>> {
    let pubsub = Arc::clone(&context.db.pubsub);
    if context.session.listener().is_cluster() {
        return Box::pin(std::future::ready(pubsub.table.all_names(space)));
    }
    Box::pin(async move { pubsub.hub_client.names(pubsub.database, space).await.into_iter().collect() })
}

/// PUBSUB CHANNELS and SHARDCHANNELS.
pub(super) fn channels(
    context: &HandlerContext<'_>,
    space: ChannelSpace,
    args: &Args<'_>,
    reply: &ReplyWriter<'_>,
) -> Result<HandlerOutcome, ReplyError> {
    let pattern = match args.as_slice() {
        [] => b"*".to_vec(),
        [pattern] => pattern.to_vec(),
        _ => {
            let name =
                if space == ChannelSpace::ShardChannels { b"SHARDCHANNELS".as_slice() } else { b"CHANNELS" };
            return Err(ReplyError::subcommand_syntax(name, "PUBSUB"));
        }
    };
    let names = names(context, space);
    let protocol = reply.protocol();
    Ok(HandlerOutcome::Async(Box::pin(async move {
        let names = names.await;
        let mut steps = Steps::for_patterns(names.len());
        let found: Vec<&Bytes> = names.iter().filter(|name| steps.glob(&pattern, name, false)).collect();
        let mut bytes = Vec::new();
        if steps.is_exhausted() {
            ReplyError::PATTERN_TOO_HARD.write(&mut bytes);
            return bytes;
        }
        let mut reply = ReplyWriter::new(&mut bytes, protocol);
        reply.array(found.len());
        for name in found.iter() {
            reply.bulk(name);
        }
        bytes
    })))
}

/// PUBSUB NUMPAT: the number of patterns that have subscribers.
pub(super) fn pattern_count(context: &HandlerContext<'_>) -> HandlerOutcome {
    let names = names(context, ChannelSpace::Patterns);
    HandlerOutcome::Async(Box::pin(async move { format!(":{}\r\n", names.await.len()).into_bytes() }))
}

/// PUBSUB NUMSUB and SHARDNUMSUB: the number of subscribers per channel.
pub(super) fn subscriber_counts(
    context: &HandlerContext<'_>,
    space: ChannelSpace,
    args: &Args<'_>,
    reply: &ReplyWriter<'_>,
) -> HandlerOutcome {
    let names: Vec<Bytes> = args.iter().map(Bytes::copy_from_slice).collect();
    let pubsub = Arc::clone(&context.db.pubsub);
    let protocol = reply.protocol();
    let is_cluster = context.session.listener().is_cluster();
    HandlerOutcome::Async(Box::pin(async move {
        let counts: Vec<u64> = if is_cluster {
            names.iter().map(|name| pubsub.table.census(space, name)).collect()
        } else {
            let ask = |name: &Bytes| pubsub.hub_client.census(pubsub.database, space, name.clone()).count();
            let mut counts = Vec::new();
            for some in names.chunks(CENSUS_CHANNELS) {
                counts.extend(join_all(some.iter().map(ask)).await);
            }
            counts
        };
        let mut bytes = Vec::new();
        let mut reply = ReplyWriter::new(&mut bytes, protocol);
        reply.array(names.len() * 2);
        for (name, count) in names.iter().zip(counts) {
            reply.bulk(name);
            reply.integer(count as i64);
        }
        bytes
    }))
}

//! The SENTINEL subcommands. They report [`SentinelView`], with the fields of Redis in its order: Predis reads them by position.

pub(super) mod probes;

use std::sync::Once;

use meridian_command::{Args, ReplyError, ReplyWriter};

use super::{HandlerContext, HandlerResult};
use crate::{
    AdvertisedNode, ListenerKind,
    cluster::{
        sentinel::{SentinelView, events::replica_name, quorum::QUORUM_TIMEOUT},
        view::UNKNOWN_HOST,
    },
};

const NO_SUCH_MASTER: ReplyError = ReplyError::new("ERR No such master with that name");
/// Predis asks the next Sentinel only after this code.
const NO_MASTER: ReplyError =
    ReplyError::new("IDONTKNOW this Sentinel knows no master with a quorum, ask another");
const NEEDS_MONITORED: ReplyError = ReplyError::new(
    "ERR StackExchange.Redis needs monitored_listen on the nodes, or a failover would reorder its commands",
);
const ON_CLUSTER_LISTENER: ReplyError = ReplyError::new(
    "ERR this port is for Redis Cluster clients: Sentinel clients connect to sentinel_listen",
);
const ON_MONITORED_LISTENER: ReplyError =
    ReplyError::new("ERR this port is a master or a replica: Sentinel clients connect to sentinel_listen");

fn check_listener(context: &HandlerContext<'_>) -> HandlerResult {
    match context.session.listener().kind {
        ListenerKind::Proxy | ListenerKind::Sentinel => Ok(()),
        ListenerKind::Cluster | ListenerKind::Replica => Err(ON_CLUSTER_LISTENER),
        ListenerKind::Monitored => Err(ON_MONITORED_LISTENER),
    }
}

/// The view of the database that the call names. `None` also if the client may not see it: a tenant must not learn of others.
fn view(context: &HandlerContext<'_>, args: &Args<'_>) -> Result<Option<SentinelView>, ReplyError> {
    check_listener(context)?;
    SentinelView::named(context.db, context.session, &args[0])
}

pub(super) fn master_address(
    context: &HandlerContext<'_>,
    args: &Args<'_>,
    reply: &mut ReplyWriter<'_>,
) -> HandlerResult {
    let view = view(context, args)?;
    if context.session.handshake.is_stack_exchange() && view.as_ref().is_some_and(|view| !view.is_monitored) {
        // The library does not show the error.
        static LOGGED: Once = Once::new();
        LOGGED.call_once(|| tracing::warn!("a Sentinel client was refused: {}", NEEDS_MONITORED.text()));
        return Err(NEEDS_MONITORED);
    }
    let Some(master) = view.as_ref().and_then(SentinelView::usable_master) else {
        // redis-rb 4 asks the next Sentinel only after a null, and Predis only after the error. The first, and the other
        // libraries that write commands in lower case, accept the null.
        if view.is_some() && context.called != b"sentinel" {
            return Err(NO_MASTER);
        }
        reply.null_array();
        return Ok(());
    };
    reply.array(2);
    reply.bulk(master.host.as_bytes());
    reply.bulk_integer(master.port.into());
    Ok(())
}

pub(super) fn master(
    context: &HandlerContext<'_>,
    args: &Args<'_>,
    reply: &mut ReplyWriter<'_>,
) -> HandlerResult {
    let view = view(context, args)?.ok_or(NO_SUCH_MASTER)?;
    describe_master(context, &view, view.described_master().ok_or(NO_MASTER)?, reply);
    Ok(())
}

/// `SENTINEL MASTERS`. A master that cannot be named is left out, because redis-py asks no other Sentinel after an error.
pub(super) fn masters(context: &HandlerContext<'_>, reply: &mut ReplyWriter<'_>) -> HandlerResult {
    check_listener(context)?;
    let views = SentinelView::all(context.db, context.session);
    let masters = views.iter().filter_map(|view| Some((view, view.described_master()?)));
    reply.array(masters.clone().count());
    masters.for_each(|(view, master)| describe_master(context, view, master, reply));
    Ok(())
}

fn describe_master(
    context: &HandlerContext<'_>,
    view: &SentinelView,
    master: &AdvertisedNode,
    reply: &mut ReplyWriter<'_>,
) {
    let fields = [
        ("info-refresh", "0"),
        ("role-reported", "master"),
        ("role-reported-time", "0"),
        ("config-epoch", &context.db.process.router.map().epoch.0.to_string()),
        // As in Redis, this includes the replicas that are not announced.
        ("num-slaves", &view.followers.to_string()),
        ("num-other-sentinels", &view.sentinels.len().to_string()),
        ("quorum", &(view.followers.div_ceil(2) + 1).to_string()),
        ("failover-timeout", &context.db.process.router.timeout().as_millis().to_string()),
        ("parallel-syncs", "1"),
    ];
    describe(&view.name, "master", master, &fields, reply);
}

pub(super) fn replicas(
    context: &HandlerContext<'_>,
    args: &Args<'_>,
    reply: &mut ReplyWriter<'_>,
) -> HandlerResult {
    let view = view(context, args)?.ok_or(NO_SUCH_MASTER)?;
    let (host, port) =
        view.described_master().map_or((UNKNOWN_HOST, 0), |master| (&master.host, master.port));
    reply.array(view.replicas.len());
    for replica in &view.replicas {
        let fields = [
            ("info-refresh", "0"),
            ("role-reported", "slave"),
            ("role-reported-time", "0"),
            ("master-link-down-time", "0"),
            ("master-link-status", if replica.lost { "err" } else { "ok" }),
            ("master-host", host),
            ("master-port", &port.to_string()),
            ("slave-priority", "100"),
            ("slave-repl-offset", "0"),
            ("replica-announced", "1"),
        ];
        describe(&replica_name(replica), "slave", replica, &fields, reply);
    }
    Ok(())
}

pub(super) fn sentinels(
    context: &HandlerContext<'_>,
    args: &Args<'_>,
    reply: &mut ReplyWriter<'_>,
) -> HandlerResult {
    let sentinels = view(context, args)?.ok_or(NO_SUCH_MASTER)?.sentinels;
    let fields = [("last-hello-message", "0"), ("voted-leader", "?"), ("voted-leader-epoch", "0")];
    reply.array(sentinels.len());
    for sentinel in sentinels.iter() {
        describe(&sentinel.id, "sentinel", sentinel, &fields, reply);
    }
    Ok(())
}

/// `SENTINEL CKQUORUM`. A failover needs a quorum of replicas here, however many Sentinels there are.
pub(super) fn check_quorum(
    context: &HandlerContext<'_>,
    args: &Args<'_>,
    reply: &mut ReplyWriter<'_>,
) -> HandlerResult {
    let view = view(context, args)?.ok_or(NO_SUCH_MASTER)?;
    let usable = 1 + view.sentinels.iter().filter(|sentinel| !sentinel.lost).count();
    if view.usable_master().is_none() {
        let text = format!(
            "NOQUORUM {usable} usable Sentinels. This one reaches no quorum of the master's replicas"
        );
        return Err(ReplyError::from_text(text));
    }
    reply.simple(&format!("OK {usable} usable Sentinels. Quorum and failover authorization can be reached"));
    Ok(())
}

pub(super) fn my_id(context: &HandlerContext<'_>, reply: &mut ReplyWriter<'_>) -> HandlerResult {
    check_listener(context)?;
    reply.bulk(context.db.cluster.summary().id.as_bytes());
    Ok(())
}

/// Writes the fields that every instance has, and then `own`. As in Redis, all values are strings.
fn describe(
    name: &str,
    role: &str,
    node: &AdvertisedNode,
    own: &[(&str, &str)],
    reply: &mut ReplyWriter<'_>,
) {
    let flags = if node.lost { format!("s_down,{role},disconnected") } else { role.to_owned() };
    let common = [
        ("name", name),
        ("ip", &node.host),
        ("port", &node.port.to_string()),
        ("runid", &node.id),
        ("flags", &flags),
        ("link-pending-commands", "0"),
        ("link-refcount", "1"),
        ("last-ping-sent", "0"),
        ("last-ok-ping-reply", "0"),
        ("last-ping-reply", "0"),
        ("down-after-milliseconds", &QUORUM_TIMEOUT.as_millis().to_string()),
    ];
    reply.map(common.len() + own.len());
    for (name, value) in common.iter().chain(own) {
        reply.bulk(name.as_bytes());
        reply.bulk(value.as_bytes());
    }
}

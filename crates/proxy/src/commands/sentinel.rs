//! The SENTINEL subcommands. They report [`SentinelView`].

use meridian_command::{Args, ReplyError, ReplyWriter};

use super::{HandlerContext, HandlerResult};
use crate::{AdvertisedNode, cluster::sentinel::SentinelView};

const NO_SUCH_MASTER: ReplyError = ReplyError::new("ERR No such master with that name");
const ON_CLUSTER_LISTENER: ReplyError =
    ReplyError::new("ERR this port is for Redis Cluster clients: Sentinel clients connect to client_listen");

/// The view of the client's database. `None` if the call names another master: a tenant must not learn of others.
fn view(context: &HandlerContext<'_>, args: &Args<'_>) -> Result<Option<SentinelView>, ReplyError> {
    if context.session.listener().is_cluster() {
        return Err(ON_CLUSTER_LISTENER);
    }
    let is_own = args.iter().next().is_none_or(|name| name == context.db.name.as_bytes());
    Ok(is_own.then(|| SentinelView::of(context.db, context.session)))
}

pub(super) fn master_address(
    context: &HandlerContext<'_>,
    args: &Args<'_>,
    reply: &mut ReplyWriter<'_>,
) -> HandlerResult {
    match view(context, args)? {
        Some(SentinelView { master, .. }) => {
            reply.array(2);
            reply.bulk(master.host.as_bytes());
            reply.bulk_integer(master.port.into());
        }
        None => reply.null_array(),
    }
    Ok(())
}

/// `SENTINEL MASTER name`, and `SENTINEL MASTERS`, which has no arguments and replies with a list.
pub(super) fn master(
    context: &HandlerContext<'_>,
    args: &Args<'_>,
    reply: &mut ReplyWriter<'_>,
) -> HandlerResult {
    let view = view(context, args)?.ok_or(NO_SUCH_MASTER)?;
    if args.is_empty() {
        reply.array(1);
    }
    let voters = view.replicas.len() + 1;
    let fields = [
        ("name", context.db.name.clone()),
        ("flags", "master".to_owned()),
        ("role-reported", "master".to_owned()),
        ("config-epoch", context.db.process.router.map().epoch.0.to_string()),
        ("num-slaves", view.replicas.len().to_string()),
        ("num-other-sentinels", view.sentinels.len().to_string()),
        ("quorum", (voters / 2 + 1).to_string()),
    ];
    describe(&view.master, &fields, reply);
    Ok(())
}

pub(super) fn replicas(
    context: &HandlerContext<'_>,
    args: &Args<'_>,
    reply: &mut ReplyWriter<'_>,
) -> HandlerResult {
    let SentinelView { master, replicas, .. } = view(context, args)?.ok_or(NO_SUCH_MASTER)?;
    reply.array(replicas.len());
    for replica in &replicas {
        let fields = [
            ("name", format!("{}:{}", replica.host, replica.port)),
            ("flags", flags("slave", replica)),
            ("role-reported", "slave".to_owned()),
            ("master-link-status", if replica.lost { "err" } else { "ok" }.to_owned()),
            ("master-host", master.host.clone()),
            ("master-port", master.port.to_string()),
            ("slave-priority", "100".to_owned()),
        ];
        describe(replica, &fields, reply);
    }
    Ok(())
}

pub(super) fn sentinels(
    context: &HandlerContext<'_>,
    args: &Args<'_>,
    reply: &mut ReplyWriter<'_>,
) -> HandlerResult {
    let sentinels = view(context, args)?.ok_or(NO_SUCH_MASTER)?.sentinels;
    reply.array(sentinels.len());
    for sentinel in &sentinels {
        describe(sentinel, &[("name", sentinel.id.clone()), ("flags", flags("sentinel", sentinel))], reply);
    }
    Ok(())
}

fn flags(role: &str, node: &AdvertisedNode) -> String {
    if node.lost { format!("s_down,{role},disconnected") } else { role.to_owned() }
}

/// Writes the fields of an instance. As in Redis, all values are strings, and the address follows the first field.
fn describe(node: &AdvertisedNode, fields: &[(&str, String)], reply: &mut ReplyWriter<'_>) {
    let address = [("ip", node.host.clone()), ("port", node.port.to_string()), ("runid", node.id.clone())];
    reply.map(fields.len() + address.len());
    for (name, value) in fields.iter().take(1).chain(&address).chain(fields.iter().skip(1)) {
        reply.bulk(name.as_bytes());
        reply.bulk(value.as_bytes());
    }
}

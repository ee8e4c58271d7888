//! Redis administration commands: their equivalents here, or errors that point to the alternative.

use std::sync::Arc;

use meridian_command::{Args, ProxyCommand, REDIS_VERSION, ReplyError, ReplyWriter};

use super::{HandlerContext, HandlerOutcome, HandlerResult};
use crate::{Replication, cluster::nodes::ClusterNodes};

/// The error for an unsupported command, which says how the task is done here instead.
pub(super) fn unsupported(command: ProxyCommand) -> ReplyError {
    use ProxyCommand as C;
    ReplyError::new(match command {
        C::Shutdown => {
            "ERR stop a process with the signal TERM; it transfers the leadership of its shards first"
        }
        C::Replicaof | C::Slaveof => {
            "ERR this cluster replicates its own data and cannot be a replica of another server: \
             'meridian import redis://HOST:PORT' copies that server's keys"
        }
        C::ClusterReplicate | C::ClusterMeet => {
            "ERR replicas are placed by the cluster: add a node with 'meridian start --join HOST:PORT'"
        }
        C::Failover | C::ClusterFailover => {
            "ERR failover is automatic when a node stops or fails; 'meridian status' shows the leaders"
        }
        C::ClusterForget | C::ClusterReset => {
            "ERR membership is managed by the cluster; 'meridian node remove' decommissions a node"
        }
        C::ClusterBumpepoch | C::ClusterSetConfigEpoch => {
            "ERR the epoch is the version of the cluster map, which only the cluster itself changes"
        }
        C::Bgrewriteaof => "ERR there is no append-only file to rewrite: logs are compacted automatically",
        C::Migrate | C::RestoreAsking => {
            "ERR keys are moved by the cluster; to take one elsewhere, DUMP it here and RESTORE it there"
        }
        C::ModuleLoad | C::ModuleLoadex | C::ModuleUnload => {
            "ERR no modules can be loaded: MODULE LIST shows those whose commands are built in"
        }
        _ => "ERR slots are placed by the cluster; 'meridian status' shows where they are",
    })
}

/// The error for a command whose effect would reach beyond the client's database.
pub(super) fn for_administrators() -> ReplyError {
    ReplyError::new("NOPERM this command is for users of the database default, who administrate the cluster")
}

/// REPLICAOF. Only `NO ONE` succeeds, as a no-op: the cluster never replicates another server.
pub(super) fn replica_of(
    command: ProxyCommand,
    args: &Args<'_>,
    reply: &mut ReplyWriter<'_>,
) -> HandlerResult {
    if !args[0].eq_ignore_ascii_case(b"NO") || !args[1].eq_ignore_ascii_case(b"ONE") {
        return Err(unsupported(command));
    }
    reply.ok();
    Ok(())
}

/// Lists the modules whose commands are built in, the way Redis lists modules that were not loaded from a file.
pub(super) fn modules(db: &crate::DatabaseState, reply: &mut ReplyWriter<'_>) {
    let modules: Vec<_> = meridian_command::modules(db.process.router.table().format()).collect();
    reply.array(modules.len());
    for module in modules {
        reply.map(4);
        reply.bulk(b"name");
        reply.bulk(module.name.as_bytes());
        reply.bulk(b"ver");
        reply.integer(i64::from(module.version));
        reply.bulk(b"path");
        reply.bulk(b"");
        reply.bulk(b"args");
        reply.array(0);
    }
}

/// ROLE. Offsets are Raft log indexes, except those of Redis replicas, as in the `replication` section of INFO.
pub(super) fn role(context: &HandlerContext<'_>) -> HandlerOutcome {
    let db = Arc::clone(context.db);
    let protocol = context.session.protocol();
    let cluster_nodes = ClusterNodes::with_roles(&db, context.session);
    HandlerOutcome::Async(Box::pin(async move {
        let only = cluster_nodes.as_ref().map(ClusterNodes::own_shards);
        let mut replication = db.cluster.contents(only).await.replication;
        replication.list_for(cluster_nodes.as_ref(), &db);
        let Replication { last_index, replicas, unlisted: _ } = replication;
        let mut bytes = Vec::new();
        let mut reply = ReplyWriter::new(&mut bytes, protocol);
        if let Some(master) = cluster_nodes.as_ref().and_then(ClusterNodes::own_master) {
            reply.array(5);
            reply.bulk(b"slave");
            reply.bulk(master.host.as_bytes());
            reply.integer(i64::from(master.port));
            reply.bulk(if master.lost { b"connect".as_slice() } else { b"connected" });
            reply.integer(last_index.cast_signed());
            return bytes;
        }
        reply.array(3);
        reply.bulk(b"master");
        reply.integer(last_index.cast_signed());
        reply.array(replicas.len());
        for replica in replicas {
            reply.array(3);
            reply.bulk(replica.host.as_bytes());
            reply.bulk(replica.port.to_string().as_bytes());
            reply.bulk(replica.matched.to_string().as_bytes());
        }
        bytes
    }))
}

/// LOLWUT. Draws meridians as seen from above a pole.
pub(super) fn lolwut(context: &HandlerContext<'_>, reply: &mut ReplyWriter<'_>) -> HandlerResult {
    const RADIUS: i32 = 8;
    let mut text = String::new();
    for y in -RADIUS..=RADIUS {
        for x in -2 * RADIUS..=2 * RADIUS {
            let across = f64::from(x) / 2.0;
            let down = f64::from(y);
            let distance = across.hypot(down);
            let hours = down.atan2(across) * 12.0 / std::f64::consts::PI;
            let on_meridian = (hours / 2.0 - (hours / 2.0).round()).abs() * distance < 0.45;
            text.push(match distance {
                distance if distance > f64::from(RADIUS) + 0.4 => ' ',
                distance if distance > f64::from(RADIUS) - 0.6 => 'o',
                _ if on_meridian => '.',
                _ => ' ',
            });
        }
        text.truncate(text.trim_end().len());
        text.push('\n');
    }
    let version = &context.db.process.identity.version;
    text.push_str(&format!("\nRedis ver. {REDIS_VERSION}, as meridian ver. {version}\n"));
    reply.verbatim("txt", text.as_bytes());
    Ok(())
}

/// MONITOR. Streams all further commands to this connection.
///
/// # Errors
/// Fails inside a transaction, where the replies of other commands are still pending.
pub(super) fn monitor(context: &mut HandlerContext<'_>) -> Result<HandlerOutcome, ReplyError> {
    if context.session.executes() {
        return Err(ReplyError::new("ERR MONITOR isn't allowed for DENY BLOCKING client"));
    }
    let db = Arc::clone(context.db);
    let output = Arc::clone(context.output);
    let id = context.session.id();
    // Monitor lines must not overtake the reply.
    output.hold();
    let monitoring = db.diagnostics.monitors.add(id, &output);
    context.session.monitor(monitoring);
    Ok(HandlerOutcome::Push(Box::pin(std::future::ready(b"+OK\r\n".to_vec()))))
}

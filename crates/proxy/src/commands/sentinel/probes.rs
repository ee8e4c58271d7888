//! INFO, ROLE and COMMAND on a Sentinel listener. They need no login, so they show nothing of the process's load or data.

use meridian_command::{Args, ProxyCommand, REDIS_VERSION, ReplyWriter, introspect};

use crate::{
    cluster::sentinel::{SENTINEL_COMMANDS, SentinelView, is_sentinel_command, visible},
    commands::{HandlerContext, HandlerResult},
};

/// Answers a command whose reply differs on a Sentinel listener. `None` for any other command.
pub(in crate::commands) fn answer(
    context: &mut HandlerContext<'_>,
    command: ProxyCommand,
    args: &Args<'_>,
    reply: &mut ReplyWriter<'_>,
) -> Option<HandlerResult> {
    context.session.handshake.note(command, args);
    let all = SENTINEL_COMMANDS.map(str::as_bytes);
    // An empty name is that of no command.
    let names: Vec<&[u8]> = if args.is_empty() {
        all.to_vec()
    } else {
        args.iter().map(|name| if has_command(name) { name } else { b"" }).collect()
    };
    match command {
        ProxyCommand::Info => info(context, args, reply),
        ProxyCommand::Role => role(context, reply),
        ProxyCommand::Command | ProxyCommand::CommandInfo => {
            return Some(introspect::info(Args::new(&names), reply));
        }
        ProxyCommand::CommandDocs => return Some(introspect::docs(Args::new(&names), reply)),
        ProxyCommand::CommandCount => reply.unsigned(all.len() as u64),
        ProxyCommand::CommandList => {
            return Some(introspect::list_of(*args, reply, |spec| has_command(spec.name.as_bytes())));
        }
        _ => return None,
    }
    Some(Ok(()))
}

/// Whether a Sentinel has the command or subcommand, which is written as `CLIENT|ID`.
fn has_command(name: &[u8]) -> bool {
    name.split(|byte| *byte == b'|').next().is_some_and(is_sentinel_command)
}

fn role(context: &HandlerContext<'_>, reply: &mut ReplyWriter<'_>) {
    let names = visible(context.db, context.session);
    reply.array(2);
    reply.bulk(b"sentinel");
    reply.array(names.len());
    for name in names.keys() {
        reply.bulk(name.as_bytes());
    }
}

fn info(context: &HandlerContext<'_>, args: &Args<'_>, reply: &mut ReplyWriter<'_>) {
    let is_wanted = |section: &str| {
        let names = [section, "default", "all", "everything"];
        args.is_empty()
            || args.iter().any(|arg| names.iter().any(|name| arg.eq_ignore_ascii_case(name.as_bytes())))
    };
    let sections =
        [is_wanted("server").then(|| server(context)), is_wanted("sentinel").then(|| sentinel(context))];
    let sections: Vec<String> = sections.into_iter().flatten().collect();
    reply.verbatim("txt", sections.join("\r\n").as_bytes());
}

fn server(context: &HandlerContext<'_>) -> String {
    format!(
        "# Server\r\nredis_version:{REDIS_VERSION}\r\nredis_mode:sentinel\r\narch_bits:{}\r\nrun_id:{}\r\ntcp_port:{}\r\n\
         uptime_in_seconds:{}\r\nmeridian_version:{}\r\n",
        usize::BITS,
        context.db.cluster.summary().id,
        context.session.client().local_address.port(),
        context.db.stats.started.elapsed().as_secs(),
        context.db.process.identity.version,
    )
}

fn sentinel(context: &HandlerContext<'_>) -> String {
    let views = SentinelView::all(context.db, context.session);
    let masters = views.iter().filter_map(|view| Some((view, view.described_master()?)));
    let mut text = format!(
        "# Sentinel\r\nsentinel_masters:{}\r\nsentinel_tilt:0\r\nsentinel_tilt_since_seconds:-1\r\n\
         sentinel_running_scripts:0\r\nsentinel_scripts_queue_length:0\r\nsentinel_simulate_failure_flags:0\r\n",
        masters.clone().count()
    );
    for (place, (view, master)) in masters.enumerate() {
        text += &format!(
            "master{place}:name={},status={},address={}:{},slaves={},sentinels={}\r\n",
            view.name,
            if master.lost { "sdown" } else { "ok" },
            master.host,
            master.port,
            view.followers,
            view.sentinels.len() + 1,
        );
    }
    text
}

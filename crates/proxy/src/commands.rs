//! Dispatches the commands that the client's own process answers.
//!
//! There is one function per command and one exhaustive match. A handler writes its reply at once, or returns a future
//! if the reply depends on other tasks or nodes. The connection decides [what it waits for](crate::connection).

mod acl;
mod administration;
mod client;
mod cluster;
pub(crate) mod config;
mod consistency;
mod debug;
pub(crate) mod fieldsets;
mod handshake;
mod hot_keys;
mod info;
mod kill;
mod latency;
pub(crate) mod limits;
mod memory;
mod pause;
mod pubsub;
mod remote_clients;
mod saving;
mod script;
pub(crate) mod search;
mod sentinel;
mod slot_stats;
mod slow_log;
mod sync;
mod time;
mod tracking;
mod transactions;
mod wait;

use std::{pin::Pin, sync::Arc};

use futures_util::future::BoxFuture;
use meridian_command::{Args, ProxyCommand, ReplyError, ReplyWriter, introspect};

use meridian_router::pubsub::{ChannelSpace, Message};

use crate::{DatabaseState, cluster::sentinel::role, connection::Output, session::Session};
pub use info::ProcessStats;
pub(crate) use sync::SyncOptions;

pub(crate) use pubsub::{message_of, unsubscribe_moved};

/// The state available to a handler besides its arguments.
pub(crate) struct HandlerContext<'a> {
    pub(crate) session: &'a mut Session,
    pub(crate) db: &'a Arc<DatabaseState>,
    /// The connection's output.
    pub(crate) output: &'a Arc<Output>,
    /// The first word of the call, as it was sent.
    pub(crate) called: &'a [u8],
    /// A future that must complete before the reply is sent.
    pub(crate) late: Option<BoxFuture<'static, ()>>,
}

/// The result of a handler.
pub(crate) enum HandlerOutcome {
    /// The reply is written.
    Done,
    /// The reply is written; the connection is to be closed once it is sent.
    Close,
    /// The future yields the reply.
    Async(Pin<Box<dyn Future<Output = Vec<u8>> + Send>>),
    /// The future's output is sent even if the client has turned replies off. Held-back push messages follow it.
    Push(Pin<Box<dyn Future<Output = Vec<u8>> + Send>>),
    /// The connection publishes the message in its turn, and replies with the number of its receivers.
    Publish(Message),
}

/// The result of a synchronous handler: either it has written its reply, or the error is the reply.
type HandlerResult = Result<(), ReplyError>;

/// Executes an admitted command; `args` are the arguments after its name.
pub(crate) fn execute(
    context: &mut HandlerContext<'_>,
    command: ProxyCommand,
    args: &Args<'_>,
    reply: &mut ReplyWriter<'_>,
) -> HandlerOutcome {
    answer(context, command, args, reply).unwrap_or_else(|error| {
        reply.error(&error);
        HandlerOutcome::Done
    })
}

#[expect(clippy::too_many_lines, reason = "one line per command")]
fn answer(
    context: &mut HandlerContext<'_>,
    command: ProxyCommand,
    args: &Args<'_>,
    reply: &mut ReplyWriter<'_>,
) -> Result<HandlerOutcome, ReplyError> {
    use ProxyCommand as C;
    if context.session.listener().is_sentinel()
        && let Some(answered) = sentinel::probes::answer(context, command, args, reply)
    {
        return answered.map(|()| HandlerOutcome::Done);
    }
    if matches!(command, C::Info | C::Role) {
        role::note(context.session, context.db);
    }
    match command {
        C::Ping => handshake::ping(context, args, reply)?,
        C::Hello => return handshake::hello(context, args, reply),
        C::Auth => handshake::auth(context, args, reply)?,
        C::Echo => handshake::echo(args, reply)?,
        C::Select => handshake::select(context, args, reply)?,
        C::Quit => return Ok(handshake::quit(reply)),
        C::Reset => handshake::reset(context, reply)?,
        C::ClientId => client::id(context, reply)?,
        C::ClientInfo => client::info(context, reply)?,
        C::ClientList => return client::list(context, args, reply),
        C::ClientSetname => client::set_name(context, args, reply)?,
        C::ClientGetname => client::get_name(context, reply)?,
        C::ClientSetinfo => client::set_info(context, args, reply)?,
        C::ClientKill => return kill::kill(context, args, reply),
        C::ClientReply => client::replies(context, args, reply)?,
        C::ClientNoEvict => client::no_evict(context, args, reply)?,
        C::ClientNoTouch => client::no_touch(context, args, reply)?,
        C::ClientCapa => reply.ok(),
        C::HimportPrepare | C::HimportDiscard | C::HimportDiscardall => {
            context.session.fieldsets.execute(command, args, reply)?;
        }
        C::Command => introspect::all(*args, reply)?,
        C::CommandCount => introspect::count(*args, reply)?,
        C::CommandList => introspect::list(*args, reply)?,
        C::CommandInfo => introspect::info(*args, reply)?,
        C::CommandDocs => introspect::docs(*args, reply)?,
        C::CommandGetkeys => introspect::keys(*args, reply)?,
        C::CommandGetkeysandflags => introspect::keys_and_flags(*args, reply)?,
        C::Info => return Ok(info::info(context, args, reply)),
        C::ScriptDebug => script::debug(args, reply)?,
        C::FtCreate
        | C::FtAlter
        | C::FtDropindex
        | C::FtAliasadd
        | C::FtAliasupdate
        | C::FtAliasdel
        | C::FtList
        | C::FtInfo
        | C::FtSearch
        | C::FtAggregate
        | C::FtHybrid
        | C::FtTagvals
        | C::FtCursorRead
        | C::FtCursorDel => return search::execute(context, command, args, reply),
        C::Time => time::time(reply)?,
        C::ConfigGet => return Ok(config::get(context, args, reply)),
        C::ConfigSet => return config::set(context, args, reply),
        C::ConfigResetstat => return Ok(config::reset_statistics(context)),
        C::ConfigRewrite => config::rewrite()?,
        C::Debug if !context.db.is_first() => return Err(administration::for_administrators()),
        C::Debug => return debug::debug(context, args, reply),
        C::ClusterKeyslot => cluster::key_slot(args, reply)?,
        C::ClusterInfo => cluster::info(context, reply)?,
        C::ClusterMyid => cluster::my_id(context, reply)?,
        C::ClusterMyshardid => cluster::my_shard_id(context, reply)?,
        C::ClusterNodes => cluster::nodes(context, reply)?,
        C::ClusterSlots => return Ok(cluster::slots(context, reply)),
        C::ClusterShards => cluster::shards(context, reply)?,
        C::ClusterSlotStats => return slot_stats::slot_stats(context, args),
        C::ClusterReplicas | C::ClusterSlaves => cluster::replicas(context, args, reply)?,
        C::ClusterCountFailureReports => cluster::failure_reports(context, args, reply)?,
        // A no-op: every process can reach all keys.
        C::Asking => {
            reply.ok();
        }
        C::Readonly => consistency::read_only(context, reply)?,
        C::Readwrite => consistency::read_write(context, reply)?,
        C::ClientConsistency => return consistency::consistency(context, args, reply),
        C::Wait => return wait::wait(context, args),
        C::ClientTracking => return tracking::tracking(context, args),
        C::ClientCaching => tracking::caching(context, args, reply)?,
        C::ClientIdempotency => client::idempotency(context, args, reply)?,
        C::ClientMaintNotifications => client::maintenance_notifications(context, args, reply)?,
        C::ClientGetredir => tracking::redirection(context, reply)?,
        C::ClientTrackinginfo => tracking::info(context, reply)?,
        C::ClientUnblock => return client::unblock(context, args),
        C::Waitaof => return wait::wait_on_disk(context, args),
        C::Multi => transactions::multi(context, reply)?,
        C::Discard => transactions::discard(context, reply)?,
        C::Unwatch => transactions::forget_watched(context, reply)?,
        C::Exec | C::Watch => unreachable!("the connection sees to {}", command.spec().name),
        C::Subscribe => return pubsub::subscribe(context, ChannelSpace::Channels, args),
        C::Unsubscribe => return Ok(pubsub::unsubscribe(context, ChannelSpace::Channels, args)),
        C::Psubscribe => return pubsub::subscribe(context, ChannelSpace::Patterns, args),
        C::Punsubscribe => return Ok(pubsub::unsubscribe(context, ChannelSpace::Patterns, args)),
        C::Ssubscribe => return pubsub::subscribe(context, ChannelSpace::ShardChannels, args),
        C::Sunsubscribe => return Ok(pubsub::unsubscribe(context, ChannelSpace::ShardChannels, args)),
        C::Publish | C::Spublish => {
            return Ok(HandlerOutcome::Publish(message_of(context.db, command, args)));
        }
        C::PubsubChannels => return pubsub::channels(context, ChannelSpace::Channels, args, reply),
        C::PubsubShardchannels => return pubsub::channels(context, ChannelSpace::ShardChannels, args, reply),
        C::PubsubNumsub => {
            return Ok(pubsub::subscriber_counts(context, ChannelSpace::Channels, args, reply));
        }
        C::PubsubShardnumsub => {
            return Ok(pubsub::subscriber_counts(context, ChannelSpace::ShardChannels, args, reply));
        }
        C::PubsubNumpat => return Ok(pubsub::pattern_count(context)),
        C::SlowlogGet => slow_log::get(context, args, reply)?,
        C::SlowlogLen => slow_log::len(context, reply)?,
        C::SlowlogReset => slow_log::reset(context, reply)?,
        C::HotkeysStart => return hot_keys::start(context, args, reply),
        C::HotkeysStop => return Ok(hot_keys::stop(context, reply)),
        C::HotkeysReset => return Ok(hot_keys::reset(context, reply)),
        C::HotkeysGet => return Ok(hot_keys::get(context, reply)),
        C::SentinelGetMasterAddrByName => sentinel::master_address(context, args, reply)?,
        C::SentinelMaster => sentinel::master(context, args, reply)?,
        C::SentinelMasters => sentinel::masters(context, reply)?,
        C::SentinelCkquorum => sentinel::check_quorum(context, args, reply)?,
        C::SentinelMyid => sentinel::my_id(context, reply)?,
        C::SentinelReplicas | C::SentinelSlaves => sentinel::replicas(context, args, reply)?,
        C::SentinelSentinels => sentinel::sentinels(context, args, reply)?,
        C::LatencyLatest => latency::latest(context, reply)?,
        C::LatencyHistory => latency::history(context, args, reply)?,
        C::LatencyReset => latency::reset(context, args, reply)?,
        C::LatencyGraph => latency::graph(context, args, reply)?,
        C::LatencyDoctor => return Ok(latency::doctor(context, reply)),
        C::LatencyHistogram => latency::histogram(context, args, reply)?,
        C::Monitor => return administration::monitor(context),
        C::MemoryStats => return Ok(memory::stats(context, reply)),
        C::MemoryDoctor => memory::doctor(context, reply)?,
        C::MemoryPurge => memory::purge(reply)?,
        C::MemoryMallocStats => memory::allocator(reply)?,
        C::ClientPause => pause::pause(context, args, reply)?,
        C::ClientUnpause => pause::unpause(context, reply)?,
        C::Lolwut => administration::lolwut(context, reply)?,
        C::Role => return Ok(administration::role(context)),
        C::ClusterSaveconfig => reply.ok(),
        C::Save => return saving::save(context),
        C::Bgsave => saving::save_in_background(context, args, reply)?,
        C::Lastsave => saving::last_save(context, reply)?,
        C::Replconf => sync::configure(context, args, reply)?,
        C::Sync => return sync::sync(context),
        C::Psync => return sync::psync(context, args),
        C::Replicaof | C::Slaveof => administration::replica_of(command, args, reply)?,
        C::Shutdown
        | C::Bgrewriteaof
        | C::Failover
        | C::ModuleLoad
        | C::ModuleLoadex
        | C::ModuleUnload
        | C::Migrate
        | C::RestoreAsking
        | C::ClusterAddslots
        | C::ClusterAddslotsrange
        | C::ClusterBumpepoch
        | C::ClusterDelslots
        | C::ClusterDelslotsrange
        | C::ClusterFailover
        | C::ClusterFlushslots
        | C::ClusterForget
        | C::ClusterMeet
        | C::ClusterReplicate
        | C::ClusterReset
        | C::ClusterSetConfigEpoch
        | C::ClusterSetslot => return Err(administration::unsupported(command)),
        C::ModuleList => administration::modules(context.db, reply),
        // There is no cluster bus, so there are no links to show.
        C::ClusterLinks => {
            reply.array(0);
        }
        C::AclWhoami => acl::who_am_i(context, reply)?,
        C::AclCat => acl::categories(args, reply)?,
        C::AclUsers => acl::users(context, reply)?,
        C::AclList => acl::list(context, reply)?,
        C::AclGetuser => acl::get_user(context, args, reply)?,
        C::AclSetuser => return acl::set_user(context, args),
        C::AclDeluser => return acl::delete_users(context, args),
        C::AclDryrun => acl::dry_run(context, args, reply)?,
        C::AclGenpass => acl::draw_password(args, reply)?,
        C::AclResttoken => acl::rest_token(context, args, reply)?,
        C::AclGentoken => acl::draw_token(args, reply)?,
        C::AclLoad | C::AclSave => acl::file()?,
        C::AclLog => acl::log(context, args, reply)?,
        C::SlowlogHelp
        | C::HotkeysHelp
        | C::SentinelHelp
        | C::LatencyHelp
        | C::MemoryHelp
        | C::ModuleHelp
        | C::AclHelp
        | C::XgroupHelp
        | C::XinfoHelp
        | C::JsonDebugHelp
        | C::FtCursorHelp
        | C::PubsubHelp
        | C::ClientHelp
        | C::CommandHelp
        | C::ConfigHelp
        | C::ClusterHelp
        | C::ObjectHelp
        | C::ScriptHelp
        | C::FunctionHelp => {
            introspect::help(command.spec(), reply);
        }
    }
    Ok(HandlerOutcome::Done)
}

/// `ON` or `OFF`.
fn on_or_off(word: &[u8]) -> Result<bool, ReplyError> {
    if word.eq_ignore_ascii_case(b"on") {
        Ok(true)
    } else if word.eq_ignore_ascii_case(b"off") {
        Ok(false)
    } else {
        Err(ReplyError::SYNTAX)
    }
}

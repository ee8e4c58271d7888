//! Adds a transaction to a batch.

use meridian_command::{Command, EngineCommand, Group, ProxyCommand, wire};
use meridian_router::pubsub::Message;
use meridian_topology::ReadLevel;

use super::{BatchBuilder, CommandContext};
use crate::{
    connection::{
        batch::{ExecReply, PendingReply, ReplySource, capitals},
        order::Reach,
        output::Output,
    },
    follower_read::level::is_follower_readable,
    transaction::PreparedTransaction,
};

impl BatchBuilder {
    /// Adds a transaction whose commands are for shards, or publish these `messages`.
    pub(in crate::connection) fn exec(
        &mut self,
        prepared: &PreparedTransaction,
        messages: Vec<Message>,
        context: CommandContext,
        output: &Output,
    ) {
        self.is_barrier = prepared.queued.iter().any(|queued| queued.command.spec().route.is_about_all());
        if context.remembers {
            let (reads, scripts) = prepared.reads(None);
            self.remember(reads, scripts);
        }
        let command = EngineCommand::ExecuteAll;
        let head = wire::Head { command, protocol: context.protocol, db_index: context.db_index };
        let args = [prepared.conditions.as_slice(), prepared.records.as_slice()];
        self.once.clone_from(&prepared.once);
        self.only_reads = prepared.only_reads;
        let is_readable = wire::commands(&prepared.records).all(is_follower_readable);
        let reads = if is_readable { context.reads } else { ReadLevel::Linearizable };
        let context = CommandContext { manner: prepared.manner(context.manner), reads, ..context };
        let part = prepared.link.map(|link| self.add(link, head, context, args.into_iter()));
        (self.once, self.only_reads) = (None, false);
        self.calls_by_sha |= self.is_spread
            && prepared.queued.iter().any(|queued| queued.command.spec().group == Group::Scripting);
        if prepared.crosses {
            self.reach = Reach::ALL;
        }
        let commands = prepared
            .queued
            .iter()
            .map(|queued| (queued.command, capitals(queued.words().into_iter().take(queued.name))))
            .collect();
        let messages = (!messages.is_empty()).then(|| self.post(messages, output));
        let source = ReplySource::Exec(Box::new(ExecReply { part, messages, commands }));
        let command = Some(Command::Proxy(ProxyCommand::Exec));
        self.slots.push(PendingReply { command, source, silent: false, capitals: 0 });
    }
}

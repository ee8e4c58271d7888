//! The commands of a batch whose replies no shard gives: messages, and queries.

use std::sync::Arc;

use futures_util::future::BoxFuture;
use meridian_command::{Command, ProxyCommand, wire::Replies};
use meridian_router::pubsub::Message;
use parking_lot::Mutex;

use super::BatchBuilder;
use crate::connection::{
    batch::{PartResults, PendingReply, ReadBatch, ReplySource},
    outbox::Post,
    output::Output,
    window::{self, QUERY_PLACE_BYTES},
};

/// The part of a later reply, and the future that gives it.
pub(super) type RunningReply = (usize, BoxFuture<'static, Vec<u8>>);

/// A reply that is neither known at once nor that of a shard.
pub(super) enum LaterReply {
    /// The lock only lets the builder be shared.
    Running(Mutex<BoxFuture<'static, Vec<u8>>>),
    Post(Post),
}

pub(super) async fn answer_later(batch: Arc<ReadBatch>, part: usize, reply: BoxFuture<'static, Vec<u8>>) {
    let mut framed = Vec::new();
    Replies::put(&mut framed, &reply.await);
    batch.later_done(part, Ok(framed.into()));
}

impl BatchBuilder {
    /// Adds a command whose reply a future gives. That runs on its own task once the batch is sent.
    pub(in crate::connection) fn later(&mut self, command: Command, reply: BoxFuture<'static, Vec<u8>>) {
        let spec = command.spec();
        let is_message = matches!(command, Command::Proxy(ProxyCommand::Publish | ProxyCommand::Spublish));
        self.place_bytes += if is_message { window::place_bytes(spec) } else { QUERY_PLACE_BYTES };
        let source = ReplySource::Later(self.later.len());
        self.later.push(LaterReply::Running(Mutex::new(reply)));
        self.slots.push(PendingReply { command: Some(command), source, silent: false, capitals: 0 });
    }

    /// Adds a PUBLISH whose message waits for the replies to the earlier commands.
    pub(in crate::connection) fn publish(&mut self, command: Command, message: Message, output: &Output) {
        let source = ReplySource::Later(self.post(vec![message], output));
        self.slots.push(PendingReply { command: Some(command), source, silent: false, capitals: 0 });
    }

    /// Adds the messages of the next command, and returns their position among the later replies.
    pub(super) fn post(&mut self, messages: Vec<Message>, output: &Output) -> usize {
        let place = window::place_bytes(ProxyCommand::Publish.spec());
        self.place_bytes +=
            messages.iter().map(|one| place + one.channel.len() + one.payload.len()).sum::<usize>();
        let part = self.later.len();
        self.later.push(LaterReply::Post(Post {
            slot: self.slots.len(),
            part,
            messages,
            timeouts: output.timeouts(),
        }));
        part
    }

    /// Gives each later reply a part behind those of the shards. Returns the posts, and the futures with their parts.
    #[inline]
    pub(super) fn take_later(
        &mut self,
        slots: &mut [PendingReply],
        results: &mut PartResults,
    ) -> (Vec<Post>, Vec<RunningReply>) {
        let mut posts = Vec::new();
        let mut running = Vec::new();
        if self.later.is_empty() {
            return (posts, running);
        }
        let first = results.len();
        for slot in slots {
            match &mut slot.source {
                ReplySource::Later(part) => *part += first,
                ReplySource::Exec(exec) => exec.messages.iter_mut().for_each(|part| *part += first),
                ReplySource::Here(_) | ReplySource::Part(_) | ReplySource::Merged(_) => {}
            }
        }
        for later in std::mem::take(&mut self.later) {
            match later {
                LaterReply::Post(post) => posts.push(Post { part: results.len(), ..post }),
                LaterReply::Running(reply) => running.push((results.len(), reply.into_inner())),
            }
            results.push(None);
        }
        (posts, running)
    }
}

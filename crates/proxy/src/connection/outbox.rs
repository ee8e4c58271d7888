//! Publishes a client's messages in their order, each once the commands before it are answered.
//!
//! A subscriber must find the writes that precede a message. The commands behind it need not wait: a subscriber cannot tell
//! them from a slow delivery.

use std::{collections::VecDeque, sync::Arc};

use futures_util::future::join_all;
use meridian_command::{ReplyError, wire::Replies};
use meridian_router::pubsub::{Message, SubscriberCount};

use super::{Output, batch::ReadBatch};
use crate::DatabaseState;

/// Stands for the publisher of a message from an outbox. Its own copy then waits for its replies like a script's message.
const NO_CLIENT: u64 = u64::MAX;

/// The messages of a PUBLISH, or those of a transaction.
#[derive(Debug)]
pub(super) struct Post {
    /// The position of its command in the batch.
    pub(super) slot: usize,
    /// The part that gets the numbers of receivers.
    pub(super) part: usize,
    pub(super) messages: Vec<Message>,
    /// [`Output::timeouts`] when the command was read.
    pub(super) timeouts: u64,
}

/// The reply to a PUBLISH.
pub(super) async fn receivers(count: SubscriberCount) -> Vec<u8> {
    format!(":{}\r\n", count.count().await).into_bytes()
}

/// Sends the posts of a connection as they become due, until it has none.
pub(super) async fn run(output: Arc<Output>, db: Arc<DatabaseState>) {
    loop {
        let mut due = output.due_posts().await;
        let taken = due.len();
        // A write before it may not have been applied.
        let refused: Vec<_> = due.extract_if(.., |(_, post)| post.timeouts != output.timeouts()).collect();
        let messages: Vec<Message> = due.iter().flat_map(|(_, post)| post.messages.iter().cloned()).collect();
        let counts = db.pubsub.hub_client.publish_all(&messages, NO_CLIENT).await;
        // Before the replies, after which the client may switch to another database.
        let is_last = output.end_posts(taken);
        for (batch, post) in refused {
            batch.later_done(post.part, Err(ReplyError::NOT_APPLIED_BEHIND_TIMEOUT));
        }
        tokio::spawn(answer(due, counts));
        if is_last {
            return;
        }
    }
}

async fn answer(posts: Vec<(Arc<ReadBatch>, Post)>, counts: Vec<SubscriberCount>) {
    let mut replies = VecDeque::from(join_all(counts.into_iter().map(receivers)).await);
    for (batch, post) in posts {
        let mut own = Vec::new();
        replies.drain(..post.messages.len()).for_each(|reply| Replies::put(&mut own, &reply));
        batch.later_done(post.part, Ok(own.into()));
    }
}

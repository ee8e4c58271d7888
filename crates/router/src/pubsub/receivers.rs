//! Counts the receivers of channels without sending a message, for scripts that use the reply of `PUBLISH`.
//!
//! The shard names the channels that a run has used, and gets their counts with the next run. That one may use others, as when
//! it takes them from a queue. From the second time on, it therefore also gets all subscriptions of the database, if they fit.

use std::{mem, sync::Arc};

use meridian_command::{
    ReplyError,
    wire::{ChannelCounts, ReceiverCounts, SubscriptionKind},
};
use meridian_proto::pubsub::{
    Message as WireMessage, PublishRequest, Space as WireSpace, pub_sub_service_client::PubSubServiceClient,
};
use meridian_rt::clock::Instant;
use meridian_topology::DatabaseId;

use super::{ChannelSpace, Deliver, RECEIPT_TIMEOUT, client::PUBLISH_SLICE};
use crate::Router;

/// A script fails once its receivers have been counted this often.
const ROUNDS_MAX: u32 = 16;

/// The counts for one program, or for the scripts of one part.
#[derive(Debug, Default)]
pub(crate) struct ReceiverInputs {
    /// The channels that the runs have used.
    channels: ChannelCounts,
    /// The encoded [`ReceiverCounts`].
    encoded: Option<Vec<u8>>,
    /// The times that they were counted for the current command.
    rounds: u32,
}

impl ReceiverInputs {
    /// The encoded counts for the next run, if one has asked for any.
    pub(crate) fn encoded(&self) -> Option<&[u8]> {
        self.encoded.as_deref()
    }

    /// Counts the receivers of the channels that a run has `used`, and again those of earlier runs.
    ///
    /// # Errors
    /// Fails if no node answers.
    pub(crate) async fn count(
        &mut self,
        router: &Router,
        database: DatabaseId,
        used: ChannelCounts,
    ) -> Result<(), ReplyError> {
        let earlier = mem::replace(&mut self.channels, used);
        self.channels.add_all(&earlier);
        let all = self.encoded.is_some().then(ChannelCounts::default);
        let question = ReceiverCounts { asked: self.channels.clone(), all, is_last: false };
        let answer = router.count_receivers(database, &question).await;
        let answer = answer.ok_or(ReplyError::NOT_APPLIED_NO_LEADER)?;
        self.rounds += 1;
        self.encoded = Some(ReceiverCounts { is_last: self.is_last(), ..answer }.encode());
        Ok(())
    }

    /// Keeps the counts for another command or attempt, which may ask for further ones.
    pub(crate) fn begin_command(&mut self) {
        if self.is_last() {
            self.encoded = None;
        }
        self.rounds = 0;
    }

    /// Whether the next run fails if it needs further counts.
    pub(crate) fn is_last(&self) -> bool {
        self.rounds >= ROUNDS_MAX
    }
}

impl Router {
    /// Asks the hub of this process, or else that of the first node that answers.
    async fn count_receivers(
        &self,
        database: DatabaseId,
        question: &ReceiverCounts,
    ) -> Option<ReceiverCounts> {
        if let Some(hub) = self.hub() {
            return Some(hub.count_receivers(database, question).await);
        }
        let request = PublishRequest { message: Some(wire(database, question)), later: Vec::new() };
        let mut nodes: Vec<_> = self.map().nodes.keys().copied().collect();
        let spread = |node: u64| meridian_rt::random::mix(self.served().process() ^ node);
        nodes.sort_by_cached_key(|node| (self.is_lost(*node), self.is_distant(*node), spread(node.0)));
        for channel in nodes.into_iter().filter_map(|node| self.channel(node)) {
            let mut client = PubSubServiceClient::new(channel);
            let asked = tokio::time::timeout(RECEIPT_TIMEOUT * 2, client.publish(request.clone()));
            if let Ok(Ok(response)) = asked.await {
                return ReceiverCounts::decode(&response.into_inner().answer);
            }
        }
        None
    }
}

impl From<SubscriptionKind> for ChannelSpace {
    fn from(kind: SubscriptionKind) -> ChannelSpace {
        match kind {
            SubscriptionKind::Channel => ChannelSpace::Channels,
            SubscriptionKind::ShardChannel => ChannelSpace::ShardChannels,
            SubscriptionKind::Pattern => ChannelSpace::Patterns,
        }
    }
}

impl From<ChannelSpace> for SubscriptionKind {
    fn from(space: ChannelSpace) -> SubscriptionKind {
        match space {
            ChannelSpace::Channels => SubscriptionKind::Channel,
            ChannelSpace::ShardChannels => SubscriptionKind::ShardChannel,
            ChannelSpace::Patterns => SubscriptionKind::Pattern,
        }
    }
}

/// The message that carries a question.
pub(super) fn wire(database: DatabaseId, question: &ReceiverCounts) -> WireMessage {
    WireMessage {
        space: WireSpace::Channels.into(),
        census: true,
        payload: question.encode().into(),
        database: database.0,
        ..WireMessage::default()
    }
}

/// The question of a message, if it asks for the receivers of a script's channels.
pub fn receivers_question(message: &WireMessage) -> Option<ReceiverCounts> {
    message.census.then(|| ReceiverCounts::decode(&message.payload)).flatten()
}

/// Answers a question for the subscribers of this process.
pub(super) async fn count_here(
    here: Arc<dyn Deliver>,
    database: DatabaseId,
    question: &ReceiverCounts,
) -> ReceiverCounts {
    let all = question.all.as_ref().and_then(|_| here.subscriptions(database));
    let mut asked = ChannelCounts::default();
    for_each_channel(question, |space, channel| {
        asked.add(space.into(), channel, here.receivers(database, space, channel));
    })
    .await;
    ReceiverCounts { asked, all, is_last: false }
}

/// Visits the channels of a question, and yields meanwhile, because each may be matched with many patterns.
pub(super) async fn for_each_channel(question: &ReceiverCounts, mut visit: impl FnMut(ChannelSpace, &[u8])) {
    let channels: Vec<_> = question.asked.iter().collect();
    let mut yielded = Instant::now();
    for (kind, channel, _) in channels {
        visit(kind.into(), channel);
        if yielded.elapsed() >= PUBLISH_SLICE {
            tokio::task::yield_now().await;
            yielded = Instant::now();
        }
    }
}

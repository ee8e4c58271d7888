//! Serves a node's pub/sub hub over gRPC: other processes subscribe, publish and query each other through it.

use std::{
    pin::Pin,
    sync::Arc,
    task::{Context, Poll},
};

use futures_util::Stream;
use meridian_proto::pubsub::{
    Interests, Messages, NamesRequest, NamesResponse, PublishRequest, PublishResponse, Space as WireSpace,
    pub_sub_service_server::{PubSubService, PubSubServiceServer},
};
use meridian_router::{
    limits::MESSAGE_BYTES,
    pubsub::{ChannelSpace, Hub, HubRegistration, Message, receivers_question},
};
use meridian_topology::DatabaseId;
use tonic::{Request, Response, Status, Streaming};

/// Creates the pub/sub service for `hub`.
pub(crate) fn service(hub: Arc<Hub>) -> PubSubServiceServer<impl PubSubService> {
    PubSubServiceServer::new(PubSubHandler { hub })
        .max_decoding_message_size(MESSAGE_BYTES)
        .max_encoding_message_size(MESSAGE_BYTES)
}

struct PubSubHandler {
    hub: Arc<Hub>,
}

#[tonic::async_trait]
impl PubSubService for PubSubHandler {
    type FollowStream = HubStream;

    async fn follow(&self, request: Request<Streaming<Interests>>) -> Result<Response<HubStream>, Status> {
        Ok(Response::new(HubStream { following: self.hub.follow(), interests: request.into_inner() }))
    }

    async fn publish(&self, request: Request<PublishRequest>) -> Result<Response<PublishResponse>, Status> {
        let PublishRequest { message, later } = request.into_inner();
        let message = message.ok_or_else(|| Status::invalid_argument("no message"))?;
        if message.space() == WireSpace::Processes {
            let asking = self.hub.ask(&message.channel, &message.payload);
            return Ok(Response::new(asking.answer().await.into()));
        }
        if let Some(question) = receivers_question(&message) {
            let answer =
                self.hub.count_receivers(DatabaseId(message.database), &question).await.encode().into();
            return Ok(Response::new(PublishResponse { answer, ..PublishResponse::default() }));
        }
        let mut pending = Vec::new();
        for message in [message].into_iter().chain(later) {
            let space = known(ChannelSpace::of_wire(message.space()))?;
            let database = DatabaseId(message.database);
            pending.push(if message.census {
                self.hub.census(database, space, &message.channel)
            } else {
                self.hub.publish(
                    &Message { database, space, channel: message.channel, payload: message.payload },
                    0,
                )
            });
        }
        let mut later_counts =
            futures_util::future::join_all(pending.into_iter().map(|one| one.count())).await;
        let count = later_counts.remove(0);
        Ok(Response::new(PublishResponse { count, later_counts, ..PublishResponse::default() }))
    }

    async fn names(&self, request: Request<NamesRequest>) -> Result<Response<NamesResponse>, Status> {
        let request = request.into_inner();
        let database = DatabaseId(request.database);
        let space = request.space();
        if space == WireSpace::Processes {
            return Ok(Response::new(NamesResponse { names: self.hub.processes() }));
        }
        let space = known(ChannelSpace::of_wire(space))?;
        Ok(Response::new(NamesResponse { names: self.hub.names(database, space).into_iter().collect() }))
    }
}

fn known(space: Option<ChannelSpace>) -> Result<ChannelSpace, Status> {
    space.ok_or_else(|| Status::invalid_argument("unknown pub/sub channel namespace"))
}

/// An open subscription stream. Polling it for messages also applies the subscription changes that the remote process
/// sent.
pub(crate) struct HubStream {
    following: HubRegistration,
    interests: Streaming<Interests>,
}

impl Stream for HubStream {
    type Item = Result<Messages, Status>;

    fn poll_next(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<Self::Item>> {
        let this = &mut *self;
        loop {
            match Pin::new(&mut this.interests).poll_next(cx) {
                Poll::Ready(Some(Ok(interests))) => this.following.change(interests),
                Poll::Ready(Some(Err(_)) | None) => return Poll::Ready(None),
                Poll::Pending => break,
            }
        }
        this.following.poll_take(cx).map(|messages| messages.map(Ok))
    }
}

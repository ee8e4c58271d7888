use std::pin::Pin;

use bytes::Bytes;
use futures_util::Stream;
use meridian_proto::exec::{
    AwaitReplicasRequest, AwaitReplicasResponse, EndScriptsRequest, EndScriptsResponse, HotKeysRequest,
    HotKeysResponse, RunningFunctionRequest, RunningFunctionResponse, ShareRatesRequest, ShareRatesResponse,
    StatisticsRequest, StatisticsResponse,
    exec_service_server::{ExecService, ExecServiceServer},
};
use meridian_rt::net;
use tonic::{Response, Status};

use super::*;
use crate::limits::PIECE_BYTES;

/// A node that reads no requests until `reads` is set, and answers each request with its length.
struct Node {
    reads: watch::Receiver<bool>,
}

#[tonic::async_trait]
impl ExecService for Node {
    type ExecStream = Pin<Box<dyn Stream<Item = Result<ExecResponses, Status>> + Send>>;
    type ReadReplicaStream = stream::Empty<Result<ExecResponse, Status>>;

    async fn exec(
        &self,
        request: Request<Streaming<ExecRequests>>,
    ) -> Result<Response<Self::ExecStream>, Status> {
        let state = (self.reads.clone(), request.into_inner());
        let answers = stream::unfold(state, |(mut reads, mut requests)| async move {
            reads.wait_for(|reads| *reads).await.ok()?;
            let message = requests.message().await.transpose()?;
            let answers = message.map(|message| ExecResponses {
                responses: message.requests.into_iter().map(length).collect(),
                clock_us: 0,
            });
            Some((answers, (reads, requests)))
        });
        Ok(Response::new(Box::pin(answers)))
    }

    async fn statistics(
        &self,
        _: Request<StatisticsRequest>,
    ) -> Result<Response<StatisticsResponse>, Status> {
        Err(Status::unimplemented("not asked here"))
    }

    async fn await_replicas(
        &self,
        _: Request<AwaitReplicasRequest>,
    ) -> Result<Response<AwaitReplicasResponse>, Status> {
        Err(Status::unimplemented("not asked here"))
    }

    async fn read_replica(
        &self,
        _: Request<ExecRequest>,
    ) -> Result<Response<Self::ReadReplicaStream>, Status> {
        Err(Status::unimplemented("not asked here"))
    }

    async fn share_rates(
        &self,
        _: Request<ShareRatesRequest>,
    ) -> Result<Response<ShareRatesResponse>, Status> {
        Err(Status::unimplemented(""))
    }

    async fn hot_keys(&self, _: Request<HotKeysRequest>) -> Result<Response<HotKeysResponse>, Status> {
        Err(Status::unimplemented("not asked here"))
    }

    async fn running_function(
        &self,
        _: Request<RunningFunctionRequest>,
    ) -> Result<Response<RunningFunctionResponse>, Status> {
        Err(Status::unimplemented("not asked here"))
    }

    async fn end_scripts(
        &self,
        _: Request<EndScriptsRequest>,
    ) -> Result<Response<EndScriptsResponse>, Status> {
        Err(Status::unimplemented("not asked here"))
    }
}

fn length(request: ExecRequest) -> ExecResponse {
    ExecResponse {
        ticket: request.ticket,
        shard: request.shard,
        status: ExecStatus::Done.into(),
        replies: Bytes::copy_from_slice(&request.commands.len().to_le_bytes()),
        ..ExecResponse::default()
    }
}

struct Events {
    address: String,
    answers: mpsc::UnboundedSender<(u64, usize)>,
}

impl PeerEvents for Events {
    fn answered(&self, _: ShardId, ticket: u64, outcome: BatchOutcome, _: LeaderReport) {
        let BatchOutcome::Done(length) = outcome else { panic!("{outcome:?}") };
        let length = usize::from_le_bytes(length[..].try_into().unwrap());
        self.answers.send((ticket, length)).unwrap();
    }

    fn touched(&self, _: ShardId, _: Vec<TouchedKeys>) {}

    fn lost(&self, _: NodeId) {
        panic!("the stream broke");
    }

    fn address(&self, _: NodeId) -> Option<String> {
        Some(self.address.clone())
    }

    fn cluster(&self) -> ClusterId {
        ClusterId(1)
    }
}

struct World {
    peer: Arc<ExecStream>,
    reads: watch::Sender<bool>,
    answers: mpsc::UnboundedReceiver<(u64, usize)>,
    _events: Arc<Events>,
}

async fn world() -> World {
    let (reads, receiver) = watch::channel(false);
    let listener = net::TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = listener.local_addr().unwrap().to_string();
    let node = ExecServiceServer::new(Node { reads: receiver }).max_decoding_message_size(MESSAGE_BYTES);
    tokio::spawn(net::server().add_service(node).serve_with_incoming(net::incoming(listener)));
    let (sender, answers) = mpsc::unbounded_channel();
    let events = Arc::new(Events { address, answers: sender });
    let weak: Weak<dyn PeerEvents> = Arc::downgrade(&events) as _;
    World { peer: ExecStream::spawn(NodeId(1), Dialer::direct(), weak), reads, answers, _events: events }
}

fn request(ticket: u64, shard: u32, length: usize) -> ExecRequest {
    let commands = vec![0; length].into();
    ExecRequest { ticket, shard, session: 1, count: 1, commands, ..ExecRequest::default() }
}

#[tokio::test(start_paused = true)]
async fn a_node_that_reads_late_gets_every_small_request() {
    const REQUESTS: u64 = 200_000;
    // The clock stands still while a blocking task runs. On a busy machine, the keepalive would otherwise close the stream.
    let (_running, ended) = std::sync::mpsc::channel::<()>();
    tokio::task::spawn_blocking(move || ended.recv());
    let mut world = world().await;
    for ticket in 0..REQUESTS {
        assert!(world.peer.send(request(ticket, 1, 1)));
        // Yield, so that each request gets its own message.
        tokio::task::yield_now().await;
    }
    world.reads.send(true).unwrap();
    for ticket in 0..REQUESTS {
        assert_eq!(world.answers.recv().await, Some((ticket, 1)));
    }
}

#[tokio::test]
async fn a_probe_that_times_out_is_unregistered() {
    let world = world().await;
    let probe = tokio::time::timeout(Duration::from_millis(20), world.peer.probe(ShardId(1)));
    assert!(probe.await.is_err(), "the node reads no requests");
    assert!(world.peer.probes.lock().is_empty());
}

#[tokio::test]
async fn a_large_request_is_cut_and_lets_another_shard_pass() {
    let mut world = world().await;
    world.reads.send(true).unwrap();
    assert!(world.peer.send(request(1, 1, 2 * PIECE_BYTES + 1)) && world.peer.send(request(2, 2, 1)));
    for answer in [(2, 1), (1, PIECE_BYTES), (1, PIECE_BYTES), (1, 1)] {
        assert_eq!(world.answers.recv().await, Some(answer));
    }
}

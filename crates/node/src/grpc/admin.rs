//! Serves the admin gRPC service: cluster setup, membership, heartbeats, the cluster map and administrators' commands.

mod databases;
mod inspections;
mod keys;
mod nodes;
mod recovery;
mod reports;
mod usage;

use std::{collections::BTreeSet, pin::Pin, sync::Arc, time::Duration};

use futures_util::{Stream, StreamExt};
use meridian_admin::ErrorKind;
use meridian_audit::{Audit, Event};
use meridian_meta::{control, plan::Members, state::CommandRejection};
use meridian_proto::{
    admin::{
        AnnounceRequest, AnnounceResponse, AwaitEpochRequest, AwaitEpochResponse, BreakRequest,
        BreakResponse, BrowseBackupsRequest, BrowseBackupsResponse, ChangeDatabaseRequest,
        ChangeDatabaseResponse, ChangeReplicasRequest, ChangeReplicasResponse, ChangeUsersRequest,
        ChangeUsersResponse, ForecastSplitRequest, ForecastSplitResponse, GoOnAloneRequest,
        GoOnAloneResponse, HealRequest, HealResponse, InitRequest, InitResponse, InspectRequest,
        InspectResponse, JoinRequest, JoinResponse, KeyStatusRequest, KeyStatusResponse,
        ListDatabasesRequest, ListDatabasesResponse, ListDecisionsRequest, ListDecisionsResponse,
        ListEventsRequest, ListEventsResponse, ListNodesRequest, ListNodesResponse, ListReplicasRequest,
        ListReplicasResponse, ListUsageRequest, ListUsageResponse, MoveDatabaseRequest, MoveDatabaseResponse,
        PredictDrainRequest, PredictDrainResponse, PredictPlacementRequest, PredictPlacementResponse,
        ProbeBackupsRequest, ProbeBackupsResponse, ReadAuditRequest, ReadAuditResponse, RecordRestoreRequest,
        RecordRestoreResponse, ReportLoadRequest, ReportLoadResponse, ReportRequest, ReportResponse,
        ReportUsageRequest, ReportUsageResponse, RotateKeyRequest, RotateKeyResponse, SetNodeStateRequest,
        SetNodeStateResponse, ShardFenceRequest, ShardFenceResponse, StatusRequest, StatusResponse,
        TestSettingRequest, TestSettingResponse, TransferLeaderRequest, TransferLeaderResponse,
        WatchMapRequest, WatchMapResponse, admin_service_server::AdminService,
    },
    convert::bytes_of_u128,
    meta::{self, command::Kind},
};
use meridian_rt::{blocking, clock};
use meridian_topology::{
    AuthorError, ChangeDatabaseError, ChangeUsersError, JobError, MuteError, NodeId, NodeInfo, ShardId,
};
use tonic::{Code, Request, Response, Status};

use crate::{
    InitError,
    cluster_map::{poll, serve},
    drills,
    grpc::{
        access::GrpcCaller,
        cluster_id::{self, OnMismatch},
        peers::AdminClient,
    },
    health::{heartbeat, status},
    lifecycle::{decommission, membership},
    member::Member,
    node::NodeProcess,
};
pub(crate) use inspections::InspectionQueue;

/// The longest that an `AwaitEpoch` call waits for a map.
const AWAIT_EPOCH_TIMEOUT_MAX: Duration = Duration::from_secs(30);
/// The most characters of a refusal. It may quote the request, and travels in a header, whose size is limited.
const REFUSAL_CHARS_MAX: usize = 600;

/// Handles admin calls, both before and after the process has joined a cluster.
pub(crate) struct AdminHandler(pub(crate) Arc<NodeProcess>);

impl AdminHandler {
    fn member(&self) -> Result<Arc<Member>, Status> {
        let member = self.0.member.borrow().clone();
        member.ok_or_else(|| {
            ErrorKind::NotApplied.attach(Status::unavailable("this process belongs to no cluster yet"))
        })
    }

    /// Records `event` in the audit log, runs `work`, and records its outcome.
    async fn audited<T>(
        &self,
        event: Event,
        work: impl Future<Output = Result<T, Status>>,
    ) -> Result<Response<T>, Status> {
        audited(&self.0.options.audit, event, work).await.map(Response::new)
    }
}

/// Records `event` in the audit log, runs `work`, and records its outcome.
///
/// # Errors
/// Those of `work`. Also fails, without running `work`, if the audit log cannot be written.
pub(crate) async fn audited<T>(
    audit: &Audit,
    event: Event,
    work: impl Future<Output = Result<T, Status>>,
) -> Result<T, Status> {
    record(audit, event.clone()).await?;
    let result = work.await;
    let failure = result.as_ref().err();
    let uncertain = failure.is_some_and(|status| ErrorKind::of(status) == ErrorKind::Unknown);
    audit.conclude(Event { uncertain, ..event.ended(failure.map(|status| status.message().to_owned())) });
    result
}

async fn record(audit: &Audit, event: Event) -> Result<(), Status> {
    audit.record(vec![event]).await.map_err(|error| Status::failed_precondition(error.to_string()))
}

/// Rejects a request unless its `claimed` cluster id is that of this node.
fn known_cluster(member: &Member, claimed: &[u8]) -> Result<(), Status> {
    cluster_id::check(member.cluster, claimed, OnMismatch::FailedPrecondition)
        .map_err(|status| ErrorKind::WrongCluster.attach(status))
}

/// Whether the doctor may have a finding about the user's expiry.
fn expires_soon(user: &meta::User) -> bool {
    let soon_ms = clock::wall_ms() + meridian_rt::net::tls::WARNING_DAYS_MAX.unsigned_abs() * 86_400_000;
    user.token.as_ref().and_then(|token| token.expires_ms).is_some_and(|expires_ms| expires_ms <= soon_ms)
}

/// Converts a control plane error to a gRPC status, whose code and [`ErrorKind`] tell the client whether to retry.
fn refused(error: control::ControlError) -> Status {
    let kind = match &error {
        control::ControlError::NotLeader(_) | control::ControlError::NoQuorum(_) => ErrorKind::NotApplied,
        control::ControlError::Unknown => ErrorKind::Unknown,
        control::ControlError::Refused(CommandRejection::Databases(ChangeDatabaseError::Unknown(_))) => {
            ErrorKind::NotFound
        }
        control::ControlError::Refused(CommandRejection::Databases(ChangeDatabaseError::Exists(_))) => {
            ErrorKind::Exists
        }
        control::ControlError::Refused(
            CommandRejection::Job(JobError::Unknown)
            | CommandRejection::Mute(MuteError::Database(_) | MuteError::NotMuted),
        ) => ErrorKind::NotFound,
        control::ControlError::Refused(CommandRejection::Job(
            JobError::Busy(_) | JobError::TooMany | JobError::Ended,
        )) => ErrorKind::Exists,
        control::ControlError::Refused(CommandRejection::Author(AuthorError::Outlives { .. })) => {
            ErrorKind::Denied
        }
        control::ControlError::Refused(CommandRejection::Author(_)) => ErrorKind::Revoked,
        control::ControlError::Refused(_)
        | control::ControlError::UpgradeIncomplete(_)
        | control::ControlError::NoRoom(_) => ErrorKind::Invalid,
    };
    // Another node would not find a quorum either, so the code does not invite a failover.
    let is_final = kind.is_refusal() || matches!(error, control::ControlError::NoQuorum(_));
    let code = if is_final { Code::FailedPrecondition } else { Code::Unavailable };
    kind.attach(Status::new(code, error.to_string().chars().take(REFUSAL_CHARS_MAX).collect::<String>()))
}

#[tonic::async_trait]
impl AdminService for AdminHandler {
    async fn init(&self, request: Request<InitRequest>) -> Result<Response<InitResponse>, Status> {
        let InitRequest { shards, replication, .. } = *request.get_ref();
        let made = self.0.init(shards, replication).await;
        if made.is_ok() {
            // Only success is audited: a caller that waits for other nodes retries this call many times.
            record(&self.0.options.audit, GrpcCaller::of(&request).event("init", "", Vec::new()).ended(None))
                .await?;
        }
        Ok(Response::new(match made {
            Ok((cluster, node, nodes_up)) => InitResponse {
                cluster: bytes_of_u128(cluster.0),
                node: node.0,
                nodes_up,
                ..InitResponse::default()
            },
            Err(InitError::Member(cluster)) => {
                let map = self
                    .0
                    .member
                    .borrow()
                    .as_ref()
                    .map(|member| member.current_map.map())
                    .unwrap_or_default();
                let shards = map.shards.keys().filter(|shard| **shard != ShardId::META).count();
                InitResponse {
                    cluster: bytes_of_u128(cluster.0),
                    node: 0,
                    existed: true,
                    shards: shards.try_into().unwrap_or(u32::MAX),
                    replication: map.replication,
                    nodes_up: 0,
                }
            }
            Err(error @ InitError::Undecided(_)) => return Err(Status::unavailable(error.to_string())),
            Err(error) => return Err(Status::failed_precondition(error.to_string())),
        }))
    }

    async fn join(&self, request: Request<JoinRequest>) -> Result<Response<JoinResponse>, Status> {
        let member = self.member()?;
        let request = request.into_inner();
        if let (Some(node), Some(control)) = (&request.node, member.control())
            && control.group().leadership().borrow().ready
        {
            nodes::check_address(&member, &node.address).await?;
        }
        let kind = Kind::AddNode(meta::AddNode { node: request.node.clone(), token: request.token.clone() });
        let proposed = match member.control() {
            Some(control) => control.propose(kind).await,
            None => Err(control::ControlError::NotLeader(None)),
        };
        match proposed {
            Ok(applied) => {
                let node = applied.node.ok_or_else(|| Status::internal("meta assigned no node id"))?;
                let control =
                    member.control().ok_or_else(|| Status::unavailable("the meta replica is closed"))?;
                let map = Arc::clone(&control.map().borrow());
                let map = status::map_message(&map);
                Ok(Response::new(JoinResponse { node: node.0, map: Some(map) }))
            }
            // The joining process knows only this address, so forward the call instead of redirecting.
            Err(control::ControlError::NotLeader(_)) => member.remote_meta_leader()?.join(request).await,
            Err(error) => Err(refused(error)),
        }
    }

    async fn announce(
        &self,
        request: Request<AnnounceRequest>,
    ) -> Result<Response<AnnounceResponse>, Status> {
        let member = self.member()?;
        let request = request.into_inner();
        known_cluster(&member, &request.cluster)?;
        let mut recorded = false;
        if let Some(node) = request.node {
            decommission::check(&member.current_map.map(), NodeId(node.id))?;
            member.current_map.learn(&NodeInfo::from(node.clone()));
            recorded = member.record_node(node).await.map_err(refused)?;
        }
        let nodes = member.current_map.map().nodes.values().map(meta::Node::from).collect();
        Ok(Response::new(AnnounceResponse { cluster: bytes_of_u128(member.cluster.0), nodes, recorded }))
    }

    type WatchMapStream = Pin<Box<dyn Stream<Item = Result<WatchMapResponse, Status>> + Send>>;

    async fn watch_map(
        &self,
        request: Request<WatchMapRequest>,
    ) -> Result<Response<Self::WatchMapStream>, Status> {
        let member = self.member()?;
        let caller = GrpcCaller::of(&request);
        let mut request = request.into_inner();
        if !request.cluster.is_empty() {
            known_cluster(&member, &request.cluster)?;
        }
        if !caller.may_change() {
            // The digest of a resumed map would let the caller test guesses of the secrets that it must not see.
            request.since_epoch = 0;
        }
        let maps = serve::messages(Arc::clone(&member.current_map), &request);
        let maps = maps.take_until(member.tasks.stopped()).map(move |mut next| {
            let changed = next.delta.iter_mut().flat_map(|delta| &mut delta.changed);
            changed
                .flat_map(|map| &mut map.databases)
                .filter(|one| request.omits_users && one.id != 0)
                .for_each(|one| one.users.retain(expires_soon));
            let changed = next.delta.iter_mut().flat_map(|delta| &mut delta.changed);
            for map in changed {
                caller.redact_map(map);
            }
            Ok(next)
        });
        Ok(Response::new(Box::pin(maps)))
    }

    async fn status(&self, request: Request<StatusRequest>) -> Result<Response<StatusResponse>, Status> {
        let process = Arc::clone(&self.0);
        let of_node = request.get_ref().of_node;
        let status = match of_node {
            Some(node) => Box::pin(nodes::status_of(&*self.member()?, NodeId(node))).await?,
            // Blocks on the replicas, each of which may be applying a long entry.
            None => blocking::offload(move || status::of(&process)).await,
        };
        Ok(Response::new(status))
    }

    /// Handles a node's heartbeat to the meta leader.
    async fn report(&self, request: Request<ReportRequest>) -> Result<Response<ReportResponse>, Status> {
        let member = self.member()?;
        let request = request.into_inner();
        known_cluster(&member, &request.cluster)?;
        decommission::check(&member.current_map.map(), NodeId(request.node))?;
        match member.control() {
            Some(control) => {
                let clock = member.shards.clock();
                let conditions = &member.local_replicas.conditions;
                heartbeat::answer(&control, clock, conditions, request).await
            }
            None => Ok(heartbeat::not_here(member.meta_leader(), member.shards.clock())),
        }
    }

    async fn change_users(
        &self,
        request: Request<ChangeUsersRequest>,
    ) -> Result<Response<ChangeUsersResponse>, Status> {
        let member = self.member()?;
        let request = GrpcCaller::signed(request, |request| &mut request.authors);
        known_cluster(&member, &request.cluster)?;
        let change = request.change.ok_or_else(|| Status::invalid_argument("the request changes nothing"))?;
        let result = match member.control() {
            Some(control) => control.for_authors(&request.authors).propose(Kind::ChangeUsers(change)).await,
            None => Err(control::ControlError::NotLeader(member.meta_leader())),
        };
        let epoch = member.control().map_or(0, |control| control.map().borrow().epoch.0);
        let nothing = ChangeUsersResponse { leader: 0, accepted: false, conflict: false, epoch };
        match result {
            Ok(applied) => Ok(ChangeUsersResponse { accepted: true, epoch: applied.epoch.0, ..nothing }),
            Err(control::ControlError::NotLeader(leader)) => {
                Ok(ChangeUsersResponse { leader: leader.map_or(0, |leader| leader.0), ..nothing })
            }
            Err(control::ControlError::Refused(
                CommandRejection::Users(ChangeUsersError::Changed)
                | CommandRejection::Author(AuthorError::UserChanged),
            )) => Ok(ChangeUsersResponse { conflict: true, ..nothing }),
            Err(error) => Err(refused(error)),
        }
        .map(Response::new)
    }

    async fn await_epoch(
        &self,
        request: Request<AwaitEpochRequest>,
    ) -> Result<Response<AwaitEpochResponse>, Status> {
        let member = self.member()?;
        let caller = GrpcCaller::of(&request);
        let request = request.into_inner();
        known_cluster(&member, &request.cluster)?;
        // The fetch presents the cluster's credentials, so only their holder may name its address.
        if caller.is_node() {
            poll::learn_from(&member.current_map, &member.peers, &request).await;
        }
        if let Some(proxy) = request.proxy
            && caller.may_change()
        {
            member.proxies.record_poll(proxy, caller.remote().address);
        }
        let mut maps = member.current_map.watch();
        let limit = Duration::from_millis(request.timeout_ms).min(AWAIT_EPOCH_TIMEOUT_MAX);
        let there = async {
            // Cannot fail: the member keeps the sender alive.
            drop(maps.wait_for(|map| map.epoch.0 >= request.epoch).await);
            if request.with_proxies {
                member.proxies.confirmed(request.epoch).await;
            }
        };
        // A timeout is not an error: the response carries the current epochs either way.
        let _ = tokio::time::timeout(limit, there).await;
        let proxies = if request.with_proxies { member.proxies.all() } else { Vec::new() };
        Ok(Response::new(AwaitEpochResponse {
            epoch: member.current_map.map().epoch.0,
            node: member.id.0,
            proxies,
            leads: member.shards.led().iter().map(|shard| shard.id().0).collect(),
        }))
    }

    async fn record_restore(
        &self,
        request: Request<RecordRestoreRequest>,
    ) -> Result<Response<RecordRestoreResponse>, Status> {
        let caller = GrpcCaller::of(&request);
        let RecordRestoreRequest { backup, database, ended, error } = request.into_inner();
        // A restore has many steps, some of which may have been applied.
        let event = Event {
            uncertain: ended && error.is_some(),
            ..caller.event("backup restore", &database, vec![backup])
        };
        record(&self.0.options.audit, if ended { event.ended(error) } else { event }).await?;
        Ok(Response::new(RecordRestoreResponse {}))
    }

    async fn probe_backups(
        &self,
        request: Request<ProbeBackupsRequest>,
    ) -> Result<Response<ProbeBackupsResponse>, Status> {
        let member = self.member()?;
        let caller = GrpcCaller::of(&request);
        let request = request.into_inner();
        known_cluster(&member, &request.cluster)?;
        if request.node != member.id.0 {
            return Err(Status::failed_precondition(format!("this is node {}", member.id)));
        }
        let probe = member.backup_probe.get().ok_or_else(|| Status::unavailable("this node is starting"))?;
        let event = caller.event("backup probe", "", vec![request.destination.clone()]);
        self.audited(event, async { probe(request).await.map_err(Status::failed_precondition) }).await
    }

    async fn test_setting(
        &self,
        request: Request<TestSettingRequest>,
    ) -> Result<Response<TestSettingResponse>, Status> {
        let member = self.member()?;
        let event = GrpcCaller::of(&request).event("setting test", "", vec![request.get_ref().name.clone()]);
        let TestSettingRequest { cluster, name, value } = request.into_inner();
        let setting = meridian_topology::ClusterSetting::named(&name)
            .ok_or_else(|| Status::invalid_argument("no such setting"))?;
        known_cluster(&member, &cluster)?;
        let test = member.setting_test.get().ok_or_else(|| Status::unavailable("this node is starting"))?;
        self.audited(event, async { Ok(TestSettingResponse { failure: test(setting, value).await.err() }) })
            .await
    }

    async fn change_database(
        &self,
        request: Request<ChangeDatabaseRequest>,
    ) -> Result<Response<ChangeDatabaseResponse>, Status> {
        let member = self.member()?;
        let caller = GrpcCaller::of(&request);
        let request = GrpcCaller::signed(request, |request| &mut request.authors);
        if databases::is_report(&request) {
            return databases::change(&member, request).await.map(Response::new);
        }
        let event = databases::describe(&member.current_map.map(), &caller, &request);
        self.audited(event, Box::pin(databases::change(&member, request))).await
    }

    async fn list_databases(
        &self,
        request: Request<ListDatabasesRequest>,
    ) -> Result<Response<ListDatabasesResponse>, Status> {
        let caller = GrpcCaller::of(&request);
        let mut listed = databases::list(&*self.member()?, request.into_inner()).await?;
        caller.redact(&mut listed.databases);
        Ok(Response::new(listed))
    }

    async fn inspect(&self, request: Request<InspectRequest>) -> Result<Response<InspectResponse>, Status> {
        let member = self.member()?;
        known_cluster(&member, &request.get_ref().cluster)?;
        let shows_keys = GrpcCaller::of(&request).may_read_data();
        let turn = self.0.inspecting.turn(request.get_ref().database).await;
        let inspect = move || {
            // The work goes on if the caller gives up, so it holds the turn.
            let _turn = turn;
            let mut response = member.shards.inspect(member.id, request.get_ref(), shows_keys);
            if request.get_ref().with_details && request.get_ref().database.is_none() {
                member.add_journal_facts(&mut response);
                response.refused_splits = reports::refused_splits(&member, shows_keys);
            }
            response
        };
        Ok(Response::new(blocking::offload(inspect).await))
    }

    async fn list_usage(
        &self,
        request: Request<ListUsageRequest>,
    ) -> Result<Response<ListUsageResponse>, Status> {
        usage::list(&*self.member()?, request.into_inner()).await.map(Response::new)
    }

    async fn report_usage(
        &self,
        request: Request<ReportUsageRequest>,
    ) -> Result<Response<ReportUsageResponse>, Status> {
        usage::report(&*self.member()?, request.into_inner()).await.map(Response::new)
    }

    async fn report_load(
        &self,
        request: Request<ReportLoadRequest>,
    ) -> Result<Response<ReportLoadResponse>, Status> {
        usage::report_load(&*self.member()?, request.into_inner()).await.map(Response::new)
    }

    async fn predict_placement(
        &self,
        request: Request<PredictPlacementRequest>,
    ) -> Result<Response<PredictPlacementResponse>, Status> {
        usage::predict(&*self.member()?, request.into_inner()).map(Response::new)
    }

    async fn predict_drain(
        &self,
        request: Request<PredictDrainRequest>,
    ) -> Result<Response<PredictDrainResponse>, Status> {
        reports::predict_drain(&*self.member()?, request.get_ref()).map(Response::new)
    }

    async fn list_events(
        &self,
        request: Request<ListEventsRequest>,
    ) -> Result<Response<ListEventsResponse>, Status> {
        reports::events(&*self.member()?, request.get_ref()).map(Response::new)
    }

    async fn list_decisions(
        &self,
        request: Request<ListDecisionsRequest>,
    ) -> Result<Response<ListDecisionsResponse>, Status> {
        let shows_keys = GrpcCaller::of(&request).may_read_data();
        reports::decisions(&*self.member()?, request.get_ref(), shows_keys).map(Response::new)
    }

    async fn forecast_split(
        &self,
        request: Request<ForecastSplitRequest>,
    ) -> Result<Response<ForecastSplitResponse>, Status> {
        let shows_keys = GrpcCaller::of(&request).may_read_data();
        reports::forecast_split(&*self.member()?, request.get_ref(), shows_keys).await.map(Response::new)
    }

    async fn read_audit(
        &self,
        request: Request<ReadAuditRequest>,
    ) -> Result<Response<ReadAuditResponse>, Status> {
        reports::audit(Arc::clone(&self.0), &*self.member()?, request.into_inner()).await.map(Response::new)
    }

    async fn browse_backups(
        &self,
        request: Request<BrowseBackupsRequest>,
    ) -> Result<Response<BrowseBackupsResponse>, Status> {
        let may_change = GrpcCaller::of(&request).may_change();
        reports::backups(&*self.member()?, request.into_inner(), may_change).await.map(Response::new)
    }

    async fn shard_fence(
        &self,
        request: Request<ShardFenceRequest>,
    ) -> Result<Response<ShardFenceResponse>, Status> {
        databases::shard_fence(&*self.member()?, request.get_ref()).map(Response::new)
    }

    async fn move_database(
        &self,
        request: Request<MoveDatabaseRequest>,
    ) -> Result<Response<MoveDatabaseResponse>, Status> {
        let member = self.member()?;
        let MoveDatabaseRequest { name, to, give_up, .. } = request.get_ref();
        let (command, about) = match give_up {
            true => ("db move --give-up", vec![name.clone()]),
            false => ("db move", vec![name.clone(), format!("shard {to}")]),
        };
        let event = GrpcCaller::of(&request).event(command, name, about);
        let request = GrpcCaller::signed(request, |request| &mut request.authors);
        self.audited(event, databases::relocate(&member, request)).await
    }

    async fn set_node_state(
        &self,
        request: Request<SetNodeStateRequest>,
    ) -> Result<Response<SetNodeStateResponse>, Status> {
        let member = self.member()?;
        let named = request.get_ref();
        let names = named.nodes.iter().map(|node| format!("node {node}")).collect();
        let event = GrpcCaller::of(&request).event(nodes::command(named.state().into()), "", names);
        let request = GrpcCaller::signed(request, |request| &mut request.authors);
        self.audited(event, nodes::set_state(&member, request)).await
    }

    async fn list_nodes(
        &self,
        request: Request<ListNodesRequest>,
    ) -> Result<Response<ListNodesResponse>, Status> {
        nodes::list(&*self.member()?, request.into_inner()).await.map(Response::new)
    }

    async fn list_replicas(
        &self,
        request: Request<ListReplicasRequest>,
    ) -> Result<Response<ListReplicasResponse>, Status> {
        let member = self.member()?;
        known_cluster(&member, &request.into_inner().cluster)?;
        Ok(Response::new(recovery::replicas(&member)))
    }

    /// Forces this node to become the only voter of a shard that has lost its quorum, for `meridian recover`.
    async fn go_on_alone(
        &self,
        request: Request<GoOnAloneRequest>,
    ) -> Result<Response<GoOnAloneResponse>, Status> {
        let member = self.member()?;
        known_cluster(&member, &request.get_ref().cluster)?;
        let names = vec![format!("shard {}", request.get_ref().shard)];
        let event = GrpcCaller::of(&request).event("recover", "", names);
        self.audited(event, recovery::go_on_alone(&member, request.into_inner())).await
    }

    async fn change_replicas(
        &self,
        request: Request<ChangeReplicasRequest>,
    ) -> Result<Response<ChangeReplicasResponse>, Status> {
        let member = self.member()?;
        let request = request.into_inner();
        known_cluster(&member, &request.cluster)?;
        let (shard, group) = member.group(request.shard)?;
        let nodes = |nodes: Vec<u64>| nodes.into_iter().map(NodeId).collect::<BTreeSet<_>>();
        let members = Members { voters: nodes(request.voters), readers: nodes(request.readers) };
        if members.voters.is_empty() {
            return Err(Status::invalid_argument("a group has at least one voter"));
        }
        let passed = member.local_replicas.membership_locks.pass(shard, request.meta_term).await?;
        let group = membership::change_voters(&member.local_replicas, shard, &group, &members).await?;
        drop(passed);
        Ok(Response::new(ChangeReplicasResponse { group: Some(group) }))
    }

    async fn transfer_leader(
        &self,
        request: Request<TransferLeaderRequest>,
    ) -> Result<Response<TransferLeaderResponse>, Status> {
        let member = self.member()?;
        let request = request.into_inner();
        known_cluster(&member, &request.cluster)?;
        let (shard, group) = member.group(request.shard)?;
        let group = membership::transfer(shard, &group, NodeId(request.target)).await?;
        Ok(Response::new(TransferLeaderResponse { group: Some(group) }))
    }

    async fn key_status(
        &self,
        request: Request<KeyStatusRequest>,
    ) -> Result<Response<KeyStatusResponse>, Status> {
        let member = self.member()?;
        keys::check_target(&member, &request.get_ref().cluster, request.get_ref().node)?;
        keys::status(&self.0, member).await.map(Response::new)
    }

    async fn rotate_key(
        &self,
        request: Request<RotateKeyRequest>,
    ) -> Result<Response<RotateKeyResponse>, Status> {
        let member = self.member()?;
        let asked = request.get_ref();
        keys::check_target(&member, &asked.cluster, asked.node)?;
        let command = if asked.plain { "key rotate --plain" } else { "key rotate --data" };
        let event = GrpcCaller::of(&request).event(command, "", vec![format!("node {}", member.id)]);
        let rotate =
            async { keys::rotate(&member, asked.plain).await.map(|data_key| RotateKeyResponse { data_key }) };
        self.audited(event, rotate).await
    }

    /// Injects a fault for `meridian drill`. Without a fault, only checks that this node allows drills.
    async fn r#break(&self, request: Request<BreakRequest>) -> Result<Response<BreakResponse>, Status> {
        let member = self.member()?;
        let asked = request.get_ref();
        known_cluster(&member, &asked.cluster)?;
        let hooks = drills::hooks_for(&self.0, member.id, asked.node)?;
        if let Some(fault) = &asked.fault {
            if !GrpcCaller::of(&request).may_change() {
                self.0
                    .options
                    .audit
                    .conclude(GrpcCaller::of(&request).event("drill", "", Vec::new()).denied());
                return Err(Status::unauthenticated("this needs the role admin"));
            }
            let lasts = drills::duration(asked.for_ms)?;
            let (command, names) = drills::describe(fault, member.id);
            let caller = GrpcCaller::of(&request);
            let begin = async {
                // The guard takes this method for a report.
                if let Some(author) = caller.author() {
                    member.confirm_map().await?;
                    let checked = member.current_map.map().check_author(author, clock::wall_ms());
                    checked.map_err(|error| Status::unauthenticated(error.to_string()))?;
                }
                tracing::warn!(node = %member.id, ?fault, ?lasts, "injecting a fault for a drill");
                drills::begin(&member, hooks, &self.0.faults, fault, lasts)
            };
            self.audited(caller.event(command, "", names), begin).await?;
        }
        Ok(Response::new(BreakResponse { by_setting: hooks.by_setting }))
    }

    async fn heal(&self, request: Request<HealRequest>) -> Result<Response<HealResponse>, Status> {
        let member = self.member()?;
        let asked = request.get_ref();
        known_cluster(&member, &asked.cluster)?;
        drills::hooks_for(&self.0, member.id, asked.node)?;
        let event = GrpcCaller::of(&request).event("drill heal", "", vec![format!("node {}", member.id)]);
        let heal = async {
            self.0.faults.heal();
            Ok(HealResponse {})
        };
        self.audited(event, heal).await
    }
}

impl Member {
    /// Answers a request by `lead` if this node is the meta leader, and otherwise by `forward` to that.
    async fn at_meta_leader<T, F: Future<Output = Result<T, control::ControlError>>, G>(
        &self,
        lead: impl FnOnce(control::Control) -> F,
        forward: impl FnOnce(AdminClient) -> G,
    ) -> Result<T, Status>
    where
        G: Future<Output = Result<Response<T>, Status>>,
    {
        if let Some(control) = self.control() {
            match lead(control).await {
                Err(control::ControlError::NotLeader(_)) => {}
                answer => return answer.map_err(refused),
            }
        }
        Ok(forward(self.remote_meta_leader()?).await?.into_inner())
    }

    fn group(&self, shard: u32) -> Result<(ShardId, meridian_raft::Group), Status> {
        let shard = ShardId(shard);
        let group = self.local_replicas.group(shard);
        Ok((shard, group.ok_or_else(|| Status::not_found(format!("shard {shard} is not open here")))?))
    }
}

//! The operator: runs the commands of the scenario through the admin service, and remembers the state that they ask for.

use std::{
    collections::BTreeMap,
    fmt::Debug,
    sync::{Arc, atomic::Ordering},
    time::Duration,
};

use meridian_proto::{
    MessageLimits,
    admin::{self, ListNodesRequest, Review, SetNodeStateRequest},
    meta,
};
use meridian_router::{Router, RouterOptions};
use meridian_rt::net::Dialer;
use meridian_topology::{
    ClusterMap, DatabaseChange, Limits, Money, MuteChange, NodeId, NodeState, Placement, Prices,
    RegionEndpoints,
};
use parking_lot::Mutex;
use tokio::{
    sync::watch,
    time::{Instant, sleep, sleep_until, timeout},
};

use super::{
    authors, comparisons, remedies, scaling,
    scenario::{CALM, Command},
    world::{World, node_on},
    writer,
};
use crate::{invariants::desired_state::Desired, world::address};

/// How long a node may take to answer.
const RPC_TIMEOUT: Duration = Duration::from_secs(3);
/// How often the cluster is surveyed.
pub(super) const POLL_INTERVAL: Duration = Duration::from_millis(250);

pub(super) type Client = admin::Client;

/// The cluster as the leader of the meta group has described it.
#[derive(Clone)]
pub(super) struct Survey {
    pub(super) map: Arc<ClusterMap>,
    pub(super) review: Review,
}

pub(super) struct Operator {
    pub(super) world: Arc<World>,
    pub(super) router: Arc<Router>,
    pub(super) desired: Desired,
    /// The answer to the last question, if there was one.
    pub(super) survey: Arc<Mutex<Option<Survey>>>,
    /// The names of the databases in the three places.
    names: BTreeMap<usize, String>,
}

/// Runs the commands, follows the remedies, and checks the end.
pub(super) async fn work(world: Arc<World>) -> turmoil::Result {
    let begun = Instant::now();
    let survey = Arc::default();
    let (maps, map) = watch::channel(Arc::default());
    tokio::spawn(look(Arc::clone(&world), maps, Arc::clone(&survey)));
    let router =
        Router::new(RouterOptions { map, local: None, dialer: Dialer::direct(), deadline: RPC_TIMEOUT });
    tokio::spawn(writer::write(Arc::clone(&world), Arc::clone(&router)));
    let mut operator = Operator {
        world: Arc::clone(&world),
        router,
        desired: Desired::default(),
        survey,
        names: BTreeMap::new(),
    };
    for (number, (at, command)) in world.scenario.commands.iter().enumerate() {
        sleep_until(begun + *at).await;
        if Instant::now() < begun + CALM {
            operator.run(number, command.clone()).await;
        }
    }
    sleep_until(begun + CALM).await;
    let end = match Box::pin(remedies::follow(&mut operator)).await {
        Ok(()) => writer::verify(&world, &operator.router).await,
        failed => failed,
    };
    world.has_converged.store(true, Ordering::Relaxed);
    let end = match end {
        Ok(()) => comparisons::verify(&world).await,
        failed => failed,
    };
    end.unwrap_or_else(|violation| world.fail(violation));
    Ok(())
}

pub(super) fn client(host: NodeId) -> Client {
    Client::new(
        Dialer::direct().channel(&address(host)).expect("the address is valid"),
        MessageLimits::DEFAULT,
    )
}

/// The answer, or the reason why none has come.
pub(super) async fn ask<T>(call: impl Future<Output = Result<T, impl Debug>>) -> Result<T, String> {
    let answer = timeout(RPC_TIMEOUT, call).await.map_err(|_| "timeout".to_owned())?;
    // The metadata of a status holds the real date, and traces are compared between runs.
    answer.map_err(|error| format!("{error:?}").split(", metadata:").next().unwrap_or_default().to_owned())
}

/// Surveys the cluster for ever, and stays with a node as long as it answers.
pub(super) async fn look(
    world: Arc<World>,
    maps: watch::Sender<Arc<ClusterMap>>,
    last: Arc<Mutex<Option<Survey>>>,
) {
    for host in world.scenario.hosts().collect::<Vec<_>>().into_iter().cycle() {
        if !world.members.lock().contains_key(&host) {
            sleep(POLL_INTERVAL / 10).await;
            continue;
        }
        let mut client = client(host);
        let request = ListNodesRequest { omits_databases: true, ..ListNodesRequest::default() };
        while let Ok(answer) = ask(client.list_nodes(request.clone())).await {
            let answer = answer.into_inner();
            let Some(map) = answer.map.and_then(|map| ClusterMap::try_from(map).ok()) else { break };
            // The answer lacks the databases. If the map has changed meanwhile, the next answer counts.
            let Some(map) = world.map_at(map.epoch) else { continue };
            if map.epoch >= maps.borrow().epoch && map != *maps.borrow() {
                maps.send_replace(Arc::clone(&map));
            }
            *last.lock() = answer.review.map(|review| Survey { map, review });
            sleep(POLL_INTERVAL).await;
        }
        *last.lock() = None;
        sleep(POLL_INTERVAL).await;
    }
}

impl Operator {
    async fn run(&mut self, number: usize, command: Command) {
        let map = self.router.map();
        if map.nodes.is_empty() {
            return;
        }
        tokio::spawn(scaling::disturb(Arc::clone(&self.world), Arc::clone(&map), number));
        match command {
            Command::Place { database, placement, spread } => {
                let known = self.names.get(&database).filter(|name| map.database_named(name).is_some());
                let name = known.cloned().unwrap_or_else(|| format!("db{number}"));
                self.names.insert(database, name.clone());
                self.world.may_have_few_copies.fetch_or(placement.voters == 1, Ordering::Relaxed);
                let change = create_or_alter(&map, &name, placement.clone(), spread);
                let home = placement.home.clone();
                tokio::spawn(authors::come_and_go(Arc::clone(&self.world), Arc::clone(&self.router), number));
                self.change(name, change, Some((placement, spread))).await;
                if let Some(region) = home {
                    // The consistency check of the meta group compares the replicas' endpoints.
                    let http = format!("https://kv{number}").parse().ok();
                    let change = DatabaseChange::Endpoints {
                        region,
                        endpoints: RegionEndpoints { redis: None, http },
                    };
                    let outcome = self.router.admin().change_database(change).await;
                    self.world.note(format!("the endpoint is to be kv{number}: {outcome:?}"));
                } else {
                    // It also compares their prices, and the usage history that the nodes' heartbeats build.
                    let prices = Prices { region_gb: Money(number as u64), ..Prices::default() };
                    let outcome =
                        self.router.admin().change_database(DatabaseChange::Prices(Some(prices))).await;
                    self.world.note(format!("the price is to be {number}: {outcome:?}"));
                }
                self.name_and_mute(&map, number).await;
            }
            Command::Drop(database) => {
                if let Some(name) = self.names.remove(&database) {
                    self.change(name.clone(), DatabaseChange::Drop { name }, None).await;
                }
            }
            Command::Mark(host, state) => {
                if let Some(node) = node_on(&map, host) {
                    self.mark(&[node], state).await;
                }
            }
        }
    }

    /// The consistency check also compares the replicas' names, mutes, settings and events.
    async fn name_and_mute(&self, map: &ClusterMap, number: usize) {
        let database = map.databases.values().rfind(|one| !one.dropped).map(|one| one.name.clone());
        let mute = MuteChange {
            check: "node_down".to_owned(),
            database,
            seconds: number as u64 + 1,
            reason: String::new(),
        };
        let change = if number.is_multiple_of(2) {
            DatabaseChange::Mute(mute)
        } else {
            DatabaseChange::ClusterName(format!("c{number}"))
        };
        let outcome = self.router.admin().change_database(change).await;
        self.world.note(format!("the name or the mute {number}: {outcome:?}"));
        let value = (!number.is_multiple_of(3)).then(|| number.to_string());
        let setting = DatabaseChange::Setting { name: "trace_one_in".to_owned(), value };
        let outcome = self.router.admin().change_database(setting).await;
        self.world.note(format!("the setting {number}: {outcome:?}"));
    }

    async fn change(&mut self, name: String, change: DatabaseChange, state: Option<(Placement, u32)>) {
        let outcome = self.router.admin().change_database(change).await;
        self.world.note(format!("{name} is to be {state:?}: {outcome:?}"));
        match outcome {
            Ok(_) => self.desired.acknowledged(name, state),
            Err(error) if error.is_refusal() => {}
            Err(_) => self.desired.possible(name, state),
        }
    }

    /// Drains, removes or dismisses nodes. Returns whether a node has confirmed that.
    pub(super) async fn mark(&self, nodes: &[NodeId], state: NodeState) -> bool {
        self.world.may_have_few_copies.fetch_or(state != NodeState::Active, Ordering::Relaxed);
        let request = SetNodeStateRequest {
            nodes: nodes.iter().map(|node| node.0).collect(),
            state: meta::NodeState::from(state).into(),
            ..SetNodeStateRequest::default()
        };
        for host in self.running() {
            let outcome = ask(client(host).set_node_state(request.clone())).await.map(drop);
            self.world.note(format!("{nodes:?} are to be {state:?}, at host {host}: {outcome:?}"));
            if outcome.is_ok() {
                return true;
            }
        }
        false
    }

    /// The hosts on which a node of the cluster runs.
    pub(super) fn running(&self) -> Vec<NodeId> {
        self.world.members.lock().keys().copied().collect()
    }
}

fn create_or_alter(map: &ClusterMap, name: &str, placement: Placement, spread: u32) -> DatabaseChange {
    let known = map.database_named(name);
    let name = name.to_owned();
    match known {
        Some((id, database)) => DatabaseChange::Alter {
            name,
            seen: (id, database.revision),
            limits: None,
            reads: None,
            placement: Some((placement, spread)),
        },
        None => DatabaseChange::Create {
            name,
            limits: Limits::default(),
            users: Vec::new(),
            placement,
            spread,
            reads: Default::default(),
            closed: false,
            quota_by_size: false,
            restore: None,
        },
    }
}

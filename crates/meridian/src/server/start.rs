//! `meridian start`: runs one process of a cluster, as a node, a proxy or both.

mod addresses;

use std::{path::Path, sync::Arc, time::Duration};

use meridian_audit::Audit;
use meridian_node::{
    CacheSize, FaultHooks, Keyring, LogLimits, MapWatcher, Node, NodeOptions, Secrets, StopOrder,
};
use meridian_process::logging;
use meridian_proxy::{AdvertisedTopology, ProcessSettings as ClientSettings};
use meridian_raft::Timing;
use meridian_router::local::{LocalNode, Replicas};
use meridian_rt::{
    disk::{RealDisk, SlowDisk},
    net::Partitions,
};
use meridian_security::{key_reload, key_source::load_backup_keys};
use meridian_server::{
    ServerExit,
    audit_log::{self, AuditLogOptions},
    backup_worker, monitor,
    serve::{ListenAddresses, Proxy, ProxyOptions},
    sockets,
    wan::{NodeRegions, Wan},
};
use meridian_telemetry::{ExportOptions, Telemetry, push, traces};
use meridian_topology::{ClusterMap, Database, Region, Zone};
use tokio::{signal::unix::Signal, sync::watch};
use tokio_util::sync::CancellationToken;

use crate::{
    config::{ClientTopology, Config, ProcessRole, ProtectedMode, secrets_in},
    failure::Failure,
    key,
    security::{audit, tls::Tls},
    server::run::{restart_process, run_server},
    signals,
};

/// The settings and services that a node and a proxy both run with.
struct StartContext<'a> {
    config: &'a Config,
    /// The path of the configuration file; empty if there is none.
    config_file: String,
    tls: &'a Tls,
    telemetry: &'a Telemetry,
    keys: Keyring,
    /// The audit log, whose file is not open yet.
    audit: Audit,
    /// Cancelled by a shutdown signal.
    stop: CancellationToken,
}

/// Runs the process until a signal ends it.
pub(crate) fn run(config: &Config, file: Option<&Path>) -> Result<(), Failure> {
    logging::begin(config.log_format.into(), &config.log, "info")?;
    for (setting, role) in config.without_effect() {
        let role = format!("{role:?}").to_lowercase();
        tracing::warn!("the setting {setting} has no effect: this process does not have the role {role}");
    }
    let file = file.map(|path| path.display().to_string()).unwrap_or_default();
    run_server(config.threads, async |stop| {
        let hangups = signals::hangups().map_err(Failure::running)?;
        let key_hangups = signals::hangups().map_err(Failure::running)?;
        let keys = key::source::load(config).await?;
        let mut tls = Tls::load(config)?;
        if config.drills {
            tls.dialer = tls.dialer.with_cuts(Partitions::default());
        }
        let places = stretch(config, &mut tls)?;
        tls.follow(hangups);
        let telemetry = Telemetry::new(config.has_role(ProcessRole::Proxy), stop.clone());
        telemetry.watch_certificates(tls.credentials());
        if !config.metrics_listen.is_empty() {
            let address = sockets::resolve("metrics_listen", &config.metrics_listen).await?[0];
            telemetry.serve(sockets::listen(address).await?).map_err(Failure::running)?;
        }
        let export = export_options(config);
        let traces = traces::export(&export, &telemetry).map_err(Failure::usage)?;
        push::start(&export, &telemetry).map_err(Failure::usage)?;
        let audit = audit::of(config, keys.clone());
        let context =
            StartContext { config, config_file: file, tls: &tls, telemetry: &telemetry, keys, audit, stop };
        let end = if config.has_role(ProcessRole::Node) {
            run_node(&context, places, key_hangups).await
        } else {
            run_proxy(&context, key_hangups).await
        };
        if let Some(traces) = traces {
            traces.flush().await;
        }
        end
    })
}

fn export_options(config: &Config) -> ExportOptions {
    ExportOptions {
        traces: config.traces.clone(),
        trace_one_in: config.trace_one_in,
        metrics_push: config.metrics_push.clone(),
        metrics_push_interval: config.metrics_push_interval.0,
        region: config.region.clone(),
        zone: config.zone.clone(),
    }
}

/// Opens the audit log. `port` is the client port of a proxy without a node.
async fn open_audit_log(context: &StartContext<'_>, port: Option<u16>) -> Result<(), Failure> {
    let StartContext { config, audit, .. } = context;
    let path = (!config.audit_log.is_empty()).then(|| Path::new(&config.audit_log));
    let options = AuditLogOptions { data: &config.data, path, limit: config.audit_log_size.0, port };
    Ok(audit_log::open(audit, options).await?)
}

/// Lets `hangups` reload the master keys. The audit log must be open, because it records that.
fn reload_keys(context: &StartContext<'_>, hangups: Signal) {
    if let Some(source) = key::source::of(context.config) {
        key_reload::follow(source, &context.keys, &context.audit, hangups);
    }
}

/// Adds the emulated latency of the setting `wan` to the dialer of a node. Returns `None` if there is nothing to
/// emulate.
fn stretch(config: &Config, tls: &mut Tls) -> Result<Option<NodeRegions>, Failure> {
    if config.wan.is_empty() || !config.has_role(ProcessRole::Node) {
        return Ok(None);
    }
    if tls.dialer.tls().is_some() {
        return Err(Failure::usage("wan cannot be used together with node_cert"));
    }
    let wan = Wan::parse(&config.wan, std::slice::from_ref(&config.region))?;
    tracing::warn!("the setting wan is on: latency between regions is emulated");
    let (dialer, places) = wan.stretch(tls.dialer.clone(), &config.region);
    tls.dialer = dialer;
    Ok(Some(places))
}

async fn run_node(
    context: &StartContext<'_>,
    places: Option<NodeRegions>,
    hangups: Signal,
) -> Result<ServerExit, Failure> {
    let StartContext { config, tls, telemetry, keys, audit, .. } = context;
    load_backup_keys(&config.backup_key_file)?;
    let listener = sockets::listen(sockets::resolve("listen", &config.listen).await?[0]).await?;
    let bound = listener.local_addr().map_err(Failure::running)?;
    let address = addresses::of_node(config, bound).await?;
    let clients = if config.has_role(ProcessRole::Proxy) {
        Some(addresses::for_clients(config, &address).await?)
    } else {
        None
    };
    let ordered = watch::Sender::new(None);
    let drills = breakable(tls, &ordered);
    let options = NodeOptions {
        data: config.data.clone(),
        disk: drills.as_ref().map_or_else(|| Arc::new(RealDisk) as _, |drills| Arc::clone(&drills.disk) as _),
        keys: keys.clone(),
        address: address.clone(),
        client_address: clients.as_ref().map(|clients| clients.advertised.usual.clone()).unwrap_or_default(),
        region: Region(config.region.as_str().into()),
        zone: Zone(config.zone.as_str().into()),
        // All nodes may share one `join` list, so it may include this node.
        join: config
            .join
            .iter()
            .filter(|peer| **peer != address && **peer != config.listen)
            .cloned()
            .collect(),
        timing: Timing::at_least(config.round_trip.0),
        dialer: tls.dialer.clone(),
        client_tls: tls.clients.clone(),
        secrets: Secrets::new(
            &secrets_in(&config.cluster_secret).collect::<Vec<_>>(),
            config.cluster_secret_optional,
        ),
        is_protected: config.protected_mode != ProtectedMode::No
            && !bound.ip().to_canonical().is_loopback()
            && config.cluster_secret.is_empty()
            && !tls.dialer.tls().is_some_and(|tls| tls.is_required()),
        limits: LogLimits {
            spool_bytes: config.archive_spool.0,
            backlog_bytes: config.replication_backlog.0,
            key_cache: match config.cache.0 {
                0 => CacheSize::Automatic { nodes: 1 },
                bytes => CacheSize::Bytes(bytes),
            },
            ..LogLimits::default()
        },
        settings: config.cluster_settings(),
        surplus_delay: config.surplus_delay.0,
        audit: audit.clone(),
        drills,
    };
    if config.join.is_empty() {
        tracing::info!(%address, "listening for other nodes");
    } else {
        tracing::info!(%address, join = ?config.join, "listening for other nodes");
    }
    let prepared = Node::prepare(options).await.map_err(Failure::usage)?;
    if let Some(reason) = prepared.incompatibility().await {
        return Err(Failure::usage(format!("{} {reason}", config.data.display())));
    }
    // The last step that can refuse the start, and the first that writes.
    open_audit_log(context, None).await?;
    let node = prepared.start(listener).await.map_err(Failure::usage)?;
    telemetry.watch_node(node.observer());
    reload_keys(context, hangups);
    let result = serve(context, &node, places, clients, ordered.subscribe()).await;
    node.shutdown().await;
    audit.flush().await;
    result
}

/// The hooks with which drills inject faults into this process. `None` unless the setting `drills` is on.
fn breakable(tls: &Tls, ordered: &watch::Sender<Option<StopOrder>>) -> Option<FaultHooks> {
    let ordered = ordered.clone();
    let stop = move |order: StopOrder| {
        if order.graceful {
            ordered.send_replace(Some(order));
            return;
        }
        // The call returns only if the restart failed.
        let failure = restart_process(order.pause);
        tracing::error!(%failure, "a drill failed to restart this process");
    };
    Some(FaultHooks {
        cuts: tls.dialer.cuts()?.clone(),
        disk: Arc::new(SlowDisk::new(Arc::new(RealDisk))),
        stop: Arc::new(stop),
        by_setting: true,
    })
}

/// Serves clients once the node has joined a cluster, until the process must stop or restart.
async fn serve(
    context: &StartContext<'_>,
    node: &Node,
    places: Option<NodeRegions>,
    clients: Option<addresses::ClientAddresses>,
    mut ordered: watch::Receiver<Option<StopOrder>>,
) -> Result<ServerExit, Failure> {
    let StartContext { config, telemetry, stop, .. } = context;
    let member = tokio::select! {
        member = node.member() => member,
        () = stop.cancelled() => return Ok(ServerExit::Stop),
    };
    telemetry.node.get_or_init(|| member.id);
    backup_worker::attach(&member, context.tls.dialer.clone(), &config.data);
    monitor::attach(&member);
    traces::follow_rate(member.map(), config.cluster_settings());
    if let Some(places) = places {
        places.follow(member.map());
    }
    let proxy = match clients {
        Some(clients) => {
            // Wait for a fresh map: a stale one could accept credentials that have been revoked.
            tokio::select! {
                () = member.fresh_map() => {}
                () = stop.cancelled() => return Ok(ServerExit::Stop),
            }
            check_password(config, &member.map().borrow());
            let shards: Arc<dyn Replicas> = Arc::<meridian_node::Shards>::clone(&member.shards);
            let local = Some(LocalNode { id: member.id, replicas: shards });
            let options = proxy_options(context, clients.listen, member.map(), local)?;
            let proxy = Proxy::start(options).await?;
            telemetry.watch_proxy(&proxy.db);
            member.announce_listeners(clients.advertised);
            Some(proxy)
        }
        None => None,
    };
    let result = tokio::select! {
        () = stop.cancelled() => Ok(ServerExit::Stop),
        () = member.to_restart() => Ok(ServerExit::Restart),
        Ok(order) = ordered.wait_for(Option::is_some) => {
            Ok(ServerExit::Pause(order.map(|order| order.pause).unwrap_or_default()))
        }
        task = member.failed() => {
            Err(Failure::running(format!("the internal task {task} has failed. This is a bug; see the log for details")))
        }
        reason = member.incompatibility() => {
            let data = config.data.display();
            Err(Failure::usage(format!("{data} belongs to the cluster {}, but {reason}", member.cluster)))
        }
    };
    let Some(proxy) = proxy else {
        member.hand_over().await;
        return result;
    };
    // A node that has failed cannot serve, so waiting would only prolong the outage.
    let is_planned = matches!(result, Ok(ServerExit::Stop | ServerExit::Pause(_)));
    let drain_at = proxy.withdraw(if is_planned { config.shutdown_delay.0 } else { Duration::ZERO });
    proxy.begin_departure().await;
    // The leaderships go first, so that Sentinel and cluster clients can follow them while this process still serves.
    member.hand_over().await;
    proxy.leave(&member, drain_at).await;
    result
}

async fn run_proxy(context: &StartContext<'_>, hangups: Signal) -> Result<ServerExit, Failure> {
    let StartContext { config, tls, telemetry, keys, audit, stop, .. } = context;
    let listen = addresses::listen(config).await?;
    let dialer = tls.dialer.clone();
    let follower = MapWatcher::start_with_keys(
        Arc::new(RealDisk),
        &config.data,
        keys.clone(),
        config.join.clone(),
        dialer,
    );
    let follower = follower.await.map_err(Failure::usage)?;
    open_audit_log(context, Some(listen.first().port())).await?;
    reload_keys(context, hangups);
    tracing::info!(join = ?config.join, "waiting for the cluster map from a node");
    tokio::select! {
        () = follower.ready() => {}
        () = stop.cancelled() => return Ok(ServerExit::Stop),
    }
    check_password(config, &follower.map().borrow());
    traces::follow_rate(follower.map(), config.cluster_settings());
    follower.serves_at(listen.first());
    let options = proxy_options(context, listen, follower.map(), None)?;
    let proxy = Proxy::start(options).await?;
    telemetry.watch_proxy(&proxy.db);
    stop.cancelled().await;
    tokio::time::sleep_until(proxy.withdraw(config.shutdown_delay.0)).await;
    proxy.drain().await;
    follower.leave().await;
    audit.flush().await;
    Ok(ServerExit::Stop)
}

fn proxy_options(
    context: &StartContext<'_>,
    listen: ListenAddresses,
    map: watch::Receiver<Arc<ClusterMap>>,
    local: Option<LocalNode>,
) -> Result<ProxyOptions, Failure> {
    let StartContext { config, config_file, tls, audit, .. } = context;
    let seconds = |duration: Duration| duration.as_millis().div_ceil(1000).try_into().unwrap_or(u64::MAX);
    Ok(ProxyOptions {
        listen,
        tls: tls.clients.clone(),
        settings: ClientSettings {
            max_clients: config.max_clients,
            timeout_seconds: seconds(config.idle_timeout.0),
            idempotency_seconds: seconds(config.idempotency_window.0),
            max_bulk: config.max_value.0,
            password: config.password.clone(),
            protected_mode: match config.protected_mode {
                ProtectedMode::Yes => Some(true),
                ProtectedMode::No => Some(false),
                ProtectedMode::Auto => None,
            },
            shutdown_timeout_seconds: seconds(config.drain_timeout.0),
            advertised_topology: match config.client_topology {
                ClientTopology::Single => AdvertisedTopology::Single,
                ClientTopology::Leaders => AdvertisedTopology::Leaders,
                ClientTopology::None => AdvertisedTopology::None,
            },
            sentinel_public: config.sentinel_public.clone(),
            trusted_proxies: config.trusted_proxies()?,
            directory: config.data.clone(),
            is_encrypted: context.keys.has_master(),
            ..ClientSettings::default()
        },
        map,
        local,
        region: (config.region != crate::config::DEFAULT_REGION)
            .then(|| Region(config.region.as_str().into())),
        dialer: tls.dialer.clone(),
        command_timeout: config.command_timeout.0,
        config_file: config_file.clone(),
        audit: audit.clone(),
    })
}

/// Warns if the setting `password` is overridden by a user `default` that is stored in the cluster.
fn check_password(config: &Config, map: &ClusterMap) {
    let is_kept = |database: &Database| database.users.contains_key(b"default".as_slice());
    if !config.password.is_empty() && map.databases.values().any(|database| is_kept(database)) {
        tracing::warn!(
            "the setting password has no effect: the user `default` was changed, and the cluster keeps its password"
        );
    }
}

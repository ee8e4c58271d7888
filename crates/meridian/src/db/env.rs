//! `meridian db env` and `rotate`: create credentials, and print them with the addresses of the cluster.

use futures_util::future::try_join_all;
use meridian_admin::{
    NodeClient,
    credentials::{AuthorityNeed, ClientAddresses, ClientEnvironment, Credential, HostOverride},
    regions::all_regions,
};
use meridian_topology::{ClusterMap, Endpoint, Region};
use serde_json::{Map, Value, json};

use super::{
    credentials::{CredentialFlags, add},
    find,
    rotation::Rotation,
};
use crate::{
    cluster::target::{ClusterTarget, RPC_TIMEOUT},
    failure::Failure,
    output,
};

#[derive(Debug, clap::Args)]
pub(super) struct EnvArguments {
    /// Name of the database
    name: String,
    /// Region whose endpoints to print (see `meridian endpoint`). Defaults to the database's home region
    #[arg(long, value_name = "NAME")]
    region: Option<String>,
    /// Address to print instead: a host, HOST:PORT or a URL. Give it twice for different Redis and HTTP addresses
    #[arg(long, value_name = "HOST|URL")]
    host: Vec<HostOverride>,
    /// Print JSON, with the URLs of all regions
    #[arg(long)]
    json: bool,
    #[command(flatten)]
    details: CredentialFlags,
    #[command(flatten)]
    pub(super) target: ClusterTarget,
}

/// Creates and prints a read-write and a read-only credential. With a `rotation`, they replace others.
///
/// The addresses are determined first, so that a mistake in them leaves the credentials unchanged.
pub(super) async fn run(
    seed: &NodeClient,
    arguments: &EnvArguments,
    rotation: Option<&Rotation>,
) -> Result<(), Failure> {
    check_hosts(&arguments.host)?;
    let found = find(seed, &arguments.name).await?;
    let map = seed.leader_view(RPC_TIMEOUT).await?.map;
    let region = match &arguments.region {
        Some(name) => Some(known_region(&map, name)?),
        None => map.client_region(&found.database),
    };
    let mut addresses = ClientAddresses::of(seed, &map, region).await?;
    if addresses.endpoints.iter().next().is_none() && arguments.region.is_none() && region.is_some() {
        // The nodes of the home region may serve no clients.
        addresses = ClientAddresses::of(seed, &map, None).await?;
    }
    addresses.apply(&arguments.host);
    if addresses.endpoints.iter().next().is_none() {
        let place = arguments.region.as_ref().map_or_else(
            || format!("{} serves no clients", seed.address()),
            |region| format!("no node of the region {region} answers and serves clients"),
        );
        return Err(Failure::running(format!(
            "{place}: use --address to select a node that does, or name the address with `meridian endpoint set`"
        )));
    }
    let regions: Vec<_> = if arguments.json { all_regions(&map).into_iter().collect() } else { Vec::new() };
    let regions = regions.into_iter();
    let regions = try_join_all(regions.map(|region| ClientAddresses::of(seed, &map, Some(region)))).await?;

    let full = arguments.details.generate(&found, false)?;
    let read_only = arguments.details.generate(&found, true)?;
    let ended = rotation.map(|rotation| rotation.changes(&found, &full.details.label)).transpose()?;
    add(seed, &found, &[&full, &read_only], ended.unwrap_or_default()).await?;

    note_limits(&map, &addresses);
    let is_elsewhere = |endpoints: &meridian_topology::RegionEndpoints| *endpoints != addresses.endpoints;
    if arguments.region.is_none()
        && !arguments.json
        && map.endpoints.values().any(is_elsewhere)
        && arguments.host.is_empty()
    {
        output::note(
            "an application in another region gets its nearest address with --region NAME, and local reads with --reads session",
        );
    }
    let urls = ClientUrls::of(&addresses, &full);
    let token = full.token();
    let read_only_token = read_only.token();
    let environment = ClientEnvironment {
        redis_url: urls.redis.as_deref(),
        rest_url: urls.rest.as_deref(),
        token: Some(&token),
        read_only_token: Some(&read_only_token),
    };
    if !arguments.json {
        return output::print(&environment.to_dotenv());
    }
    let describe = |addresses: &ClientAddresses| {
        let ClientUrls { redis, rest } = ClientUrls::of(addresses, &full);
        json!({ "region": addresses.region.as_ref().map(Region::to_string), "redis_url": redis, "rest_url": rest })
    };
    let shown = json!({
        "database": arguments.name,
        "region": addresses.region.as_ref().map(Region::to_string),
        "env": environment.variables().map(|(name, value)| (name.to_owned(), Value::from(value))).collect::<Map<_, _>>(),
        "needs_cluster_authority": addresses.authority_need() == AuthorityNeed::Cluster,
        "regions": regions.iter().map(describe).collect::<Value>(),
    });
    output::print(&format!("{shown}\n"))
}

/// Refuses overrides that would be ignored or misread.
fn check_hosts(hosts: &[HostOverride]) -> Result<(), Failure> {
    for (place, host) in hosts.iter().enumerate() {
        let HostOverride::Host(host, None) = host else { continue };
        if host.to_string().parse::<u16>().is_ok() {
            return Err(Failure::usage(format!(
                "--host {host}: a port needs its host, as in kv.example.com:{host}"
            )));
        }
        if place > 0 {
            return Err(Failure::usage(format!(
                "--host {host}: a second address must have a port or be a URL"
            )));
        }
    }
    Ok(())
}

fn known_region<'m>(map: &'m ClusterMap, name: &str) -> Result<&'m Region, Failure> {
    let regions = all_regions(map);
    regions.iter().copied().find(|region| region.to_string() == name).ok_or_else(|| {
        let names: Vec<String> = regions.iter().map(ToString::to_string).collect();
        Failure::running(format!("there is no region \"{name}\", only {}", output::abbreviate_list(&names)))
    })
}

/// The URLs of one region.
struct ClientUrls {
    /// It includes the credential.
    redis: Option<String>,
    rest: Option<String>,
}

impl ClientUrls {
    fn of(addresses: &ClientAddresses, credential: &Credential) -> ClientUrls {
        ClientUrls {
            redis: addresses.endpoints.redis.as_ref().map(|redis| redis.url(&credential.userinfo())),
            rest: addresses.endpoints.http.as_ref().map(Endpoint::to_string),
        }
    }
}

/// Notes on standard error the facts that an application's owner must know about these addresses.
fn note_limits(map: &ClusterMap, addresses: &ClientAddresses) {
    if addresses.endpoints.http.is_none() {
        output::note(
            "the node serves no HTTP clients (see http_listen): the variables for them are left out",
        );
    }
    if addresses.names_one_node && map.nodes.len() > 1 {
        let region = addresses.region.as_ref().map_or_else(|| "REGION".to_owned(), Region::to_string);
        output::note(&format!(
            "this is the address of one node, so the application is down while that node is: name a load balancer with \
             `meridian endpoint set {region} URL…`"
        ));
    }
    let condition = match addresses.authority_need() {
        AuthorityNeed::None => return,
        AuthorityNeed::Cluster => {
            "the nodes present certificates of the cluster's authority, so unless a load balancer presents another"
        }
        AuthorityNeed::Unknown => "if a private authority signed the certificate",
    };
    output::note(&format!(
        "{condition}, applications must trust its ca.crt: start Node.js with NODE_EXTRA_CA_CERTS=/path/to/ca.crt in its \
         environment"
    ));
}

//! `meridian endpoint`: sets, lists and removes the public endpoints of regions.

use meridian_admin::{
    ClusterClient,
    regions::{EndpointDescription, RegionDescription},
};
use meridian_topology::{DatabaseChange, Endpoint, Region, RegionEndpoints};
use serde_json::json;

use super::target::ClusterTarget;
use crate::{failure::Failure, output, process};

#[derive(Debug, clap::Args)]
pub(crate) struct EndpointArguments {
    #[command(subcommand)]
    verb: EndpointVerb,
}

#[derive(Debug, clap::Subcommand)]
enum EndpointVerb {
    /// Replace the addresses that `meridian db env` prints for a region, usually those of its load balancer
    Set {
        /// Name of the region
        region: String,
        /// A redis:// or rediss:// URL for Redis clients, an http:// or https:// URL for HTTP clients, or one of each
        #[arg(required = true, value_name = "URL", num_args = 1..=2)]
        urls: Vec<Endpoint>,
        #[command(flatten)]
        target: ClusterTarget,
    },
    /// List the regions with their endpoints and round-trip times
    List {
        /// Print JSON
        #[arg(long)]
        json: bool,
        #[command(flatten)]
        target: ClusterTarget,
    },
    /// Remove the endpoints of a region
    Remove {
        /// Name of the region
        region: String,
        #[command(flatten)]
        target: ClusterTarget,
    },
}

pub(crate) fn run(EndpointArguments { verb }: &EndpointArguments) -> Result<(), Failure> {
    process::run_client(async {
        match verb {
            EndpointVerb::Set { region, urls, target } => {
                let mut endpoints = RegionEndpoints::default();
                for url in urls {
                    if let Some(other) = endpoints.of_mut(url.protocol).replace(url.clone()) {
                        return Err(Failure::usage(format!(
                            "{other} and {url} are for the same clients: a region has one endpoint per protocol"
                        )));
                    }
                }
                let urls: Vec<String> = endpoints.iter().map(Endpoint::to_string).collect();
                change(target, region, endpoints).await?;
                output::print(&format!("{region}: {}\n", urls.join(" ")))
            }
            EndpointVerb::List { json, target } => {
                let regions =
                    target.run(async |seed| Ok(ClusterClient::from(seed.clone()).regions().await?)).await?;
                output::print(&if *json { format!("{}\n", json!(regions)) } else { table(&regions) })
            }
            EndpointVerb::Remove { region, target } => {
                change(target, region, RegionEndpoints::default()).await?;
                output::print("removed\n")
            }
        }
    })
}

async fn change(target: &ClusterTarget, region: &str, endpoints: RegionEndpoints) -> Result<(), Failure> {
    target.change(DatabaseChange::Endpoints { region: Region(region.into()), endpoints }).await.map(drop)
}

fn table(regions: &[RegionDescription]) -> String {
    let url =
        |endpoint: &Option<EndpointDescription>| endpoint.as_ref().map_or("-", |one| &one.url).to_owned();
    let mut table = output::table(["REGION", "NODES", "REDIS", "HTTP", "ROUND-TRIPS"]);
    for RegionDescription { name, nodes, endpoints, round_trips_ms } in regions {
        let times = round_trips_ms.iter().filter_map(|(other, ms)| Some(format!("{other} {} ms", (*ms)?)));
        let times = times.collect::<Vec<_>>().join(", ");
        table.push_record([
            name.clone(),
            nodes.to_string(),
            url(&endpoints.redis),
            url(&endpoints.http),
            times,
        ]);
    }
    output::columns(table)
}

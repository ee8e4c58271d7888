//! `meridian config set`, `get` and `list`: the settings that the cluster holds.

use meridian_admin::{
    ClusterClient,
    settings::{SettingDescription, SettingSource, known_name},
};
use meridian_topology::AdminRole;

use crate::{
    backup::cluster::ClusterConnection, cluster::target::ClusterTarget, failure::Failure, output, process,
};

#[derive(Debug, clap::Subcommand)]
pub(crate) enum SettingsVerb {
    /// Change a setting of the whole cluster, without a restart
    Set {
        /// Name of the setting, as `meridian config list` shows it
        name: String,
        /// New value. `default` returns to the nodes' startup settings, or to the default
        value: String,
        #[command(flatten)]
        target: ClusterTarget,
    },
    /// Print a setting of the cluster
    Get {
        /// Name of the setting
        name: String,
        #[command(flatten)]
        target: ClusterTarget,
    },
    /// List the settings of the cluster
    List {
        /// Print JSON
        #[arg(long)]
        json: bool,
        #[command(flatten)]
        target: ClusterTarget,
    },
}

pub(crate) fn run(verb: &SettingsVerb) -> Result<(), Failure> {
    process::run_client(async {
        match verb {
            SettingsVerb::Set { name, value, target } => {
                let name = known_name(name).map_err(Failure::usage)?;
                let cluster = &ClusterConnection::open(target, AdminRole::Admin).await?.cluster;
                cluster.router.set_cluster_setting(&cluster.admin, name, Some(value)).await?;
                output::print("changed\n")
            }
            SettingsVerb::Get { name, target } => {
                let name = known_name(name).map_err(Failure::usage)?;
                let mut found = all(target).await?.into_iter().filter(|setting| setting.name == name);
                found.try_for_each(|setting| match &setting.value {
                    Some(value) => output::print(&format!("{value}\n")),
                    None => Err(Failure::running(format!("{name}: {}", lack(&setting)))),
                })
            }
            SettingsVerb::List { json, target } => {
                let settings = all(target).await?;
                if *json { output::print_json(&settings) } else { output::print(&table(&settings)) }?;
                let unknown = settings.iter().find(|one| one.value.is_none() && one.by_node.is_empty());
                unknown.map_or(Ok(()), |one| Err(Failure::running(format!("{}: {}", one.name, lack(one)))))
            }
        }
    })
}

async fn all(target: &ClusterTarget) -> Result<Vec<SettingDescription>, Failure> {
    Ok(ClusterClient::from(target.connect().await?).settings().await?)
}

/// Why a setting has no single value.
fn lack(setting: &SettingDescription) -> String {
    let values = setting.by_node.iter().map(|(node, value)| format!("{value:?} on node {node}"));
    match values.collect::<Vec<_>>().join(", ") {
        values if values.is_empty() => "unknown: no node that answers reports it".to_owned(),
        values => format!("differs: {values}"),
    }
}

fn table(settings: &[SettingDescription]) -> String {
    let mut table = output::table(["SETTING", "FROM", "VALUE"]);
    for setting in settings {
        let source = if setting.source == SettingSource::Cluster { "cluster" } else { "nodes" };
        let value = setting.value.clone().unwrap_or_else(|| lack(setting));
        table.push_record([setting.name, source, if value.is_empty() { "-" } else { &value }]);
    }
    output::columns(table)
}

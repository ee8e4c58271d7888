//! `meridian name`: shows or sets the name of the cluster.

use meridian_admin::ClusterClient;
use meridian_topology::DatabaseChange;

use crate::{cluster::target::ClusterTarget, failure::Failure, output, process};

#[derive(Debug, clap::Args)]
pub(crate) struct NameArguments {
    /// The new name, which `status` and the console show. An empty one removes it
    name: Option<String>,
    #[command(flatten)]
    target: ClusterTarget,
}

pub(crate) fn run(NameArguments { name, target }: &NameArguments) -> Result<(), Failure> {
    process::run_client(async {
        let Some(name) = name else {
            return output::print(&format!(
                "{}\n",
                ClusterClient::from(target.connect().await?).any_members().await?.name
            ));
        };
        target.change(DatabaseChange::ClusterName(name.trim().to_owned())).await?;
        output::print("changed\n")
    })
}

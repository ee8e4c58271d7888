//! `meridian admin token`: manages the named tokens that authenticate administrators to a cluster with a cluster
//! secret.

use meridian_admin::administrators::{AdministratorDescription, NewAdministrator};
use meridian_topology::{AdminRole, AdministratorChange, DatabaseChange};

use crate::{
    cluster::target::{ClusterTarget, RPC_TIMEOUT, report_revocation},
    config::DurationSetting,
    failure::Failure,
    output, process,
};

#[derive(Debug, clap::Args)]
pub(crate) struct AdminArguments {
    #[command(subcommand)]
    subject: AdminSubject,
}

#[derive(Debug, clap::Subcommand)]
enum AdminSubject {
    /// Create, list and revoke admin tokens
    #[command(subcommand)]
    Token(AdminVerb),
}

#[derive(Debug, clap::Subcommand)]
enum AdminVerb {
    /// Create a token and print it. It is shown only once. Other commands read it from MERIDIAN_ADMIN_TOKEN
    Create {
        /// Name of the token's holder, as shown in the audit log
        name: String,
        /// Role of the token: view (status and lists), backup (also `backup create`) or admin (all commands)
        #[arg(long, value_name = "ROLE")]
        role: AdminRole,
        /// Time after which the token expires, such as 90d
        #[arg(long, value_name = "DURATION")]
        expires: Option<DurationSetting>,
        #[command(flatten)]
        target: ClusterTarget,
    },
    /// List the tokens
    List {
        /// Print JSON
        #[arg(long)]
        json: bool,
        #[command(flatten)]
        target: ClusterTarget,
    },
    /// Revoke a token
    Revoke {
        /// Name of the token
        name: String,
        #[command(flatten)]
        target: ClusterTarget,
    },
}

pub(crate) fn run(
    AdminArguments { subject: AdminSubject::Token(verb) }: &AdminArguments,
) -> Result<(), Failure> {
    process::run_client(async {
        match verb {
            AdminVerb::Create { name, role, expires, target } => {
                let new = NewAdministrator {
                    name: name.clone(),
                    role: *role,
                    lifetime: expires.map(|span| span.0),
                };
                let (created, change) = new.generate().map_err(Failure::usage)?;
                target.change(change).await?;
                output::print(&format!("{}\n", created.token))
            }
            AdminVerb::List { json, target } => list(target, *json).await,
            AdminVerb::Revoke { name, target } => {
                let change = AdministratorChange::Revoke(name.clone());
                report_revocation(&target.change(DatabaseChange::Administrators(change)).await?).await
            }
        }
    })
}

async fn list(target: &ClusterTarget, json: bool) -> Result<(), Failure> {
    let map = target.run(async |seed| Ok(seed.leader_members(RPC_TIMEOUT).await?.map)).await?;
    let tokens = AdministratorDescription::all(&map);
    if json {
        return output::print_json(&tokens);
    }
    let mut table = output::table(["NAME", "ROLE", "CREATED", "EXPIRES"]);
    for AdministratorDescription { name, role, created, expires } in tokens {
        table.push_record([
            name,
            role,
            created.unwrap_or_default(),
            expires.unwrap_or_else(|| "never".to_owned()),
        ]);
    }
    output::print(&output::columns(table))
}

//! `meridian admin token`: manages the named tokens that authenticate administrators to a cluster with a cluster
//! secret.

use meridian_admin::credentials::{format_time, generate_password, token_details};
use meridian_rt::net::sha256;
use meridian_topology::{AdminRole, Administrator, AdministratorChange, DatabaseChange};
use serde_json::json;
use tabled::builder::Builder;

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
                let token = token_details("", expires.map(|span| span.0)).map_err(Failure::usage)?;
                let secret = generate_password();
                let made = Administrator { role: *role, hash: sha256(secret.as_bytes()), token };
                let change = AdministratorChange::Create(name.clone(), made);
                target.change(DatabaseChange::Administrators(change)).await?;
                output::print(&format!("{name}.{secret}\n"))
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
    let map = target.run(async |seed| Ok(seed.leader_view(RPC_TIMEOUT).await?.map)).await?;
    let tokens = map.administrators.tokens.iter().map(|(name, Administrator { role, token, .. })| {
        (name.clone(), role.to_string(), token.created_ms.map(format_time), token.expires_ms.map(format_time))
    });
    if json {
        let shown = tokens.map(|(name, role, created, expires)| {
            json!({ "name": name, "role": role, "created": created, "expires": expires })
        });
        return output::print(&format!("{}\n", shown.collect::<serde_json::Value>()));
    }
    let mut table = Builder::default();
    table.push_record(["NAME", "ROLE", "CREATED", "EXPIRES"]);
    for (name, role, created, expires) in tokens {
        table.push_record([
            name,
            role,
            created.unwrap_or_default(),
            expires.unwrap_or_else(|| "never".to_owned()),
        ]);
    }
    output::print(&output::columns(table))
}

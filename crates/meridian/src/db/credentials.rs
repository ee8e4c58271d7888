//! `meridian db token`: creates, lists and revokes a database's credentials.

use meridian_admin::{
    NodeClient,
    credentials::{Credential, TokenDescription, TokenRights, token_details},
};
use meridian_command::quotes::printable;
use meridian_topology::{DatabaseChange, ListedDatabase, UserChange};
use serde_json::json;

use super::find;
use crate::{
    cluster::target::{ClusterTarget, apply_change, report_revocation},
    config::DurationSetting,
    failure::Failure,
    output,
};

/// The flags that apply to new credentials.
#[derive(Debug, clap::Args)]
pub(super) struct CredentialFlags {
    /// Let a credential of `default` administer the whole cluster, other databases included
    #[arg(long, conflicts_with = "no_admin")]
    admin: bool,
    /// Deny the administration commands of its own database too, such as ACL SETUSER
    #[arg(long)]
    no_admin: bool,
    /// Let a read-only credential query indexes, which show it their documents with all fields
    #[arg(long)]
    search: bool,
    /// Description of the credential's purpose, shown by `meridian db token list`
    #[arg(long, value_name = "TEXT", default_value = "", hide_default_value = true)]
    label: String,
    /// Expire the credential after this duration, such as 90d
    #[arg(long, value_name = "DURATION")]
    expires: Option<DurationSetting>,
}

impl CredentialFlags {
    pub(super) fn generate(&self, database: &ListedDatabase, read_only: bool) -> Result<Credential, Failure> {
        let name = &database.database.name;
        let rights =
            TokenRights { admin: (self.admin || self.no_admin).then_some(self.admin), search: self.search };
        let mut credential = Credential::generate(name, rights.access(name, read_only));
        credential.details =
            token_details(&self.label, self.expires.map(|span| span.0)).map_err(Failure::usage)?;
        Ok(credential)
    }
}

#[derive(Debug, clap::Args)]
pub(super) struct TokenArguments {
    #[command(subcommand)]
    verb: TokenVerb,
}

#[derive(Debug, clap::Subcommand)]
enum TokenVerb {
    /// Create a credential and print its token, which cannot be shown again
    Create(CreateArguments),
    /// List the credentials of a database
    List(NameArguments),
    /// Revoke a credential and close its connections immediately. If any processes do not confirm, lists them and
    /// exits with code 1
    Revoke(RevokeArguments),
}

#[derive(Debug, clap::Args)]
struct CreateArguments {
    /// Name of the database
    name: String,
    /// Create a read-only credential
    #[arg(long, conflicts_with = "admin")]
    read_only: bool,
    #[command(flatten)]
    details: CredentialFlags,
    #[command(flatten)]
    target: ClusterTarget,
}

#[derive(Debug, clap::Args)]
struct NameArguments {
    /// Name of the database
    name: String,
    /// Print JSON
    #[arg(long)]
    json: bool,
    #[command(flatten)]
    target: ClusterTarget,
}

#[derive(Debug, clap::Args)]
struct RevokeArguments {
    /// Name of the database
    name: String,
    /// Credential ids, as shown by `meridian db token list`
    #[arg(required = true, value_name = "ID")]
    ids: Vec<String>,
    #[command(flatten)]
    target: ClusterTarget,
}

impl TokenArguments {
    pub(super) fn target(&self) -> &ClusterTarget {
        match &self.verb {
            TokenVerb::Create(arguments) => &arguments.target,
            TokenVerb::List(arguments) => &arguments.target,
            TokenVerb::Revoke(arguments) => &arguments.target,
        }
    }
}

pub(super) async fn run(seed: &NodeClient, arguments: &TokenArguments) -> Result<(), Failure> {
    match &arguments.verb {
        TokenVerb::Create(arguments) => {
            let found = find(seed, &arguments.name).await?;
            let credential = arguments.details.generate(&found, arguments.read_only)?;
            add(seed, &found, &[&credential], Vec::new()).await?;
            output::print(&format!("{}\n", credential.token()))
        }
        TokenVerb::List(arguments) => {
            let tokens = TokenDescription::all(&find(seed, &arguments.name).await?);
            if arguments.json {
                return output::print(&format!("{}\n", json!(tokens)));
            }
            let mut table =
                output::table(["ID", "ACCESS", "ADMIN", "CREATED", "LAST-USED", "EXPIRES", "LABEL"]);
            for token in &tokens {
                let [created, last_used, expires] = [&token.created, &token.last_used, &token.expires]
                    .map(|time| time.as_deref().unwrap_or("-"));
                let admin = if token.admin { "yes" } else { "no" };
                let access: &str = token.access.into();
                table.push_record([
                    token.id.as_str(),
                    access,
                    admin,
                    created,
                    last_used,
                    expires,
                    &token.label,
                ]);
            }
            output::print(&output::columns(table))
        }
        TokenVerb::Revoke(arguments) => {
            let found = find(seed, &arguments.name).await?;
            let revoked = arguments.ids.iter().map(|id| {
                let mut users = found.database.users.iter();
                // `token list` escapes control characters, so the escaped form of an id is accepted too.
                let user = found.database.users.get_key_value(id.as_bytes());
                let user = user.or_else(|| {
                    users.find(|(name, _)| printable(String::from_utf8_lossy(name).as_bytes()) == *id)
                });
                let (name, user) =
                    user.ok_or_else(|| Failure::running(format!("there is no credential \"{id}\"")))?;
                Ok(UserChange::removal(name, user))
            });
            let changes: Vec<UserChange> = revoked.collect::<Result<_, Failure>>()?;
            let names: Vec<&[u8]> = changes.iter().map(|change| &change.name[..]).collect();
            super::rotation::note_created_users(&found.database, &names);
            report_revocation(
                &apply_change(seed, DatabaseChange::Users { database: found.id, changes }).await?,
            )
            .await
        }
    }
}

/// Adds the users of new credentials, together with other changes of users.
pub(super) async fn add(
    seed: &NodeClient,
    database: &ListedDatabase,
    new: &[&Credential],
    mut changes: Vec<UserChange>,
) -> Result<(), Failure> {
    for credential in new {
        changes.push(credential.change().map_err(|error| Failure::running(error.text()))?);
    }
    apply_change(seed, DatabaseChange::Users { database: database.id, changes }).await.map(drop)
}

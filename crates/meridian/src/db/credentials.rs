//! `meridian db env`, `token` and `rotate`: create, list and revoke a database's credentials.

use std::net::Ipv6Addr;

use meridian_admin::{
    NodeClient,
    credentials::{ClientEnvironment, Credential, TokenAccess, TokenDescription, token_details},
};
use meridian_command::quotes::printable;
use meridian_topology::{DEFAULT_USER, DatabaseChange, DatabaseId, ListedDatabase, UserChange};
use serde_json::json;
use tabled::builder::Builder;

use super::find;
use crate::{
    cluster::target::{ClusterTarget, RPC_TIMEOUT, apply_change, report_revocation},
    config::DurationSetting,
    failure::Failure,
    output,
};

#[derive(Debug, clap::Args)]
pub(super) struct EnvArguments {
    /// Name of the database
    name: String,
    /// Host to use in the URLs, such as a load balancer. Defaults to the host of the node at `--address`
    #[arg(long, value_name = "HOST", value_parser = url_host)]
    host: Option<String>,
    #[command(flatten)]
    details: CredentialFlags,
    #[command(flatten)]
    pub(super) target: ClusterTarget,
}

/// The flags that apply to new credentials.
#[derive(Debug, clap::Args)]
struct CredentialFlags {
    /// Deny administration commands. In the database `default`, these commands control the whole cluster
    #[arg(long)]
    no_admin: bool,
    /// Description of the credential's purpose, shown by `meridian db token list`
    #[arg(long, value_name = "TEXT", default_value = "", hide_default_value = true)]
    label: String,
    /// Expire the credential after this duration, such as 90d
    #[arg(long, value_name = "DURATION")]
    expires: Option<DurationSetting>,
}

impl CredentialFlags {
    fn generate(&self, database: &ListedDatabase, read_only: bool) -> Result<Credential, Failure> {
        let access = TokenAccess::from_options(read_only, self.no_admin);
        let mut credential = Credential::generate(&database.database.name, access);
        credential.details =
            token_details(&self.label, self.expires.map(|span| span.0)).map_err(Failure::usage)?;
        if database.id == DatabaseId::DEFAULT && access == TokenAccess::Full {
            output::note(
                "warning: this token administers the whole cluster, other databases included. Give an application a database \
                 of its own (`meridian db create`), or add --no-admin",
            );
        }
        Ok(credential)
    }
}

/// Validates a host and formats it for a URL. Only host names and IP addresses pass, because a shell may source the
/// output.
fn url_host(text: &str) -> Result<String, String> {
    let is_name =
        !text.is_empty() && text.chars().all(|letter| letter.is_alphanumeric() || "-_.".contains(letter));
    match text.trim_start_matches('[').trim_end_matches(']').parse::<Ipv6Addr>() {
        Ok(address) => Ok(format!("[{address}]")),
        Err(_) if is_name => Ok(text.to_owned()),
        Err(_) => Err("write a host name or an IP address, without a scheme or a port".to_owned()),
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
    #[arg(long)]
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
            let mut table = Builder::default();
            table.push_record(["ID", "ACCESS", "ADMIN", "CREATED", "LAST-USED", "EXPIRES", "LABEL"]);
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
            let changes = revoked.collect::<Result<_, Failure>>()?;
            report_revocation(
                &apply_change(seed, DatabaseChange::Users { database: found.id, changes }).await?,
            )
            .await
        }
    }
}

/// Creates and prints a read-write and a read-only credential. If `alone` is set, also revokes all other credentials.
pub(super) async fn env(seed: &NodeClient, arguments: &EnvArguments, alone: bool) -> Result<(), Failure> {
    let found = find(seed, &arguments.name).await?;
    let urls = ClientUrls::of(seed, arguments.host.as_deref()).await?;
    let (full, read_only) =
        (arguments.details.generate(&found, false)?, arguments.details.generate(&found, true)?);
    // The user `default` of the default database holds the cluster's password, so rotation keeps it.
    let stays = |name: &[u8]| found.id == DatabaseId::DEFAULT && name == DEFAULT_USER;
    let others = found.database.users.iter().filter(|(name, _)| alone && !stays(name));
    let revoked = others.map(|(name, user)| UserChange::removal(name, user));
    add(seed, &found, &[&full, &read_only], revoked.collect()).await?;
    let redis = urls.redis.map(|(scheme, host)| format!("{scheme}{}{host}", full.userinfo()));
    let (token, read_only_token) = (full.token(), read_only.token());
    let environment = ClientEnvironment {
        redis_url: redis.as_deref(),
        rest_url: urls.http.as_deref(),
        token: Some(&token),
        read_only_token: Some(&read_only_token),
    };
    output::print(&environment.to_dotenv())
}

async fn add(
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

/// The client endpoints of the node at `--address`, preferring those with TLS.
struct ClientUrls {
    /// The scheme and `host:port`, kept apart so that the credentials can be inserted between them.
    redis: Option<(&'static str, String)>,
    http: Option<String>,
}

impl ClientUrls {
    async fn of(seed: &NodeClient, host: Option<&str>) -> Result<ClientUrls, Failure> {
        let status = seed.status(RPC_TIMEOUT).await?;
        let ports = status.client_ports.unwrap_or_default();
        let nodes = status.map.into_iter().flat_map(|map| map.nodes);
        let advertised = nodes.filter(|node| node.id == status.node).map(|node| node.client_address).next();
        let host_of = |address: &str| address.rsplit_once(':').map(|(host, _)| host.to_owned());
        let host = host.map(str::to_owned);
        let host =
            host.or_else(|| advertised.and_then(|address| host_of(&address)).filter(|host| !host.is_empty()));
        let host = host.or_else(|| host_of(seed.address())).unwrap_or_default();
        let host = url_host(&host).map_err(|_| {
            Failure::running(format!("{host:?} is not a valid host: specify one with --host"))
        })?;
        let first = |choices: [(&'static str, u32); 2]| choices.into_iter().find(|(_, port)| *port != 0);
        let at = |(scheme, port)| (scheme, format!("{host}:{port}"));
        let redis = first([("rediss://", ports.redis_tls), ("redis://", ports.redis)]).map(at);
        let http = first([("https://", ports.https), ("http://", ports.http)]).map(at);
        if redis.is_none() {
            return Err(Failure::running(format!(
                "{} serves no clients: use --address to select a node that does",
                seed.address()
            )));
        }
        if http.is_none() {
            output::note(
                "the node serves no HTTP clients (see http_listen): the variables for them are left out",
            );
        }
        if ports.https != 0 || ports.redis_tls != 0 {
            output::note(
                "if a private authority signed the certificate, as with `meridian cert`, applications must trust its ca.crt: \
                 start Node.js with NODE_EXTRA_CA_CERTS=/path/to/ca.crt in its environment",
            );
        }
        Ok(ClientUrls { redis, http: http.map(|(scheme, host)| format!("{scheme}{host}")) })
    }
}

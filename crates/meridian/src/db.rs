//! `meridian db`: databases for applications, what each may use up, and who may use it.

mod credentials;
mod explain;
mod placement;
mod relocate;
mod show;

use std::{collections::BTreeMap, time::Duration};

use meridian_http::checked_eviction;
use meridian_proto::admin::ListDatabasesRequest;
use meridian_router::ManageError;
use meridian_topology::{AllowList, Database, DatabaseChange, Limits, ListedDatabase, Placement, ReadLevel};

use crate::{
    admin::{Admin, Target},
    config::{Size, count},
    failure::Failure,
    output, process,
};

use placement::GivenPlacement;

/// How long the cluster may take to answer.
const ANSWER: Duration = Duration::from_secs(10);

#[derive(Debug, clap::Args)]
pub(crate) struct Arguments {
    #[command(subcommand)]
    verb: Verb,
}

#[derive(Debug, clap::Subcommand)]
enum Verb {
    /// Create a database
    Create(ChangeArguments),
    /// List all databases with what they use
    List(ListArguments),
    /// Show one database: its limits and what it uses
    Show(ShowArguments),
    /// Change limits of a database, where it lives, or how it is read. What is not given stays
    Alter(ChangeArguments),
    /// Show where a database lives, how long reads and writes take, and what each failure would cost
    Explain(explain::Arguments),
    /// Delete a database with all of its data, for good
    Drop(DropArguments),
    /// Serve a database again without the keys that were on shards which have lost all copies
    AcceptLoss(LossArguments),
    /// Have a database go to another shard while it is used
    #[command(hide = true)]
    Move(relocate::MoveArguments),
    /// Print what an application needs to use a database, as environment variables with new credentials
    Env(credentials::EnvArguments),
    /// Create, list and revoke credentials
    Token(credentials::TokenArguments),
    /// Print new credentials like `env`, and revoke all others
    Rotate(credentials::EnvArguments),
}

#[derive(Debug, clap::Args)]
struct ChangeArguments {
    /// Name of the database: small letters, digits, - and _
    name: String,
    /// How its users read unless they say so themselves: linearizable (always the newest), or near the client with session
    /// (nothing older than they have seen or written), bounded=500ms (at most so old) or eventual
    #[arg(long, value_name = "LEVEL")]
    reads: Option<ReadLevel>,
    #[command(flatten)]
    limits: GivenLimits,
    #[command(flatten)]
    placement: GivenPlacement,
    /// Change nothing, and show what `meridian db explain` would show afterwards
    #[arg(long)]
    dry_run: bool,
    #[command(flatten)]
    target: Target,
}

/// Limits as they are given. 0 is no limit.
#[derive(Debug, clap::Args)]
struct GivenLimits {
    /// Maximum memory for the data, such as 512mb. For this and all other limits, 0 means none
    #[arg(long, value_name = "SIZE")]
    memory: Option<Size>,
    /// Eviction policy, as in `maxmemory-policy`: which keys are deleted when the memory is full. For example allkeys-lru
    #[arg(long, value_name = "POLICY", value_parser = checked_eviction)]
    eviction: Option<String>,
    /// Maximum number of connections
    #[arg(long, value_name = "COUNT", value_parser = count::<u64>)]
    connections: Option<u64>,
    /// Maximum number of commands per second
    #[arg(long, value_name = "COUNT", value_parser = count::<u64>)]
    commands_per_second: Option<u64>,
    /// Maximum number of commands at once, after a pause. The default is that of a second
    #[arg(long, value_name = "COUNT", value_parser = count::<u64>)]
    burst: Option<u64>,
    /// Maximum size of a command
    #[arg(long, value_name = "SIZE")]
    request_size: Option<Size>,
    /// Maximum number of commands per day (UTC)
    #[arg(long, value_name = "COUNT", value_parser = count::<u64>)]
    commands_per_day: Option<u64>,
    /// Serve only clients at these addresses or networks, such as 10.0.0.0/8,2001:db8::/32. Replaces the list; `any` removes it
    #[arg(long, value_name = "CIDR", value_delimiter = ',')]
    allow_ip: Vec<String>,
}

impl GivenLimits {
    fn over(&self, before: &Limits) -> Result<Limits, Failure> {
        let networks: Vec<&str> =
            self.allow_ip.iter().map(|text| text.trim()).filter(|text| !text.is_empty()).collect();
        let allowed = match networks[..] {
            _ if self.allow_ip.is_empty() => before.allowed.clone(),
            // An unset variable of a script must not open the database.
            [] => return Err(Failure::usage("--allow-ip: name networks, or write `any`")),
            [any] if any.eq_ignore_ascii_case("any") => AllowList::default(),
            _ => {
                AllowList::parse(networks).map_err(|error| Failure::usage(format!("--allow-ip: {error}")))?
            }
        };
        Ok(Limits {
            allowed,
            memory_bytes: self.memory.map_or(before.memory_bytes, |size| size.0),
            eviction: self.eviction.clone().unwrap_or_else(|| before.eviction.clone()),
            connections: self.connections.unwrap_or(before.connections),
            commands_per_second: self.commands_per_second.unwrap_or(before.commands_per_second),
            burst: self.burst.unwrap_or(before.burst),
            request_bytes: self.request_size.map_or(before.request_bytes, |size| size.0),
            commands_per_day: self.commands_per_day.unwrap_or(before.commands_per_day),
        })
    }
}

#[derive(Debug, clap::Args)]
struct ListArguments {
    #[command(flatten)]
    target: Target,
    /// Print JSON
    #[arg(long)]
    json: bool,
}

#[derive(Debug, clap::Args)]
struct ShowArguments {
    /// Name of the database
    name: String,
    #[command(flatten)]
    target: Target,
    /// Print JSON
    #[arg(long)]
    json: bool,
}

#[derive(Debug, clap::Args)]
struct DropArguments {
    /// Name of the database
    name: String,
    /// Confirm that all of its data is to be deleted
    #[arg(long)]
    yes: bool,
    #[command(flatten)]
    target: Target,
}

#[derive(Debug, clap::Args)]
struct LossArguments {
    /// Name of the database
    name: String,
    #[command(flatten)]
    target: Target,
}

pub(crate) fn run(arguments: &Arguments) -> Result<(), Failure> {
    process::run_client(async {
        match &arguments.verb {
            Verb::Create(arguments) => create(arguments).await,
            Verb::List(arguments) => {
                let admin = arguments.target.admin()?;
                let listed = list(&admin).await?;
                output::print(&show::all(&listed, arguments.json)?)?;
                show::warn_of_old_figures(&listed, &admin.survey(ANSWER).await?);
                Ok(())
            }
            Verb::Show(arguments) => {
                let admin = arguments.target.admin()?;
                let found = find(&admin, &arguments.name).await?;
                let survey = admin.survey(ANSWER).await?;
                output::print(&show::one(&found, &survey, arguments.json)?)?;
                show::warn_of_old_figures(&[found], &survey);
                Ok(())
            }
            Verb::Alter(arguments) => alter(arguments).await,
            Verb::Explain(arguments) => explain::run(arguments).await,
            Verb::Drop(arguments) => delete(arguments).await,
            Verb::AcceptLoss(arguments) => accept_loss(arguments).await,
            Verb::Move(arguments) => relocate::run(arguments).await,
            Verb::Env(arguments) => credentials::env(arguments, false).await,
            Verb::Token(arguments) => credentials::run(arguments).await,
            Verb::Rotate(arguments) => credentials::env(arguments, true).await,
        }
    })
}

async fn create(arguments: &ChangeArguments) -> Result<(), Failure> {
    let (admin, name) = (arguments.target.admin()?, &arguments.name);
    Database::check_name(name).map_err(Failure::usage)?;
    let limits = arguments.limits.over(&Limits::default())?;
    let (placement, spread) = arguments.placement.over(&Placement::default(), 0);
    if arguments.dry_run {
        return explain::dry_run(&admin, name, (&placement, spread)).await;
    }
    let reads = arguments.reads.unwrap_or_default();
    admin
        .change(DatabaseChange::Create {
            name: name.clone(),
            limits,
            users: Vec::new(),
            placement,
            spread,
            reads,
        })
        .await?;
    placement::settle(&admin, name, "the database is created, but").await?;
    output::print(&format!("created. `meridian db env {name}` prints what an application needs\n"))
}

async fn alter(arguments: &ChangeArguments) -> Result<(), Failure> {
    const UNFINISHED: &str = "the change is recorded, but";
    let (admin, name) = (arguments.target.admin()?, &arguments.name);
    for _ in 0..DatabaseChange::ATTEMPTS {
        let ListedDatabase { id, database: before, .. } = find(&admin, name).await?;
        let limits = Some(arguments.limits.over(&before.limits)?).filter(|limits| *limits != before.limits);
        let reads = arguments.reads.filter(|reads| *reads != before.reads);
        let (placement, spread) = arguments.placement.over(&before.placement, before.spread);
        if arguments.dry_run {
            return explain::dry_run(&admin, name, (&placement, spread)).await;
        }
        let placement =
            (placement != before.placement || spread != before.spread).then_some((placement, spread));
        let changes = limits.is_some() || reads.is_some() || placement.is_some();
        let change = DatabaseChange::Alter {
            name: name.clone(),
            seen: (id, before.revision),
            limits,
            reads,
            placement,
        };
        if changes && admin.try_change(change).await?.is_none() {
            continue;
        }
        // Also if an earlier command has asked for the same, and was blocked.
        if arguments.placement.is_given() {
            placement::settle(&admin, name, UNFINISHED).await?;
        }
        return output::print(if changes { "changed\n" } else { "nothing to change\n" });
    }
    Err(Failure::running(ManageError::Conflict))
}

async fn accept_loss(arguments: &LossArguments) -> Result<(), Failure> {
    let (admin, name) = (arguments.target.admin()?, &arguments.name);
    let shards = find(&admin, name).await?.database.slots.shards();
    let (map, _) = admin.nodes(ANSWER).await?;
    if !shards.into_iter().any(|shard| map.is_abandoned(shard)) {
        return Err(Failure::running(format!(
            "the database \"{name}\" has no shard that `meridian recover` has found without a copy: nothing was changed"
        )));
    }
    admin.change(DatabaseChange::AcceptLoss { name: name.clone() }).await?;
    placement::settle(&admin, name, "the loss is accepted, but").await?;
    output::print("the database serves again, without the lost keys\n")
}

async fn delete(arguments: &DropArguments) -> Result<(), Failure> {
    let (admin, name) = (arguments.target.admin()?, &arguments.name);
    let found = find(&admin, name).await?;
    if !arguments.yes {
        return Err(Failure::usage(format!(
            "this deletes the database \"{name}\" with its {} keys for good: repeat it with --yes",
            found.keys
        )));
    }
    admin.change(DatabaseChange::Drop { name: name.clone() }).await?;
    output::print("dropped\n")
}

async fn list(admin: &Admin) -> Result<Vec<ListedDatabase>, Failure> {
    let listed = admin
        .ask_leader(ANSWER, |mut client| async move {
            client.list_databases(ListDatabasesRequest::default()).await
        })
        .await?;
    listed.try_into().map_err(Failure::running)
}

async fn find(admin: &Admin, name: &str) -> Result<ListedDatabase, Failure> {
    let all: BTreeMap<String, ListedDatabase> =
        list(admin).await?.into_iter().map(|one| (one.database.name.clone(), one)).collect();
    all.get(name).cloned().ok_or_else(|| {
        let names: Vec<&str> = all.keys().map(String::as_str).collect();
        Failure::running(format!("there is no database \"{name}\", only {}", names.join(", ")))
    })
}

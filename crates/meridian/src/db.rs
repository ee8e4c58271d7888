//! `meridian db`: manages databases, their quotas, their placement and their credentials.

mod credentials;
mod env;
mod explain;
mod placement;
mod relocate;
mod rotation;
mod show;

use meridian_admin::{
    AlterOutcome, ClusterClient, NodeClient,
    spec::{DatabasePatch, DatabaseSpec, LimitsPatch, parse_eviction},
};
use meridian_doctor::CheckScope;
use meridian_topology::{
    AllowList, Database, DatabaseChange, DatabaseId, DatabaseMode, DatabasePage, Durability, ListedDatabase,
    ReadLevel,
};

pub(crate) use placement::settle;

use crate::{
    cluster::target::{ClusterTarget, RPC_TIMEOUT, apply_change, note_unconfirmed},
    config::{ByteSize, DurationSetting, count},
    consent::Consent,
    failure::Failure,
    output, process,
};

pub(crate) use explain::write_latencies;
use placement::PlacementFlags;
pub(crate) use show::mode_notes;

#[derive(Debug, clap::Args)]
pub(crate) struct DbArguments {
    #[command(subcommand)]
    verb: DbVerb,
}

#[derive(Debug, clap::Subcommand)]
enum DbVerb {
    /// Create a database
    Create(ChangeArguments),
    /// List the databases with their usage
    List(DatabaseListArguments),
    /// Show a database's limits and usage
    Show(ShowArguments),
    /// Change a database's limits, placement or read consistency. Omitted options keep their values
    Alter {
        #[command(flatten)]
        arguments: ChangeArguments,
        #[command(flatten)]
        consent: Consent,
        /// Exit once the change is recorded, without waiting until the data are in their new place
        #[arg(long)]
        no_wait: bool,
    },
    /// Show a database's placement, its expected read and write latency, the impact of each failure, and its cost
    Explain(explain::ExplainArguments),
    /// Permanently delete a database and all of its data
    Drop(DropArguments),
    /// Put a database back in service without the keys of shards that have lost all replicas
    AcceptLoss(NameArguments),
    /// Reopen a database that a restore has closed or a migration has left read-only, with the data that it has now. A running restore fails
    Open(NameArguments),
    /// Move a database to another shard while it stays online
    Move(relocate::MoveArguments),
    /// Create new credentials and print an application's connection settings as environment variables
    Env(env::EnvArguments),
    /// Create, list and revoke credentials
    Token(credentials::TokenArguments),
    /// Print new credentials like `env`, and revoke all others, at once or after a time
    Rotate {
        #[command(flatten)]
        arguments: env::EnvArguments,
        #[command(flatten)]
        rotation: rotation::Rotation,
    },
}

#[derive(Debug, clap::Args)]
struct ChangeArguments {
    /// Name of the database: lowercase letters, digits, - and _
    name: String,
    /// Label by which lists and usage are grouped. An empty one removes it
    #[arg(long, value_name = "LABEL")]
    project: Option<String>,
    /// Default read consistency for the database's clients: linearizable (always the latest data), or follower reads
    /// near the client with session (never older than the client's own reads and writes), bounded=500ms (at most that
    /// stale) or eventual
    #[arg(long, value_name = "LEVEL")]
    reads: Option<ReadLevel>,
    #[command(flatten)]
    limits: LimitFlags,
    #[command(flatten)]
    placement: PlacementFlags,
    /// Change nothing; show the output that `meridian db explain` would give after the change
    #[arg(long)]
    dry_run: bool,
    #[command(flatten)]
    target: ClusterTarget,
}

impl ChangeArguments {
    fn patch(&self) -> Result<DatabasePatch, Failure> {
        Ok(DatabasePatch {
            name: None,
            project: self.project.clone(),
            limits: self.limits.patch()?,
            placement: self.placement.patch(),
            reads: self.reads.map(|level| level.to_string()),
        })
    }
}

/// The flags that set a database's quotas. 0 means no limit.
#[derive(Debug, clap::Args)]
struct LimitFlags {
    /// Maximum memory for the data of the whole database, such as 512mb. For this and all other limits, 0 means unlimited
    #[arg(long, value_name = "SIZE")]
    total_memory: Option<ByteSize>,
    /// Maximum memory for the data on each of the database's shards
    #[arg(long, value_name = "SIZE")]
    memory: Option<ByteSize>,
    /// Eviction policy at the memory limit, as in `maxmemory-policy`, such as allkeys-lru
    #[arg(long, value_name = "POLICY", value_parser = parse_eviction)]
    eviction: Option<String>,
    /// Maximum number of connections
    #[arg(long, value_name = "COUNT", value_parser = count::<u64>)]
    connections: Option<u64>,
    /// Maximum number of commands per second
    #[arg(long, value_name = "COUNT", value_parser = count::<u64>)]
    commands_per_second: Option<u64>,
    /// Maximum burst of commands after an idle period. Defaults to the value of --commands-per-second
    #[arg(long, value_name = "COUNT", value_parser = count::<u64>)]
    burst: Option<u64>,
    /// Maximum size of a command
    #[arg(long, value_name = "SIZE")]
    request_size: Option<ByteSize>,
    /// Maximum number of commands per day (UTC)
    #[arg(long, value_name = "COUNT", value_parser = count::<u64>)]
    commands_per_day: Option<u64>,
    /// Maximum units of work, of about 10 ns each, for one command, script or transaction. Overrides `command-max-work`
    /// and `script-max-instructions`; with 0, those apply
    #[arg(long, value_name = "UNITS", value_parser = count::<u64>)]
    max_work: Option<u64>,
    /// Accept clients only from these addresses or networks, such as 10.0.0.0/8,2001:db8::/32. Replaces the current
    /// list; `any` removes the restriction
    #[arg(long, value_name = "CIDR", value_delimiter = ',')]
    allow_ip: Vec<String>,
    /// Recovery point objective: an alert fires if the archive lags by more than this, such as 30s. Without an
    /// archive, the age of the last good scheduled backup counts
    #[arg(long, value_name = "DURATION")]
    rpo: Option<DurationSetting>,
    /// Recovery time objective: an alert fires if the restore test of a scheduled backup takes longer than this
    #[arg(long, value_name = "DURATION")]
    rto: Option<DurationSetting>,
    /// Whether the database's changes are archived, if the backup schedule has an archive. `off` spares a cache the cost
    #[arg(long, value_name = "on|off", value_parser = ["on", "off"], hide_possible_values = true)]
    archive: Option<String>,
    /// Cost per calendar month, in the currency of `meridian prices`, from which the database raises an alert
    #[arg(long, value_name = "AMOUNT")]
    budget: Option<meridian_topology::Money>,
    /// Commands per second that are still allowed once the budget is spent. With 0, the budget only raises an alert
    #[arg(long, value_name = "COUNT", value_parser = count::<u64>)]
    budget_throttle: Option<u64>,
    /// Commands, transactions and scripts whose keys are on several shards: `atomic`, the default, runs them as one Redis would, `unordered`
    /// too, but sends a pipeline to its shards in parallel, and `refuse` answers CROSSSLOT
    #[arg(long, value_name = "MODE")]
    cross_shard: Option<meridian_topology::CrossShard>,
}

impl LimitFlags {
    fn patch(&self) -> Result<LimitsPatch, Failure> {
        let networks: Vec<&str> =
            self.allow_ip.iter().map(|text| text.trim()).filter(|text| !text.is_empty()).collect();
        let allowed_ips = match networks[..] {
            _ if self.allow_ip.is_empty() => None,
            // An empty value, such as an unset variable in a script, must not remove the restriction.
            [] => return Err(Failure::usage("--allow-ip: name networks, or write `any`")),
            [any] if any.eq_ignore_ascii_case("any") => Some(Vec::new()),
            _ => {
                let allowed = AllowList::parse(networks);
                Some(allowed.map_err(|error| Failure::usage(format!("--allow-ip: {error}")))?.networks())
            }
        };
        // Rounds up, because 0 means no objective.
        let seconds = |DurationSetting(time)| time.as_secs() + u64::from(time.subsec_nanos() > 0);
        Ok(LimitsPatch {
            allowed_ips,
            memory_bytes: self.memory.map(|size| size.0),
            total_memory_bytes: self.total_memory.map(|size| size.0),
            eviction: self.eviction.clone(),
            connections: self.connections,
            commands_per_second: self.commands_per_second,
            burst: self.burst,
            request_bytes: self.request_size.map(|size| size.0),
            commands_per_day: self.commands_per_day,
            max_work: self.max_work,
            rpo_seconds: self.rpo.map(seconds),
            rto_seconds: self.rto.map(seconds),
            archive: self.archive.as_ref().map(|switch| switch == "on"),
            budget: self.budget.map(meridian_admin::usage::Amount),
            budget_throttle: self.budget_throttle,
            cross_shard: self.cross_shard.map(|mode| mode.to_string()),
        })
    }
}

#[derive(Debug, clap::Args)]
struct DatabaseListArguments {
    #[command(flatten)]
    page: crate::page::PageArguments,
    #[command(flatten)]
    target: ClusterTarget,
    /// Print JSON
    #[arg(long)]
    json: bool,
}

#[derive(Debug, clap::Args)]
struct ShowArguments {
    /// Name of the database
    name: String,
    #[command(flatten)]
    target: ClusterTarget,
    /// Print JSON
    #[arg(long)]
    json: bool,
}

#[derive(Debug, clap::Args)]
struct DropArguments {
    /// Name of the database
    name: String,
    #[command(flatten)]
    consent: Consent,
    #[command(flatten)]
    target: ClusterTarget,
}

#[derive(Debug, clap::Args)]
struct NameArguments {
    /// Name of the database
    name: String,
    #[command(flatten)]
    target: ClusterTarget,
}

impl DbVerb {
    fn target(&self) -> &ClusterTarget {
        match self {
            DbVerb::Create(arguments) | DbVerb::Alter { arguments, .. } => &arguments.target,
            DbVerb::List(arguments) => &arguments.target,
            DbVerb::Show(arguments) => &arguments.target,
            DbVerb::Explain(arguments) => &arguments.target,
            DbVerb::Drop(arguments) => &arguments.target,
            DbVerb::AcceptLoss(arguments) | DbVerb::Open(arguments) => &arguments.target,
            DbVerb::Move(arguments) => &arguments.target,
            DbVerb::Env(arguments) | DbVerb::Rotate { arguments, .. } => &arguments.target,
            DbVerb::Token(arguments) => arguments.target(),
        }
    }
}

pub(crate) fn run(DbArguments { verb }: &DbArguments) -> Result<(), Failure> {
    process::run_client(verb.target().run(async |seed| match verb {
        DbVerb::Create(arguments) => create(seed, arguments).await,
        DbVerb::List(arguments) => list(seed, arguments).await,
        DbVerb::Show(arguments) => show_one(seed, arguments).await,
        DbVerb::Alter { arguments, consent, no_wait } => alter(seed, arguments, *consent, *no_wait).await,
        DbVerb::Explain(arguments) => explain::run(seed, arguments).await,
        DbVerb::Drop(arguments) => delete(seed, arguments).await,
        DbVerb::AcceptLoss(arguments) => accept_loss(seed, arguments).await,
        DbVerb::Open(arguments) => open(seed, arguments).await,
        DbVerb::Move(arguments) => relocate::run(seed, arguments).await,
        DbVerb::Env(arguments) => env::run(seed, arguments, None).await,
        DbVerb::Token(arguments) => credentials::run(seed, arguments).await,
        DbVerb::Rotate { arguments, rotation } => env::run(seed, arguments, Some(rotation)).await,
    }))
}

async fn list(seed: &NodeClient, arguments: &DatabaseListArguments) -> Result<(), Failure> {
    let cluster = ClusterClient::from(seed.clone());
    let page = arguments.page.page()?;
    let (page, diagnosis) = tokio::try_join!(
        cluster.page_of_databases(&page),
        meridian_doctor::diagnose(&cluster, CheckScope::Health)
    )?;
    let listed = page.databases;
    output::print(&show::all(&listed, &diagnosis, arguments.json)?)?;
    if let Some(last) = listed.last()
        && page.has_more
    {
        output::note(&format!(
            "{} of {} databases; the next ones follow with --after {}",
            listed.len(),
            page.total,
            last.database.name
        ));
    }
    show::warn_of_stale_usage(&listed, &diagnosis);
    Ok(())
}

async fn show_one(seed: &NodeClient, arguments: &ShowArguments) -> Result<(), Failure> {
    let found = find(seed, &arguments.name).await?;
    let leader_view = seed.leader_view(RPC_TIMEOUT).await?;
    let diagnosis = meridian_doctor::diagnose(&ClusterClient::from(seed.clone()), CheckScope::Health).await?;
    output::print(&show::one(&found, &leader_view, &diagnosis, arguments.json)?)?;
    show::warn_of_stale_usage(&[found], &diagnosis);
    Ok(())
}

async fn create(seed: &NodeClient, arguments: &ChangeArguments) -> Result<(), Failure> {
    let name = &arguments.name;
    // Also checked here, so that an invalid name exits with the code of a usage error.
    Database::check_name(name).map_err(Failure::usage)?;
    let patch = arguments.patch()?;
    if arguments.dry_run {
        let map = seed.leader_view(RPC_TIMEOUT).await?.map;
        return explain::dry_run(seed, name, &DatabaseSpec::for_new(&map, &patch)?).await;
    }
    note_unconfirmed(&ClusterClient::from(seed.clone()).create_database(name, &patch, Vec::new()).await?);
    // The loss of a home that the command has not asked for does not fail it.
    let tolerated = patch.placement.home.is_none().then_some("empty_region");
    placement::settle_despite(seed, name, "the database is created, but", tolerated).await?;
    output::print(&format!(
        "created. `meridian db env {name}` prints the connection settings for an application\n"
    ))
}

async fn alter(
    seed: &NodeClient,
    arguments: &ChangeArguments,
    consent: Consent,
    no_wait: bool,
) -> Result<(), Failure> {
    let name = &arguments.name;
    let patch = arguments.patch()?;
    let found = find(seed, name).await?;
    let limits_keys = arguments.limits.memory.is_some_and(|ByteSize(bytes)| bytes > 0);
    if found.id == DatabaseId::DEFAULT && (limits_keys || arguments.limits.eviction.is_some()) {
        output::note(
            "warning: --memory and --eviction do not limit the keys of \"default\": set `maxmemory` and `maxmemory-policy` with CONFIG SET",
        );
    }
    if arguments.dry_run {
        return explain::dry_run(seed, name, &DatabaseSpec::of(&found.database).apply(&patch)?).await;
    }
    if arguments.placement.durability > Some(found.database.placement.durability) {
        consent.confirm(&format!("this lowers the durability of \"{name}\", so {}", Durability::RISK))?;
    }
    let line = match ClusterClient::from(seed.clone()).alter_database(name, &patch).await? {
        AlterOutcome::Unchanged => "nothing to change\n",
        AlterOutcome::Changed { unconfirmed } => {
            note_unconfirmed(&unconfirmed);
            "changed\n"
        }
    };
    // Wait even if nothing changed: an earlier command may have requested the same placement and been blocked.
    if arguments.placement.is_given() && !no_wait {
        settle(seed, name, "the change is recorded, but").await?;
        let now = find(seed, name).await?;
        let spec = DatabaseSpec::of(&now.database);
        let ordered = DatabasePatch { placement: arguments.placement.patch(), ..DatabasePatch::default() };
        if now.id != found.id || spec.clone().apply(&ordered)? != spec {
            return Err(Failure::blocked("another command has cancelled or replaced the change"));
        }
    }
    output::print(line)
}

async fn accept_loss(seed: &NodeClient, arguments: &NameArguments) -> Result<(), Failure> {
    let name = &arguments.name;
    let shards = find(seed, name).await?.database.slots.shards();
    let map = seed.leader_view(RPC_TIMEOUT).await?.map;
    if !shards.into_iter().any(|shard| map.is_abandoned(shard)) {
        return Err(Failure::running(format!(
            "the database \"{name}\" has no shard that `meridian recover` has declared lost: nothing was changed"
        )));
    }
    apply_change(seed, DatabaseChange::AcceptLoss { name: name.clone() }).await?;
    settle(seed, name, "the loss is accepted, but").await?;
    output::print("the database is available again, without the lost keys\n")
}

async fn open(seed: &NodeClient, arguments: &NameArguments) -> Result<(), Failure> {
    let mode = find(seed, &arguments.name).await?.database.fence.mode;
    // Even if the map says open, an earlier attempt may have ended before all shards had opened.
    ClusterClient::from(seed.clone()).force_open_database(&arguments.name).await?;
    output::print(match mode {
        DatabaseMode::Open => "the database is open\n",
        DatabaseMode::Loading => "opened. If its restore was incomplete, keys are missing\n",
        DatabaseMode::Following | DatabaseMode::ReadOnly => {
            "opened. It lacks the writes that its source has taken since the migration ended\n"
        }
    })
}

async fn delete(seed: &NodeClient, arguments: &DropArguments) -> Result<(), Failure> {
    let name = &arguments.name;
    let found = find(seed, name).await?;
    let keys = found.size.value().map(|size| format!("{} ", size.keys)).unwrap_or_default();
    arguments.consent.confirm(&format!("this deletes the database \"{name}\" with its {keys}keys"))?;
    apply_change(seed, DatabaseChange::Drop { name: name.clone() }).await?;
    output::print("dropped\n")
}

/// Looks up a database by name. If it does not exist, the error lists the first existing ones.
async fn find(seed: &NodeClient, name: &str) -> Result<ListedDatabase, Failure> {
    const NAMED_MAX: u32 = 20;
    let cluster = ClusterClient::from(seed.clone());
    if let Some(found) =
        cluster.list_databases(Some(name)).await?.into_iter().find(|one| one.database.name == name)
    {
        return Ok(found);
    }
    let first =
        cluster.page_of_databases(&DatabasePage { limit: NAMED_MAX, ..DatabasePage::default() }).await?;
    let names: Vec<&str> = first.databases.iter().map(|one| one.database.name.as_str()).collect();
    let more =
        if first.has_more { format!(" and {} more", first.total - names.len()) } else { String::new() };
    Err(Failure::running(format!("there is no database \"{name}\", only {}{more}", names.join(", "))))
}

//! Parses the command line and dispatches to the subcommands.

use std::path::PathBuf;

use clap::{Command, CommandFactory, FromArgMatches, Parser, Subcommand, error::ErrorKind};

use crate::{
    backup,
    cluster::{check, endpoint, events, init, mute, name, node, recover, scaling, settings, status},
    complaint,
    config::{self, Config, StartupSettings},
    db, doctor, drill, export,
    failure::Failure,
    health, help, import, key, migrate, output, prices,
    security::{administrators, audit, cert},
    server::{dev, run, start},
    setup, slow_log, top, usage,
};

/// A Redis-compatible key-value store, replicated across regions with Raft.
///
/// Try it with `meridian dev`. `meridian setup` prepares a real cluster.
#[derive(Debug, Parser)]
#[command(name = "meridian", version)]
struct Cli {
    #[command(subcommand)]
    command: Verb,
}

#[derive(Debug, Subcommand)]
enum Verb {
    /// Run a complete cluster in one process, for evaluation and development
    Dev(dev::DevArguments),
    /// Write the files of a production cluster, and print the commands that add, replace, restart or upgrade its nodes
    #[command(after_help = setup::AFTER_HELP)]
    Setup(setup::SetupArguments),
    /// Run a cluster node or a proxy
    #[command(after_help = AFTER_START)]
    Start(Box<StartArguments>),
    /// Initialize a new cluster. Run it once, after starting the nodes
    Init(init::InitArguments),
    /// Show nodes, shards, leaders and replication lag
    Status(status::StatusArguments),
    /// Find problems in the cluster or on the way from an application, each with its evidence and remedy
    Doctor(doctor::DoctorArguments),
    /// Silence a check of `doctor` for a time, or list the muted checks
    Mute(mute::MuteArguments),
    /// Show the history of the cluster: nodes, leaders, moves, settings, backups and findings
    Events(events::EventsArguments),
    /// Set how far the cluster balances itself by load and memory, and show its decisions
    Scaling(scaling::ScalingArguments),
    /// Show the live load of databases and nodes, and where writes spend their time
    Top(top::TopArguments),
    /// Show the slow commands of all processes
    Slowlog(slow_log::SlowLogArguments),
    /// Show a month's usage and cost per database
    Usage(usage::UsageArguments),
    /// Set, show or remove the price list for usage and budgets
    Prices(prices::PricesArguments),
    /// Check that one process is running or ready, as a container health check
    Health(health::HealthArguments),
    /// Check that each shard's replicas are identical, and repair diverged ones
    Check(check::CheckArguments),
    /// Manage databases: their quotas, placement and credentials
    Db(db::DbArguments),
    /// List, drain and remove nodes
    Node(node::NodeArguments),
    /// Set and list the public endpoints at which applications reach each region
    Endpoint(endpoint::EndpointArguments),
    /// Show or set the name of the cluster
    Name(name::NameArguments),
    /// Inject a fault into a cluster and measure the impact on clients
    Drill(drill::DrillArguments),
    /// Restore service after the permanent loss of a majority of the nodes
    Recover(recover::RecoverArguments),
    /// Create, schedule, verify and restore backups, in a directory or in S3
    Backup(backup::BackupArguments),
    /// Move a live Redis or Valkey into a database with a short pause, and keep the way back
    Migrate(migrate::MigrateArguments),
    /// Import data from a Redis or Valkey server, a cluster or a file, and verify the result
    Import(import::ImportArguments),
    /// Export a database to a Redis snapshot file (RDB) or to JSON Lines
    Export(export::ExportArguments),
    /// Create, list and revoke role-based tokens for administrators
    Admin(administrators::AdminArguments),
    /// Create TLS certificates for a certificate authority (CA), nodes and administrators
    Cert(cert::CertArguments),
    /// Create keys, and show or rotate those that encrypt the data directories
    Key(key::KeyArguments),
    /// Show or change the cluster's settings, or check the startup settings
    Config(ConfigArguments),
    /// Verify and print the audit log
    Audit(audit::AuditArguments),
    /// Print a shell completion script
    Completions(CompletionsArguments),
    /// Write the manual pages of all commands into a directory
    #[command(hide = true)]
    ManualPages { directory: PathBuf },
}

const AFTER_START: &str = "Every setting can also be a key in the configuration file (client_listen) or an environment variable \
     (MERIDIAN_CLIENT_LISTEN). Flags override variables, and variables override the file.";

#[derive(Debug, clap::Args)]
struct StartArguments {
    /// Configuration file, in TOML
    #[arg(long, value_name = "FILE", env = "MERIDIAN_CONFIG", hide_env = true)]
    config: Option<PathBuf>,
    #[command(flatten)]
    settings: StartupSettings,
}

#[derive(Debug, clap::Args)]
struct ConfigArguments {
    #[command(subcommand)]
    verb: ConfigVerb,
}

#[derive(Debug, Subcommand)]
enum ConfigVerb {
    /// Validate and print the settings that `start` would use
    #[command(after_help = AFTER_START)]
    Print {
        #[command(flatten)]
        arguments: Box<StartArguments>,
        /// Also run key_command, and check that the settings open the data directory and that the other nodes accept them
        #[arg(long)]
        check_node: bool,
    },
    #[command(flatten)]
    Cluster(Box<settings::SettingsVerb>),
}

#[derive(Debug, clap::Args)]
struct CompletionsArguments {
    /// Shell to generate the script for
    shell: clap_complete::Shell,
}

/// Parses the process's arguments and runs the selected subcommand.
pub(crate) fn run() -> Result<(), Failure> {
    let cli = match command().try_get_matches().and_then(|matches| Cli::from_arg_matches(&matches)) {
        Ok(cli) => cli,
        Err(error) => return refused(&error),
    };
    match cli.command {
        Verb::Dev(arguments) => dev::run(&arguments),
        Verb::Start(arguments) => {
            run::wait_to_start();
            let config = Config::load(arguments.settings, arguments.config.as_deref())?;
            if let Some((arguments, variable, secret)) =
                config::move_secret_to_environment(&config, std::env::args_os())
            {
                let variable = run::EnvVariable { name: &variable, value: secret };
                return Err(run::replace(arguments, Some(variable)));
            }
            start::run(&config, arguments.config.as_deref())
        }
        Verb::Setup(arguments) => setup::run(&arguments),
        Verb::Init(arguments) => init::run(&arguments),
        Verb::Status(arguments) => status::run(&arguments),
        Verb::Doctor(arguments) => doctor::run(&arguments),
        Verb::Mute(arguments) => mute::run(&arguments),
        Verb::Events(arguments) => events::run(&arguments),
        Verb::Scaling(arguments) => scaling::run(&arguments),
        Verb::Name(arguments) => name::run(&arguments),
        Verb::Top(arguments) => top::run(&arguments),
        Verb::Slowlog(arguments) => slow_log::run(&arguments),
        Verb::Usage(arguments) => usage::run(&arguments),
        Verb::Prices(arguments) => prices::run(&arguments),
        Verb::Health(arguments) => health::run(&arguments),
        Verb::Check(arguments) => check::run(&arguments),
        Verb::Db(arguments) => db::run(&arguments),
        Verb::Node(arguments) => node::run(&arguments),
        Verb::Endpoint(arguments) => endpoint::run(&arguments),
        Verb::Drill(arguments) => drill::run(&arguments),
        Verb::Recover(arguments) => recover::run(&arguments),
        Verb::Backup(arguments) => backup::run(&arguments),
        Verb::Migrate(arguments) => migrate::run(&arguments),
        Verb::Import(arguments) => import::run(&arguments),
        Verb::Export(arguments) => export::run(&arguments),
        Verb::Admin(arguments) => administrators::run(&arguments),
        Verb::Cert(arguments) => cert::run(&arguments),
        Verb::Key(arguments) => key::run(&arguments),
        Verb::Audit(arguments) => audit::run(&arguments),
        Verb::Completions(CompletionsArguments { shell }) => {
            let mut script = Vec::new();
            clap_complete::generate(shell, &mut command(), "meridian", &mut script);
            output::print(&String::from_utf8(script).map_err(Failure::running)?)
        }
        Verb::ManualPages { directory } => clap_mangen::generate_to(command(), &directory)
            .map_err(|error| Failure::running(format!("{}: {error}", directory.display()))),
        Verb::Config(ConfigArguments { verb: ConfigVerb::Print { arguments, check_node } }) => {
            config::trial::print(&Config::load(arguments.settings, arguments.config.as_deref())?, check_node)
        }
        Verb::Config(ConfigArguments { verb: ConfigVerb::Cluster(verb) }) => settings::run(&verb),
    }
}

/// The whole command line.
pub(crate) fn command() -> Command {
    help::arrange(Cli::command())
        .mut_subcommand("start", config::with_environment)
        .mut_subcommand("config", |command| command.mut_subcommand("print", config::with_environment))
}

/// Handles a clap error. `--help` and `--version` print to standard output and succeed; any other error becomes a
/// one-line usage failure.
fn refused(error: &clap::Error) -> Result<(), Failure> {
    if matches!(error.kind(), ErrorKind::DisplayHelp | ErrorKind::DisplayVersion) {
        return output::print(&error.render().to_string());
    }
    if error.kind() == ErrorKind::DisplayHelpOnMissingArgumentOrSubcommand {
        output::help(&error.render().to_string());
        return Err(Failure::usage("no command was given"));
    }
    Err(Failure::usage(complaint::line(error, variable_of)))
}

/// Returns the environment variable that supplied the value of `flag`, or `None` if the flag itself was given or the
/// variable is unset.
pub(crate) fn variable_of(flag: &str) -> Option<String> {
    let given = std::env::args().any(|arg| arg.split('=').next() == Some(flag));
    let key = flag.trim_start_matches('-').replace('-', "_");
    let variable = format!("{}{}", config::ENVIRONMENT_PREFIX, key.to_ascii_uppercase());
    (!given && std::env::var_os(&variable).is_some()).then_some(variable)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_command_line_is_consistent() {
        command().debug_assert();
    }

    #[test]
    fn a_wrong_flag_is_answered_in_one_line() {
        let error = Cli::try_parse_from(["meridian", "dev", "--prot", "1"]).unwrap_err();
        let line = refused(&error).unwrap_err().to_string();
        assert!(line.starts_with("unexpected argument '--prot' found"), "{line}");
        assert!(line.contains("--port") && !line.contains('\n'), "{line}");
    }
}

//! The command line.

use std::path::PathBuf;

use clap::{Command, CommandFactory, FromArgMatches, Parser, Subcommand, error::ErrorKind};

use crate::{
    backup,
    cluster::{check, init, node, recover, status},
    complaint,
    config::{self, Config, Settings},
    db, drill, export,
    failure::Failure,
    import, output,
    security::{administrators, audit, cert, tls},
    server::{dev, run, start},
};

/// A Redis-compatible key-value store, replicated over regions by Raft.
///
/// Try it with `meridian dev`. A real cluster is one `meridian start` on each machine, then `meridian init` once.
#[derive(Debug, Parser)]
#[command(name = "meridian", version)]
struct Cli {
    #[command(subcommand)]
    command: Verb,
}

#[derive(Debug, Subcommand)]
enum Verb {
    /// Run a whole cluster in this process, to try it or to develop against it
    Dev(dev::DevArguments),
    /// Run one node of a cluster, or a proxy
    #[command(after_help = AFTER_START)]
    Start(StartArguments),
    /// Create the cluster, once, after its nodes were started
    Init(init::InitArguments),
    /// Show nodes, shards, leaders and how far replicas are behind
    Status(status::StatusArguments),
    /// Compare the replicas of shards, and repair those that differ
    Check(check::CheckArguments),
    /// Create databases for applications, limit them, and give out credentials
    Db(db::DbArguments),
    /// List nodes, drain them, or remove them from the cluster
    Node(node::NodeArguments),
    /// Break a cluster on purpose, and measure what its clients notice
    Drill(drill::Arguments),
    /// Restore service after the majority of the nodes was lost for good
    Recover(recover::RecoverArguments),
    /// Back up all databases to a folder or to S3, check backups, and restore them
    Backup(backup::Arguments),
    /// Import data from a Redis or Valkey server, a cluster, or a file, and check that it has arrived
    Import(import::Arguments),
    /// Write a database to a snapshot file of Redis or to JSON Lines
    Export(export::Arguments),
    /// Give administrators tokens with a role, list them, and revoke them
    Admin(administrators::AdminArguments),
    /// Make certificates for TLS: an authority (CA), nodes and administrators
    Cert(cert::CertArguments),
    /// Show the settings
    Config(ConfigArguments),
    /// Check the audit log
    Audit(audit::AuditArguments),
    /// Print a script that lets a shell complete commands and options
    Completions(CompletionsArguments),
}

const AFTER_START: &str = "Every setting can also be a key of the file (client_listen) or an environment variable \
     (MERIDIAN_CLIENT_LISTEN). A flag overrides the variable, the variable overrides the file.";

#[derive(Debug, clap::Args)]
struct StartArguments {
    /// File with settings, in TOML
    #[arg(long, value_name = "FILE", env = "MERIDIAN_CONFIG", hide_env = true)]
    config: Option<PathBuf>,
    #[command(flatten)]
    settings: Settings,
}

#[derive(Debug, clap::Args)]
struct ConfigArguments {
    #[command(subcommand)]
    verb: ConfigVerb,
}

#[derive(Debug, Subcommand)]
enum ConfigVerb {
    /// Print the settings with which `start` would run, and check them
    #[command(after_help = AFTER_START)]
    Print(StartArguments),
}

#[derive(Debug, clap::Args)]
struct CompletionsArguments {
    /// The shell that reads the script
    shell: clap_complete::Shell,
}

/// Does what the arguments say.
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
            if let Some((arguments, variable, secret)) = config::discreetly(&config, std::env::args_os()) {
                return Err(run::replace(arguments, Some((&variable, secret))));
            }
            start::run(&config, arguments.config.as_deref())
        }
        Verb::Init(arguments) => init::run(&arguments),
        Verb::Status(arguments) => status::run(&arguments),
        Verb::Check(arguments) => check::run(&arguments),
        Verb::Db(arguments) => db::run(&arguments),
        Verb::Node(arguments) => node::run(&arguments),
        Verb::Drill(arguments) => drill::run(&arguments),
        Verb::Recover(arguments) => recover::run(&arguments),
        Verb::Backup(arguments) => backup::run(&arguments),
        Verb::Import(arguments) => import::run(&arguments),
        Verb::Export(arguments) => export::run(&arguments),
        Verb::Admin(arguments) => administrators::run(&arguments),
        Verb::Cert(arguments) => cert::run(&arguments),
        Verb::Audit(arguments) => audit::check(&arguments),
        Verb::Completions(CompletionsArguments { shell }) => {
            let mut script = Vec::new();
            clap_complete::generate(shell, &mut command(), "meridian", &mut script);
            output::print(&String::from_utf8(script).map_err(Failure::running)?)
        }
        Verb::Config(ConfigArguments { verb: ConfigVerb::Print(arguments) }) => {
            let config = Config::load(arguments.settings, arguments.config.as_deref())?;
            tls::Tls::check(&config)?;
            output::print(&config.to_toml()?)
        }
    }
}

fn command() -> Command {
    Cli::command()
        .mut_subcommand("start", config::with_environment)
        .mut_subcommand("config", |command| command.mut_subcommand("print", config::with_environment))
        .mut_subcommands(with_node_address)
}

/// Lets the address of a node lack its port wherever a command takes one.
fn with_node_address(command: Command) -> Command {
    let address = |text: &str| match config::node_address(text) {
        Ok(address) if address.is_empty() => Err("write HOST:PORT, like \"127.0.0.1:7400\"".to_owned()),
        address => address,
    };
    command
        .mut_args(|arg| if arg.get_id().as_str() == "address" { arg.value_parser(address) } else { arg })
        .mut_subcommands(with_node_address)
}

/// Help and version are what was asked for; anything else becomes one line.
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

/// The environment variable that the value of a flag came from, if it came from one.
fn variable_of(flag: &str) -> Option<String> {
    let given = std::env::args().any(|arg| arg.split('=').next() == Some(flag));
    let key = flag.trim_start_matches('-').replace('-', "_");
    let variable = format!("{}{}", config::ENVIRONMENT, key.to_ascii_uppercase());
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

//! Arranges the help: commands in groups, and in `-h` only the options that most people need.

use clap::{Args, Command};

use crate::cluster::target::ClusterTarget;

/// The commands under their headings. After the everyday ones, the order is that of the guide.
const GROUPS: &[(&str, &[&str])] = &[
    ("Everyday commands", &["status", "doctor", "db", "backup", "config", "top"]),
    (
        "Setup commands",
        &["dev", "setup", "init", "start", "node", "endpoint", "name", "scaling", "completions"],
    ),
    ("Monitoring commands", &["events", "slowlog", "mute", "health", "usage", "prices"]),
    ("Security commands", &["admin", "cert", "key", "audit"]),
    ("Repair commands", &["recover", "check", "drill"]),
    ("Migration commands", &["migrate", "import", "export"]),
];

const STARTUP: &str = "config data listen client-listen http-listen join region zone check-node";
const DATABASE: &str = "total-memory eviction home survive reads spread dry-run";
/// The options that `-h` shows, for the commands that have many.
const COMMON: &[(&str, &str)] = &[
    ("dev", "port data nodes regions wan"),
    ("setup", "endpoint backups webhook forget"),
    ("start", STARTUP),
    ("config print", STARTUP),
    ("doctor", "production url ca json"),
    ("db create", DATABASE),
    ("db alter", DATABASE),
    ("db rotate", "label only grace"),
    ("backup create", "db json"),
    ("backup restore", "db at before as missing replace rewind"),
    ("drill", "expect for json"),
    ("migrate assess", "db json"),
    ("migrate start", "db users rescan resync"),
    ("import", "to replace ca"),
];
const CONNECTION_HEADING: &str = "Connection options";
const COMMON_CONNECTION: &str = "address profile";

/// Arranges the help of the program and of all its commands.
pub(crate) fn arrange(program: Command) -> Command {
    let groups: String = GROUPS.iter().map(|(heading, names)| group(&program, heading, names)).collect();
    let template = format!(
        "{{about-with-newline}}\n{{usage-heading}} {{usage}}\n\n{groups}Options:\n{{options}}\n\n\
         `meridian COMMAND -h` shows the common options of a command, and `meridian help COMMAND` all."
    );
    let connection = ClusterTarget::augment_args(Command::new("connection"));
    sort_options(program, "", &connection).help_template(template)
}

/// The heading and the lines of some commands.
fn group(program: &Command, heading: &'static str, names: &[&'static str]) -> String {
    let about =
        |name| program.find_subcommand(name).and_then(Command::get_about).cloned().unwrap_or_default();
    let mut list = Command::new(heading)
        .subcommands(names.iter().map(|name| Command::new(name).about(about(name))))
        .disable_help_flag(true)
        .disable_help_subcommand(true)
        .help_template("{subcommands}");
    format!("{heading}:\n{}\n", list.render_help())
}

/// `path` is the command's name after those of its parents.
fn sort_options(command: Command, path: &str, connection: &Command) -> Command {
    let has = |command: &Command, long: &str| command.get_arguments().any(|arg| arg.get_long() == Some(long));
    // `start` has some of these options too, as settings of its node.
    let connects = has(&command, "profile");
    let common = COMMON.iter().find(|(known, _)| *known == path).map(|(_, common)| *common);
    let command = command.mut_args(|arg| {
        let Some(long) = arg.get_long() else { return arg };
        let is_connection = connects && has(connection, long);
        let shown = if is_connection { Some(COMMON_CONNECTION) } else { common };
        let is_rare = shown.is_some_and(|shown| shown.split(' ').all(|name| name != long));
        arg.hide_short_help(is_rare).help_heading(is_connection.then_some(CONNECTION_HEADING))
    });
    command.mut_subcommands(|inner| {
        let path = format!("{path} {}", inner.get_name());
        sort_options(inner, path.trim_start(), connection)
    })
}

#[cfg(test)]
mod tests;

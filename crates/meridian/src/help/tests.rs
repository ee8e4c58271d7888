mod reference;

use super::*;
use crate::cli;

fn find<'c>(program: &'c Command, path: &str) -> &'c Command {
    path.split(' ').fold(program, |command, name| command.find_subcommand(name).expect(path))
}

fn help(line: &str) -> String {
    cli::command().try_get_matches_from(line.split(' ')).unwrap_err().render().to_string()
}

#[test]
fn every_command_is_in_one_group() {
    let program = cli::command();
    let mut all: Vec<_> =
        program.get_subcommands().filter(|command| !command.is_hide_set()).map(Command::get_name).collect();
    let mut grouped: Vec<_> = GROUPS.iter().flat_map(|(_, names)| names.iter().copied()).collect();
    all.sort_unstable();
    grouped.sort_unstable();
    assert_eq!(grouped, all);
    let text = help("meridian --help");
    assert!(text.contains("<COMMAND>\n\nEveryday commands:\n  status "), "{text}");
}

#[test]
fn the_common_options_exist() {
    let program = cli::command();
    for (path, common) in COMMON {
        let has = |long| find(&program, path).get_arguments().any(|arg| arg.get_long() == Some(long));
        let missing: Vec<_> = common.split(' ').filter(|long| !has(*long) && *long != "check-node").collect();
        assert!(missing.is_empty(), "{path}: {missing:?}");
    }
}

#[test]
fn the_short_help_of_every_command_has_few_options() {
    fn check(command: &Command) {
        let shown =
            command.get_arguments().filter(|arg| !arg.is_positional() && !arg.is_hide_short_help_set());
        assert!(shown.count() <= 10, "{}", command.get_name());
        command.get_subcommands().for_each(check);
    }
    check(&cli::command());
}

#[test]
fn the_long_help_has_all_options_and_those_of_the_connection_last() {
    let [short, long] = ["meridian db create -h", "meridian db create --help"].map(help);
    assert!(short.contains("--total-memory") && !short.contains("--burst") && !short.contains("--node-ca"));
    let (own, connection) = long.split_once("Connection options:").unwrap();
    assert!(own.contains("--burst") && !own.contains("--profile") && connection.contains("--node-ca"));
    assert!(!help("meridian start --help").contains(CONNECTION_HEADING));
}

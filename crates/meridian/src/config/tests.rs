use std::{fs, path::Path, time::Duration};

use clap::FromArgMatches;

use super::*;

/// Parses a command line into settings.
fn flags(line: &[&str]) -> StartupSettings {
    let command = StartupSettings::augment_args(Command::new("test").no_binary_name(true));
    StartupSettings::from_arg_matches(&command.get_matches_from(line)).unwrap()
}

fn with_file<T>(text: &str, run: impl FnOnce(&Path) -> T) -> T {
    let directory = tempfile::tempdir().unwrap();
    let path = directory.path().join("node.toml");
    fs::write(&path, text).unwrap();
    run(&path)
}

fn refused(text: &str) -> String {
    with_file(text, |path| Config::load(StartupSettings::default(), Some(path)).unwrap_err().to_string())
}

#[test]
fn flags_count_over_the_file_and_the_file_over_defaults() {
    let file = "region = \"eu-west\"\nround_trip = \"80ms\"\nroles = [\"node\"]\njoin = [\"a:1\", \"b:1\"]\n";
    let given = flags(&["--region", "us-east", "--max-value", "1MB"]);
    let config = with_file(file, |path| Config::load(given, Some(path)).unwrap());
    assert_eq!(config.region, "us-east");
    assert_eq!(config.round_trip, DurationSetting(Duration::from_millis(80)));
    assert_eq!(config.roles, [ProcessRole::Node]);
    assert_eq!(config.join, ["a:1", "b:1"]);
    assert_eq!(config.max_value, ByteSize(1 << 20));
    assert_eq!(config.zone, "a");
}

#[test]
fn an_unknown_key_is_refused_with_a_suggestion() {
    let line = refused("zone = \"b\"\nregoin = \"eu-west\"\n");
    assert!(line.ends_with("node.toml, line 2: unknown key `regoin`; did you mean `region`?"), "{line}");
    let line = refused("client-listen = \"a:1\"\n");
    assert!(line.ends_with("unknown key `client-listen`; did you mean `client_listen`?"), "{line}");
    let line = refused("xyzzy = 1\n");
    assert!(line.ends_with("unknown key `xyzzy`"), "{line}");
    for (text, instead) in [
        ("port = 1", "`client_listen`"),
        ("requirepass a", "`password`"),
        ("maxmemory = 1gb", "CONFIG SET maxmemory"),
    ] {
        assert!(refused(text).contains(instead), "{text}");
    }
    assert!(refused("[node]\nregion = \"a\"\n").contains("remove `[node]`"));
}

#[test]
fn a_wrong_value_is_refused_with_its_line() {
    let line = refused("region = \"a\"\nround_trip = \"80\"\n");
    assert!(line.contains("node.toml, line 2: ") && line.contains("for 'round_trip'"), "{line}");
    assert!(line.contains("write \"80s\" or \"80ms\""), "{line}");
    assert!(refused("region = \n").contains("line 1"));
    assert!(refused("max_value = \"1GB\"\n").starts_with("max_value: "));
    assert!(refused("roles = []\n").contains("roles: "));
    assert!(refused("roles = [\"proxy\"]\n").starts_with("join: "));
}

#[test]
fn a_file_is_read_as_flags_are() {
    let read =
        |text: &str| with_file(text, |path| Config::load(StartupSettings::default(), Some(path)).unwrap());
    let config = read(
        "\u{feff}join = \"a:1, b\"\r\nmax_clients = \"100\"\r\nroles = \"node\"\r\nlog = \"Warning\"\r\n",
    );
    assert_eq!(config.join, ["a:1", "b:7400"]);
    assert_eq!(
        (config.max_clients, config.roles, config.log.as_str()),
        (100, vec![ProcessRole::Node], "warn")
    );
    assert_eq!(
        read("max_value = \"512M\"\nthreads = 2\nidle_timeout = 0\n").max_value,
        ByteSize(512_000_000)
    );
    assert_eq!(read("join = []\npassword = 1234\n").password, "1234");
}

#[test]
fn a_slip_in_the_file_is_refused_with_the_right_way_to_write_it() {
    assert!(refused("\u{feff}zone = \"a\"\nx = 1\n").contains("line 2: "));
    for (text, right) in [
        ("command_timeout = 10\n", "\"10s\""),
        ("command_timeout = 10s\n", "quotation marks"),
        ("region = eu-west\n", "quotation marks"),
        ("region: \"eu\"\n", "key = \"value\""),
        ("region = “eu”\n", "straight quotation marks"),
        ("region =\u{a0}\"eu\"\n", "no-break space"),
        ("listen = 7400\n", "\"127.0.0.1:7400\""),
        ("max_clients = -1\n", "whole number"),
        ("log = \"loud\"\n", "warn, info"),
        ("roles = \"nodes\"\n", "node, proxy"),
        ("region = [\"a\", \"b\"]\n", "'region'"),
    ] {
        let said = refused(text);
        assert!(said.contains("line 1: ") && said.contains(right) && !said.contains("--"), "{text}: {said}");
    }
}

#[test]
fn settings_of_another_role_have_no_effect() {
    let without_effect = |line: &[&str]| Config::load(flags(line), None).unwrap().without_effect();
    assert_eq!(without_effect(&["--listen", "a", "--max-clients", "5"]), []);
    let proxy = without_effect(&["--roles", "proxy", "--join", "a", "--zone", "b", "--region", "local"]);
    assert_eq!(proxy, [("zone", ProcessRole::Node)]);
    assert_eq!(without_effect(&["--roles", "node", "--password", "x"]), [("password", ProcessRole::Proxy)]);
    let known = keys();
    let names = ROLE_SETTINGS.iter().flat_map(|(_, names)| names.iter());
    names.for_each(|name| assert!(known.iter().any(|key| key == name), "{name}"));
}

#[test]
fn every_setting_has_its_variable_and_its_default_in_the_help() {
    let command = with_environment(StartupSettings::augment_args(Command::new("test")));
    for arg in command.get_arguments().filter(|arg| arg.get_long() != Some("help")) {
        let key = arg.get_id().as_str();
        let variable = arg.get_env().unwrap().to_str().unwrap();
        assert_eq!(variable, format!("MERIDIAN_{}", key.to_uppercase()));
        assert_eq!(arg.get_long(), Some(key.replace('_', "-").as_str()));
        assert!(arg.get_help().is_some(), "{key} has a help text");
    }
}

#[test]
fn defaults_in_the_help_are_those_in_force() {
    let toml: toml::Table =
        toml::from_str(&StartupSettings::default().or_default().to_toml().unwrap()).unwrap();
    for arg in StartupSettings::augment_args(Command::new("test")).get_arguments() {
        let help = arg.get_help().map(ToString::to_string).unwrap_or_default();
        let Some((_, stated)) = help.split_once("[default: ") else { continue };
        let value = match &toml[arg.get_id().as_str()] {
            toml::Value::String(text) => text.clone(),
            toml::Value::Array(items) => {
                items.iter().filter_map(toml::Value::as_str).collect::<Vec<_>>().join(",")
            }
            other => other.to_string(),
        };
        assert_eq!(stated.trim_end_matches(']'), value, "{}", arg.get_id());
    }
}

#[test]
fn the_printed_configuration_round_trips() {
    let config = Config::load(flags(&["--region", "eu-west", "--join", "a:1"]), None).unwrap();
    let again = with_file(&config.to_toml().unwrap(), |path| {
        Config::load(StartupSettings::default(), Some(path)).unwrap()
    });
    assert_eq!(again, config);
}

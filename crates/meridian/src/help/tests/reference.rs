//! Generates the manual's pages on the command line, the startup settings, the findings and the management API.

use std::{fs, path::Path};

use clap::{Arg, Command};
use meridian_admin::findings::checks::{MEANINGS, check_names};
use serde_json::Value;

use super::{CONNECTION_HEADING, GROUPS, cli, find};

const OPENAPI: &str = include_str!("../../../../http/console/openapi.json");
/// The bodies whose fields the page of the API lists.
const BODIES: &str = "NewDatabase Placement NewToken NewBackup NewRestore Job";

fn assert_is_current(name: &str, title: &str, body: &str) {
    let page = format!(
        "# {title}\n\n<!-- Generated from the source; do not edit. To update: MERIDIAN_BLESS=1 cargo test -p meridian reference -->\n\n{body}"
    );
    let path = Path::new(env!("CARGO_MANIFEST_DIR")).join("../../docs/reference").join(name);
    if std::env::var_os("MERIDIAN_BLESS").is_some() {
        fs::write(&path, &page).unwrap();
    }
    assert!(
        fs::read_to_string(path).unwrap() == page,
        "{name} is out of date: run this test with MERIDIAN_BLESS=1"
    );
}

fn table<const N: usize>(head: [&str; N], rows: impl Iterator<Item = [String; N]>) -> String {
    let cell = |text: String| text.split_whitespace().collect::<Vec<_>>().join(" ").replace('|', "\\|");
    let rows: String = rows.map(|row| format!("| {} |\n", row.map(cell).join(" | "))).collect();
    if rows.is_empty() { rows } else { format!("\n| {} |\n{}|\n{rows}", head.join(" | "), "|---".repeat(N)) }
}

/// The help of an argument, with its choices and its default.
fn meaning(arg: &Arg) -> String {
    let mut text = arg.get_long_help().or(arg.get_help()).map(ToString::to_string).unwrap_or_default();
    if arg.get_action().takes_values() {
        for choice in arg.get_possible_values().iter().filter(|choice| choice.get_help().is_some()) {
            text += &format!("<br>`{}`: {}", choice.get_name(), choice.get_help().unwrap());
        }
        let defaults: Vec<_> = arg.get_default_values().iter().map(|value| value.to_string_lossy()).collect();
        if !defaults.concat().is_empty() {
            text += &format!(" [default: {}]", defaults.join(" "));
        }
    }
    text
}

fn options<'a>(args: impl Iterator<Item = &'a Arg>) -> String {
    table(["argument", "meaning"], args.map(|arg| [format!("`{arg}`"), meaning(arg)]))
}

fn section(command: &Command, path: &str) -> String {
    let about = command.get_long_about().or(command.get_about()).unwrap().to_string();
    let mut text = format!("\n### {path}\n\n{}.\n", about.trim_end_matches('.'));
    let has_settings = ["start", "config print"].contains(&path);
    if has_settings {
        text += "\nEvery [startup setting](startup-settings.md) is an option too.\n";
    }
    text += &options(command.get_arguments().filter(|arg| {
        let is_own = !has_settings || ["config", "check_node"].contains(&arg.get_id().as_str());
        is_own && !arg.is_hide_set() && arg.get_id() != "help" && arg.get_help_heading().is_none()
    }));
    let inner = command.get_subcommands().filter(|inner| inner.get_name() != "help");
    text + &inner.map(|inner| section(inner, &format!("{path} {}", inner.get_name()))).collect::<String>()
}

fn program() -> Command {
    let mut program = cli::command();
    program.build();
    program
}

#[test]
fn the_page_of_the_command_line_is_current() {
    let program = program();
    let mut body = "`meridian help COMMAND` prints the same texts. [Configuration](configuration.md#administration-commands) \
                    explains profiles and exit codes.\n"
        .to_owned();
    for (heading, names) in GROUPS {
        body += &format!("\n## {heading}\n");
        body.extend(names.iter().map(|name| section(find(&program, name), name)));
    }
    body += &format!("\n## {CONNECTION_HEADING}\n\nThe commands that administer a cluster take these too.\n");
    body += &options(find(&program, "status").get_arguments().filter(|arg| arg.get_help_heading().is_some()));
    assert_is_current("cli.md", "Command line", &body);
}

#[test]
fn the_page_of_the_startup_settings_is_current() {
    let program = program();
    let mut settings: Vec<_> = find(&program, "start").get_arguments().collect();
    settings.retain(|arg| !["config", "help"].contains(&arg.get_id().as_str()));
    settings.sort_by_key(|arg| arg.get_id().as_str());
    let rows = settings.into_iter().map(|arg| [format!("`{}`", arg.get_id()), meaning(arg)]);
    let body = "These are the settings of `meridian start`. [Configuration](configuration.md) explains their forms and syntax. \
                For `maxmemory` and other Redis settings, see [`CONFIG` settings](settings.md).\n";
    assert_is_current(
        "startup-settings.md",
        "Startup settings",
        &(body.to_owned() + &table(["setting", "meaning"], rows)),
    );
}

#[test]
fn the_page_of_the_findings_is_current() {
    let rows = check_names().zip(MEANINGS).map(|(name, meaning)| {
        let (severity, condition) = meaning.split_once(": ").expect(name);
        [format!("`{name}`"), severity.to_lowercase(), condition.to_owned()]
    });
    let body = "These are the checks of [`meridian doctor`](../guide/alerts.md), causes before their effects. Those of activity \
                look at the last minute, so a finding stays for up to a minute after its cause has gone.\n";
    assert_is_current(
        "findings.md",
        "Findings",
        &(body.to_owned() + &table(["check", "severity", "condition"], rows)),
    );
}

#[test]
fn the_page_of_the_management_api_is_current() {
    fn members(object: &Value) -> impl Iterator<Item = (&String, &Value)> {
        object.as_object().unwrap().iter()
    }
    let text = |value: &Value| value.as_str().unwrap_or_default().to_owned();
    let document: Value = serde_json::from_str(OPENAPI).unwrap();
    let routes = members(&document["paths"]).flat_map(|(path, methods)| {
        members(methods).map(move |(method, route)| {
            let query =
                route["parameters"].as_array().into_iter().flatten().filter(|one| one["in"] == "query");
            let query =
                query.map(|one| format!("<br>`{}`: {}", text(&one["name"]), text(&one["description"])));
            let status = members(&route["responses"]).map(|(status, _)| status).min().unwrap();
            let effect = text(&route["summary"]) + &query.collect::<String>();
            [format!("`{} {path}`", method.to_uppercase()), effect, status.clone()]
        })
    });
    let mut body = "[HTTP API](http-api.md#management-api) explains tokens and errors. `GET /v1/openapi.json` describes all \
                    requests and responses.\n\n## Routes\n"
        .to_owned();
    body += &table(["request", "effect and query parameters", "status"], routes);
    for name in BODIES.split(' ') {
        let fields = members(&document["components"]["schemas"][name]["properties"]);
        let rows = fields.map(|(field, schema)| [format!("`{field}`"), text(&schema["description"])]);
        body += &format!("\n## {name}\n{}", table(["field", "meaning"], rows));
    }
    assert_is_current("management-api.md", "Management API", &body);
}

//! Renders the command table as `docs/reference/commands.md`. A test checks that the file is up to date.

mod wording;

use std::collections::BTreeMap;

use crate::{Access, CommandSpec, Route, introspect::syntax, table, table::rows};

/// Renders the page: the differences from Redis, then every command.
pub fn page() -> String {
    let mut page = format!("{HEADER}\n{}\n{COLUMNS}", differences());
    let mut groups: Vec<_> = rows().map(|spec| spec.group).collect();
    groups.sort_unstable();
    groups.dedup();
    for group in groups {
        page += &format!("\n### {}\n\n{TABLE_HEADER}", group.into_str());
        for spec in rows().filter(|spec| spec.group == group && !is_bare_container(spec)) {
            page += &line(spec);
        }
    }
    page
}

const HEADER: &str = "\
# Commands

<!-- Generated from the command table; do not edit. To update: MERIDIAN_BLESS=1 cargo test -p meridian-command -->

## What differs from Redis

[Differences from Redis](differences.md) covers shards, scripts, client-side caching, replies and JSON.
";

const COLUMNS: &str = "\
## All commands

*Where* is the component that executes a command:

- **one shard**: the shard that owns all of its keys, or a [transaction](sharding.md) if there are several.
- **split by key**: each shard executes the command for the keys that it owns.
- **all shards**: every shard executes it.
- **process**: the process that the client is connected to.

*Log* marks commands that go through the Raft log. *Differs* marks commands that are listed \
[above](#single-commands).
";

const TABLE_HEADER: &str = "\
| command | since | where | log | cost | what it does | differs |
|---|---|---|---|---|---|---|
";

/// Lists the differences from Redis by command. Commands with the same difference share a line.
fn differences() -> String {
    let mut lines: Vec<&str> = Vec::new();
    let mut commands: BTreeMap<&str, Vec<String>> = BTreeMap::new();
    for spec in rows().filter(|spec| !spec.docs.differs.is_empty()) {
        let names = commands.entry(spec.docs.differs).or_default();
        if names.is_empty() {
            lines.push(spec.docs.differs);
        }
        names.push(format!("`{}`", spec.name.replace('|', " ")));
    }
    let line = |differs: &&str| format!("- {}: {differs}\n", commands[differs].join(", "));
    format!("### Single commands\n\n{}", lines.iter().map(line).collect::<String>())
}

/// Whether the row is a container that cannot be called without a subcommand.
fn is_bare_container(spec: &CommandSpec) -> bool {
    table::Container::ALL.iter().any(|container| container.spec().name == spec.name)
}

fn line(spec: &CommandSpec) -> String {
    let name = spec.name.replace('|', " ");
    format!(
        "| `{}` | {} | {} | {} | {} | {} | {} |\n",
        syntax(&name, spec.docs.args).replace('|', "\\|"),
        spec.docs.since,
        place(spec),
        if spec.access == Access::Write { "yes" } else { "" },
        wording::complexity(spec),
        wording::summary(spec),
        if spec.docs.differs.is_empty() { "" } else { "yes" },
    )
}

fn place(spec: &CommandSpec) -> &'static str {
    match spec.route {
        Route::Keys
        | Route::Cursor
        | Route::Slot
        | Route::RandomShard
        | Route::Script
        | Route::FirstShard => "one shard",
        Route::SplitKeys => "split by key",
        Route::AllShards => "all shards",
        Route::Local => "process",
    }
}

#[cfg(test)]
mod tests {
    use std::{env, fs, path::Path};

    #[test]
    fn the_page_is_that_of_the_table() {
        let path = Path::new(env!("CARGO_MANIFEST_DIR")).join("../../docs/reference/commands.md");
        let page = super::page();
        if env::var_os("MERIDIAN_BLESS").is_some() {
            fs::write(&path, &page).expect("the page can be written");
        }
        let written = fs::read_to_string(&path).unwrap_or_default();
        assert!(written == page, "commands.md is out of date: run this test with MERIDIAN_BLESS=1");
    }
}

//! Renders the settings reference, `docs/reference/settings.md`. A test checks that the file is up to date.

use std::{collections::BTreeMap, fmt::Write};

use meridian_command::settings;

use super::{
    ListenInfo, ProcessSettings,
    no_effect::NO_EFFECT,
    table::{ProxySetting, SETTINGS},
};

const HEADER: &str = "\
# Settings of `CONFIG`

<!-- Generated from the tables of settings; do not edit. To update: MERIDIAN_BLESS=1 cargo test -p meridian-proxy document -->

`CONFIG GET` accepts every setting name of Redis 7.0 and 8.0, and returns the current value. For the configuration file and flags, \
see [startup settings](startup-settings.md).

## Per-process settings

`CONFIG SET` changes these only in the process that the client is connected to, until it restarts.

| setting | default | what it does | `CONFIG SET` |
|---|---|---|---|
";

const REPLICATED: &str = "
## Cluster-wide settings

`CONFIG SET` stores these for the whole cluster, so they survive restarts. Names in parentheses are older aliases.

| setting | default | what it does |
|---|---|---|
";

const WITHOUT_EFFECT: &str = "
## Settings without effect

Clients and tools that set these get `OK`, and `CONFIG GET` shows what was set, but nothing changes. *Italics* mark the settings \
whose value is fixed.
";

/// The one setting of the process's table that is stored in the cluster map.
const PASSWORD: &str = "requirepass";

/// Renders the whole page as Markdown.
pub fn page() -> String {
    let own = ProcessSettings::default();
    let listens = ListenInfo::USUAL;
    let shown = |setting: &ProxySetting| setting.value(&own, listens);
    let mut page = String::from(HEADER);
    let mut cluster_rows = BTreeMap::new();
    for setting in SETTINGS {
        let ProxySetting { name, summary, .. } = setting;
        if *name == PASSWORD {
            cluster_rows.insert(*name, format!("| `{name}` | {} | {summary} |\n", code(&shown(setting))));
            continue;
        }
        let (default, change) = match (setting.is_found(), setting.is_constant()) {
            (true, _) => (String::new(), "no"),
            (false, true) => (code(&shown(setting)), "no"),
            (false, false) if setting.at_start(listens).is_some() => {
                (code(&shown(setting)), "at startup only")
            }
            (false, false) => (code(&shown(setting)), "yes"),
        };
        // Writing to a String cannot fail.
        let _ = writeln!(page, "| `{name}` | {default} | {summary} | {change} |");
    }
    page += REPLICATED;
    let defaults = settings::Settings::default();
    for setting in
        settings::SETTINGS.iter().filter(|setting| super::table::find(setting.name.as_bytes()).is_none())
    {
        let older = setting.old_name.map_or_else(String::new, |name| format!(" (`{name}`)"));
        let default = code(&setting.text(&defaults));
        let row = format!("| `{}`{older} | {default} | {} |\n", setting.name, setting.summary);
        cluster_rows.insert(setting.name, row);
    }
    page.extend(cluster_rows.into_values());
    page += WITHOUT_EFFECT;
    for group in NO_EFFECT {
        let names = group.settings.iter().map(|setting| {
            if setting.is_fixed() { format!("*`{}`*", setting.name) } else { format!("`{}`", setting.name) }
        });
        let _ = write!(page, "\n{}\n\n{}\n", group.why, names.collect::<Vec<_>>().join(", "));
    }
    page
}

fn code(value: &str) -> String {
    if value.is_empty() { String::new() } else { format!("`{value}`") }
}

#[cfg(test)]
mod tests {
    use std::path::Path;

    #[test]
    fn the_settings_page_matches_the_tables() {
        let path = Path::new(env!("CARGO_MANIFEST_DIR")).join("../../docs/reference/settings.md");
        let page = super::page();
        if std::env::var_os("MERIDIAN_BLESS").is_some() {
            std::fs::write(&path, &page).expect("the page can be written");
        }
        let written = std::fs::read_to_string(&path).unwrap_or_default();
        assert!(written == page, "settings.md is out of date: run this test with MERIDIAN_BLESS=1");
    }
}

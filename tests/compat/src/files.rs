//! The case files: which there are, and what differs from one.

use std::{
    fs,
    path::{Path, PathBuf},
};

use meridian_command::{CommandSpec, EngineCommand, Flags, Group, ProxyCommand};

fn path_of(spec: &CommandSpec) -> PathBuf {
    let file = spec.name.to_ascii_lowercase().replace('|', "-") + ".case";
    Path::new(env!("CARGO_MANIFEST_DIR")).join("cases").join(spec.group.into_str()).join(file)
}

/// Further files of a command: what a later version of Redis added to it, as in `set.8.4.case`.
fn later(path: &Path) -> Vec<PathBuf> {
    let stem = path.file_stem().unwrap_or_default().to_string_lossy().into_owned() + ".";
    let directory = path.parent().and_then(|directory| fs::read_dir(directory).ok());
    let paths = directory.into_iter().flatten().flatten().map(|entry| entry.path());
    let is_later = |other: &PathBuf| {
        let name = other.file_name().unwrap_or_default().to_string_lossy();
        other != path && name.starts_with(&stem) && name.ends_with(".case")
    };
    let mut found: Vec<PathBuf> = paths.filter(is_later).collect();
    found.sort();
    found
}

/// Hands over every command that clients may send to the engine, with its files and what is written there.
///
/// # Panics
/// If a command has no file.
pub fn each(each: impl FnMut(&CommandSpec, &Path, &str)) {
    let specs = EngineCommand::ALL.iter().map(|command| command.spec());
    each_of(specs.filter(|spec| !spec.flags.contains(Flags::INTERNAL)), each);
}

/// Hands over every command about users, which is the proxy's, with its files and what is written there.
///
/// # Panics
/// If a command has no file.
pub fn each_about_users(each: impl FnMut(&CommandSpec, &Path, &str)) {
    let specs = ProxyCommand::ALL.iter().map(|command| command.spec());
    // HELP speaks in words of its own.
    each_of(specs.filter(|spec| spec.parent() == Some("ACL") && spec.name != "ACL|HELP"), each);
}

fn each_of<'s>(
    specs: impl Iterator<Item = &'s CommandSpec>,
    mut each: impl FnMut(&CommandSpec, &Path, &str),
) {
    for spec in specs {
        let path = path_of(spec);
        for path in [path.clone()].into_iter().chain(later(&path)) {
            let text =
                fs::read_to_string(&path).unwrap_or_else(|error| panic!("{}: {error}", path.display()));
            each(spec, &path, &text);
        }
    }
}

/// The text with every number in its shortest form, if the command's replies hold doubles: Redis 7.0 prints 17 digits.
pub fn with_shortest_doubles(spec: &CommandSpec, text: &str) -> String {
    if !matches!(spec.group, Group::SortedSet | Group::Geo | Group::Scripting) {
        return text.to_owned();
    }
    let is_end = |char: char| !(char.is_ascii_digit() || ".e+-".contains(char));
    let parts = text.split_inclusive(is_end).map(|part| {
        let number = part.trim_end_matches(is_end);
        let double =
            if number.contains(['.', 'e']) || number.len() > 15 { number.parse::<f64>().ok() } else { None };
        // Coordinates have 17 decimal places there, so one near 0 loses digits.
        let rounded = |double: f64| format!("{double:.17}").parse().expect("a printed number");
        let double = double.map(|double| if spec.group == Group::Geo { rounded(double) } else { double });
        double.map_or_else(|| part.to_owned(), |double| format!("{double}{}", &part[number.len()..]))
    });
    parts.collect()
}

/// The first line that differs, with what stands before it; `None` if nothing does.
pub fn difference(path: &Path, wanted: &str, came: &str) -> Option<String> {
    if wanted == came {
        return None;
    }
    let differing = wanted.lines().zip(came.lines()).position(|(wanted, came)| wanted != came);
    let at = differing.unwrap_or_else(|| wanted.lines().count().min(came.lines().count()));
    let line = |text: &str, at: usize| text.lines().nth(at).unwrap_or_default().to_owned();
    let before = line(wanted, at.saturating_sub(1));
    let wanted = line(wanted, at);
    let came = line(came, at);
    Some(format!("{}:{}: after {before}\nwanted: {wanted}\ncame:   {came}", path.display(), at + 1))
}

/// Compares what came with what a file says.
///
/// # Panics
/// If they differ, with the first line that does.
pub fn compare(path: &Path, wanted: &str, came: &str) {
    if let Some(difference) = difference(path, wanted, came) {
        panic!("{difference}");
    }
}

//! Writes to standard output and standard error, and formats tables, lists and sizes.

use std::{
    io::{self, IsTerminal, Write},
    time::Duration,
};

use meridian_command::quotes::printable;
pub(crate) use meridian_topology::units::size;
use tabled::{
    builder::Builder,
    settings::{Padding, Style},
};

use crate::failure::Failure;

/// Writes data to standard output.
///
/// # Errors
/// Fails if the write fails, for example because the pipe is closed.
pub(crate) fn print(text: &str) -> Result<(), Failure> {
    let mut stdout = io::stdout().lock();
    let written = stdout.write_all(text.as_bytes()).and_then(|()| stdout.flush());
    written.map_err(|error| Failure::running(format!("standard output: {error}")))
}

/// Writes a value to standard output as one line of JSON.
///
/// # Errors
/// As [`print()`].
pub(crate) fn print_json(value: &impl serde::Serialize) -> Result<(), Failure> {
    print(&(serde_json::to_string(value).map_err(Failure::running)? + "\n"))
}

/// Writes text that replaces the screen's content, if standard output is a terminal.
///
/// # Errors
/// As [`print()`].
pub(crate) fn print_screen(text: &str) -> Result<(), Failure> {
    const CLEAR: &str = "\x1b[H\x1b[2J";
    print(&format!("{}{text}", if io::stdout().is_terminal() { CLEAR } else { "" }))
}

/// Prints a failure to standard error.
pub(crate) fn complain(failure: &Failure) {
    // A failure of standard error cannot be reported anywhere.
    let _ = writeln!(io::stderr().lock(), "meridian: {}", printable(failure.to_string().as_bytes()));
}

/// Prints help to standard error, ahead of a usage error.
pub(crate) fn help(text: &str) {
    // A failure of standard error cannot be reported anywhere.
    let _ = writeln!(io::stderr().lock(), "{text}");
}

/// Prints a progress note or a warning to standard error.
pub(crate) fn note(line: &str) {
    // A failure of standard error cannot be reported anywhere.
    let _ = writeln!(io::stderr().lock(), "meridian: {}", printable(line.as_bytes()));
}

/// Begins a table with its heading.
pub(crate) fn table<'h>(heading: impl IntoIterator<Item = &'h str>) -> Builder {
    Builder::from_iter([heading])
}

/// Renders a table with two spaces between columns. Control characters in cells are escaped.
pub(crate) fn columns(table: Builder) -> String {
    let rows = Vec::<Vec<String>>::from(table).into_iter();
    let mut table =
        rows.map(|row| row.into_iter().map(|cell| printable(cell.as_bytes()))).collect::<Builder>().build();
    table.with(Style::empty()).with(Padding::new(0, 2, 0, 0));
    table.to_string().lines().map(|line| line.trim_end().to_owned() + "\n").collect()
}

/// Joins the first few names, followed by the count of the rest.
pub(crate) fn abbreviate_list<S: std::borrow::Borrow<str>>(names: &[S]) -> String {
    const SHOWN: usize = 5;
    match names.split_at_checked(SHOWN) {
        Some((first, rest @ [_, ..])) => format!("{} and {} more", first.join(", "), rest.len()),
        _ => names.join(", "),
    }
}

/// Formats a duration with its two largest units.
pub(crate) fn age(age: Duration) -> String {
    let seconds = age.as_secs();
    let days = seconds / 86_400;
    let hours = seconds / 3600 % 24;
    let minutes = seconds / 60 % 60;
    match (days, hours, minutes) {
        (0, 0, 0) => format!("{seconds}s"),
        (0, 0, _) => format!("{minutes}m{}s", seconds % 60),
        (0, _, _) => format!("{hours}h{minutes}m"),
        _ => format!("{days}d{hours}h"),
    }
}

/// A figure for a table, or a dash if it is unknown.
pub(crate) fn or_unknown<T>(value: Option<T>, show: impl FnOnce(T) -> String) -> String {
    value.map_or_else(|| "-".to_owned(), show)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ages_have_two_units() {
        assert_eq!(age(Duration::from_secs(59)), "59s");
        assert_eq!(age(Duration::from_secs(61)), "1m1s");
        assert_eq!(age(Duration::from_secs(2 * 3600 + 300)), "2h5m");
        assert_eq!(age(Duration::from_secs(3 * 86_400)), "3d0h");
    }

    #[test]
    fn long_lists_of_names_are_cut() {
        let names = ["a", "b", "c", "d", "e", "f", "g"];
        assert_eq!(
            [abbreviate_list(&names[..5]), abbreviate_list(&names)],
            ["a, b, c, d, e", "a, b, c, d, e and 2 more"]
        );
    }
}

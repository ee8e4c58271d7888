//! Standard output and standard error.

use std::io::{self, Write};

use meridian_command::quotes::printable;
use tabled::{
    builder::Builder,
    settings::{Padding, Style},
};

use crate::{config::Size, failure::Failure};

/// Writes data to standard output.
///
/// # Errors
/// If nobody reads it any more.
pub(crate) fn print(text: &str) -> Result<(), Failure> {
    let mut stdout = io::stdout().lock();
    let written = stdout.write_all(text.as_bytes()).and_then(|()| stdout.flush());
    written.map_err(|error| Failure::running(format!("standard output: {error}")))
}

/// Tells the user why the program ends.
pub(crate) fn complain(failure: &Failure) {
    // There is nobody left to tell if this fails.
    let _ = writeln!(io::stderr().lock(), "meridian: {}", printable(failure.to_string().as_bytes()));
}

/// Shows help that was not asked for, before a complaint.
pub(crate) fn help(text: &str) {
    // As above.
    let _ = writeln!(io::stderr().lock(), "{text}");
}

/// Tells the user what the program is waiting for.
pub(crate) fn note(line: &str) {
    // As above.
    let _ = writeln!(io::stderr().lock(), "meridian: {}", printable(line.as_bytes()));
}

/// A table as text: columns with two spaces between them. Control characters in cells are escaped.
pub(crate) fn columns(table: Builder) -> String {
    let rows = Vec::<Vec<String>>::from(table).into_iter();
    let mut table =
        rows.map(|row| row.into_iter().map(|cell| printable(cell.as_bytes()))).collect::<Builder>().build();
    table.with(Style::empty()).with(Padding::new(0, 2, 0, 0));
    table.to_string().lines().map(|line| line.trim_end().to_owned() + "\n").collect()
}

/// The first few names, and how many more there are.
pub(crate) fn some_of<S: std::borrow::Borrow<str>>(names: &[S]) -> String {
    const SHOWN: usize = 5;
    match names.split_at_checked(SHOWN) {
        Some((first, rest @ [_, ..])) => format!("{} and {} more", first.join(", "), rest.len()),
        _ => names.join(", "),
    }
}

/// A number of bytes for people: the two or three first digits are enough to look at.
pub(crate) fn size(bytes: u64) -> String {
    const UNITS: [(&str, u64); 3] = [("GB", 1 << 30), ("MB", 1 << 20), ("KB", 1 << 10)];
    if bytes.is_multiple_of(1 << 10) {
        return Size(bytes).to_string();
    }
    match UNITS.iter().find(|(_, unit)| bytes >= *unit) {
        Some((name, unit)) => format!("{:.1}{name}", bytes as f64 / *unit as f64),
        None => format!("{bytes}B"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn sizes_are_short() {
        for (bytes, text) in [(0, "0B"), (1000, "1000B"), (512 << 20, "512MB"), (1_500_000, "1.4MB")] {
            assert_eq!(size(bytes), text);
        }
    }

    #[test]
    fn long_lists_of_names_are_cut() {
        let names = ["a", "b", "c", "d", "e", "f", "g"];
        assert_eq!([some_of(&names[..5]), some_of(&names)], ["a, b, c, d, e", "a, b, c, d, e and 2 more"]);
    }
}

//! Refuses `let (a, b) = (x, y);`: it saves a line, and makes every reader pair names with values, which hides locks and
//! side effects.
//!
//! A tuple stays allowed where the values are related: in a `let … else` that matches them together, and where a value uses
//! a name that the statement rebinds before it, as in a swap.

use std::path::Path;

use super::Finding;

/// Appends the statements of `code`, whose comments and strings are blanked out.
pub(super) fn check(path: &Path, code: &str, findings: &mut Vec<Finding>) {
    for (start, keyword) in code.match_indices("let ") {
        let before = &code[..start];
        if !before.ends_with(is_in_name)
            && binds_unrelated_values(&code[start + keyword.len()..]) == Some(true)
        {
            let line = before.matches('\n').count() + 1;
            findings.push(Finding::new(path, line, "unrelated values in one tuple: give each its own `let`"));
        }
    }
}

/// Judges the text after a `let`. `None` if it does not assign a tuple to a tuple.
fn binds_unrelated_values(statement: &str) -> Option<bool> {
    let (patterns, mut rest) = tuple(statement)?;
    if let Some(annotated) = rest.strip_prefix(':') {
        rest = tuple(annotated)?.1;
    }
    let (values, rest) = tuple(rest.strip_prefix('=')?)?;
    if !rest.starts_with(';') || patterns.len() < 2 || patterns.len() != values.len() {
        return None;
    }
    let uses_earlier_name = |(index, value): (usize, &&str)| {
        let mut earlier = patterns[..index].iter().flat_map(|pattern| variables(pattern));
        earlier.any(|name| variables(value).any(|used| used == name))
    };
    Some(!values.iter().enumerate().any(uses_earlier_name))
}

/// The elements of the parenthesized list at the start of `text`, and the text after it.
fn tuple(text: &str) -> Option<(Vec<&str>, &str)> {
    let inner = text.trim_start().strip_prefix('(')?;
    let mut elements = Vec::new();
    let mut start = 0;
    let mut depth = 0_u32;
    let mut generics = 0_u32;
    let mut is_in_parameters = false;
    for (at, letter) in inner.char_indices() {
        let before = &inner[start..at];
        match letter {
            // A character literal.
            _ if before.ends_with('\'') && inner[at + letter.len_utf8()..].starts_with('\'') => {}
            '(' | '[' | '{' => depth += 1,
            ')' if depth == 0 => {
                // A comma may follow the last element.
                elements.extend(Some(before).filter(|last| !last.trim().is_empty() || !last.contains('\n')));
                return Some((elements, inner[at + 1..].trim_start()));
            }
            ')' | ']' | '}' => depth = depth.checked_sub(1)?,
            '<' if depth == 0 && (generics > 0 || before.ends_with("::")) => generics += 1,
            '>' if depth == 0 => generics = generics.saturating_sub(1),
            '|' if depth == 0 => is_in_parameters = matches!(before.trim(), "" | "move"),
            ',' if depth == 0 && generics == 0 && !is_in_parameters => {
                elements.push(before);
                start = at + 1;
            }
            _ => {}
        }
    }
    None
}

/// The words of `text` that may name a variable: no fields, methods, paths, types or keywords of patterns.
fn variables(text: &str) -> impl Iterator<Item = &str> {
    let starts = text.char_indices().filter(|&(at, letter)| {
        let before = text[..at].trim_end_matches("..");
        let follows_owner = before.len() == at && (before.ends_with('.') || before.ends_with("::"));
        (letter.is_lowercase() || letter == '_') && !text[..at].ends_with(is_in_name) && !follows_owner
    });
    starts
        .filter_map(|(at, _)| text[at..].split(|letter| !is_in_name(letter)).next())
        .filter(|word| !matches!(*word, "mut" | "ref" | "_"))
}

fn is_in_name(letter: char) -> bool {
    letter.is_alphanumeric() || letter == '_'
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::tidy::blank_out;

    fn is_refused(code: &str) -> bool {
        let mut findings = Vec::new();
        check(Path::new("a.rs"), &blank_out(code), &mut findings);
        !findings.is_empty()
    }

    #[test]
    fn unrelated_values_are_refused() {
        for code in [
            "let (a, b) = (x, y);",
            "let (a, b) = (\"x\", \"y\");",
            "let (Copier { a, b }, mut torn) = (&mut *self.copier.lock(), 0);",
            "let (mut a, mut b): (Map<u8, u8>, _) =\n (Map::<u8, u8>::new(), &mut c);",
            "let (a, b) = (\n self.a,\n |x, y| f(x, ')', self.a),\n);",
        ] {
            assert!(is_refused(code), "{code}");
        }
    }

    #[test]
    fn related_values_are_allowed() {
        for code in [
            "let (a, b) = (b, a);",
            "let (a, b) = (a.min(b), 0..a);",
            "let (Some(a), Some(b)) = (x, y) else { return };",
            "if let (Some(a), Some(b)) = (x, y) {}",
            "let (a, b) = pair();",
            "let (a, b) = (x, y).into();",
            "// let (a, b) = (x, y);",
        ] {
            assert!(!is_refused(code), "{code}");
        }
    }
}

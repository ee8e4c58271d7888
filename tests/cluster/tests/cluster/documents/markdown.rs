//! Parses a page into the steps that it asks its reader to take.
//!
//! A `console` block is typed, and a `toml` or `js` block is saved. Comments of the form `<!-- test: … -->` are directives:
//!
//! | directive | meaning |
//! |---|---|
//! | `skip: REASON` | the next block is not tested |
//! | `dev` | the following blocks need `meridian dev`, with its variables in `.env` |
//! | `packaged` | the rest of the page needs machines with the package; see [`super::packaged`] |
//! | `source RULE…` | the following blocks need a Redis with three keys, whose user `default` also has these ACL rules |
//! | `destroy ADDRESS…` | these machines are lost permanently |
//! | `wait COMMAND` | a person would take so long that this command succeeds |
//! | `let SAMPLE COMMAND` | from here on, this sample of a random id stands for the command's output |

use std::{
    fs,
    path::{Path, PathBuf},
};

use anyhow::{Context, Result, bail};

/// One action of a page's reader.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum Step {
    /// Save a file on every machine. Its first line is a comment that begins with its name.
    Save { name: String, text: String },
    /// Type a command.
    Type(Typed),
    /// Make sure that `meridian dev` is running.
    RequireDev,
    /// Take the remaining steps on machines with the package.
    UsePackage,
    /// Start the source of a migration, with these ACL rules.
    Source(Vec<String>),
    /// Kill these machines and delete their data.
    Destroy(Vec<String>),
    /// Repeat a command that the page does not show until it succeeds.
    Wait(String),
    /// Replace a sample in the following steps by the output of a command, once that has any.
    Let { sample: String, command: String },
}

/// A command and its expected output.
#[derive(Debug, Default, PartialEq, Eq)]
pub(super) struct Typed {
    /// The line number in the page, from 1.
    pub(super) line: usize,
    pub(super) command: String,
    /// The expected standard output. If empty, any output is accepted.
    pub(super) output: Vec<String>,
}

const DIRECTIVE: &str = "<!-- test: ";

/// The root of the repository.
pub(super) fn checkout() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("../..")
}

/// The steps of a page, whose path is relative to the checkout.
pub(super) fn read_page(page: &str) -> Result<Vec<Step>> {
    let text = fs::read_to_string(checkout().join(page)).with_context(|| format!("cannot read {page}"))?;
    steps(&text).with_context(|| page.to_owned())
}

fn steps(text: &str) -> Result<Vec<Step>> {
    let mut steps = Vec::new();
    let mut is_skipped = false;
    let mut lines = text.lines().zip(1..);
    while let Some((line, number)) = lines.next() {
        let place = || format!("line {number}: {line}");
        if let Some(directive) = line.trim_start().strip_prefix(DIRECTIVE) {
            let directive = directive.strip_suffix(" -->").with_context(place)?;
            match directive.split_once(' ').unwrap_or((directive, "")) {
                ("skip:", reason) if !reason.is_empty() => is_skipped = true,
                ("dev", "") => steps.push(Step::RequireDev),
                ("wait", command) if !command.is_empty() => steps.push(Step::Wait(command.to_owned())),
                ("let", rest) => {
                    let (sample, command) = rest.split_once(' ').with_context(place)?;
                    steps.push(Step::Let { sample: sample.to_owned(), command: command.to_owned() });
                }
                ("packaged", "") => steps.push(Step::UsePackage),
                ("source", rules) => {
                    steps.push(Step::Source(rules.split_whitespace().map(str::to_owned).collect()))
                }
                ("destroy", machines) => {
                    steps.push(Step::Destroy(machines.split(' ').map(str::to_owned).collect()));
                }
                _ => bail!("{}: unknown directive", place()),
            }
            continue;
        }
        let Some(language) = line.trim_start().strip_prefix("```") else { continue };
        let indent = line.len() - line.trim_start().len();
        let block = lines.by_ref().take_while(|(line, _)| line.trim() != "```");
        let block: Vec<(&str, usize)> =
            block.map(|(line, number)| (line.get(indent..).unwrap_or_default(), number)).collect();
        match language {
            _ if std::mem::take(&mut is_skipped) => {}
            "console" => steps.extend(typed(&block)?.into_iter().map(Step::Type)),
            "toml" => steps.push(saved(&block, "# ", ".toml").with_context(place)?),
            "js" => steps.push(saved(&block, "// ", ".mjs").with_context(place)?),
            _ => {}
        }
    }
    Ok(steps)
}

/// Parses a file block, given the comment prefix and the file extension of its language.
fn saved(block: &[(&str, usize)], comment: &str, ending: &str) -> Result<Step> {
    let first = block.first().and_then(|(line, _)| line.strip_prefix(comment)).unwrap_or_default();
    let name = first.split([' ', ',', ':']).next().filter(|name| name.ends_with(ending));
    let name = name.context("the first line must be a comment that begins with the file's name")?;
    let text = block.iter().map(|(line, _)| format!("{line}\n")).collect();
    Ok(Step::Save { name: name.to_owned(), text })
}

fn typed(block: &[(&str, usize)]) -> Result<Vec<Typed>> {
    let mut commands: Vec<Typed> = Vec::new();
    for (line, number) in block {
        if let Some(command) = line.strip_prefix("$ ") {
            commands.push(Typed { line: *number, command: command.to_owned(), ..Typed::default() });
            continue;
        }
        let last =
            commands.last_mut().with_context(|| format!("line {number}: output before the first command"))?;
        last.output.push((*line).to_owned());
    }
    Ok(commands)
}

/// Whether the lines are as expected: `…` is any text, and on a line of its own any lines.
pub(super) fn matches(expected: &[String], lines: &[&str]) -> bool {
    match expected {
        [] => lines.iter().all(|line| line.trim().is_empty()),
        [any, rest @ ..] if any == "…" => (0..=lines.len()).any(|skipped| matches(rest, &lines[skipped..])),
        [first, rest @ ..] => {
            lines.first().is_some_and(|line| line_matches(first.trim_end(), line.trim_end()))
                && matches(rest, &lines[1..])
        }
    }
}

fn line_matches(expected: &str, line: &str) -> bool {
    let Some((begin, rest)) = expected.split_once('…') else { return expected == line };
    let Some(line) = line.strip_prefix(begin) else { return false };
    let ends = line.char_indices().map(|(at, _)| at).chain([line.len()]);
    ends.into_iter().any(|at| line_matches(rest, &line[at..]))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn blocks_become_steps() -> Result<()> {
        let text = "Text.\n```console\n$ one  # here\nout…\n\n$ two\n```\n<!-- test: skip: it takes long -->\n\
                    ```console\n$ three\n```\n```toml\n# a.toml, for all\nb = 1\n```\n```js\n// b.mjs\n```\n<!-- test: destroy x y -->\n\
                    ```text\n$ four\n```\n<!-- test: dev -->\n";
        let steps = steps(text)?;
        let one = Typed {
            line: 3,
            command: "one  # here".to_owned(),
            output: vec!["out…".to_owned(), String::new()],
        };
        let two = Typed { line: 6, command: "two".to_owned(), output: Vec::new() };
        let file = Step::Save { name: "a.toml".to_owned(), text: "# a.toml, for all\nb = 1\n".to_owned() };
        let program = Step::Save { name: "b.mjs".to_owned(), text: "// b.mjs\n".to_owned() };
        let destroy = Step::Destroy(vec!["x".to_owned(), "y".to_owned()]);
        assert_eq!(steps, [Step::Type(one), Step::Type(two), file, program, destroy, Step::RequireDev]);
        Ok(())
    }

    #[test]
    fn an_ellipsis_matches_any_text() {
        let is = |expected: &[&str], lines: &[&str]| {
            matches(&expected.iter().map(|line| (*line).to_owned()).collect::<Vec<_>>(), lines)
        };
        assert!(is(&["a … c…", "d"], &["a b c", "d", ""]));
        assert!(is(&["…", "d", "…"], &["a", "b", "d"]));
        assert!(!is(&["a"], &["a", "b"]));
        assert!(!is(&["a … c"], &["a b d"]));
    }
}

//! Links lead somewhere, and the manual stays short enough to be read.

use std::path::{Component, Path, PathBuf};

use super::Finding;

/// The most words of the written pages under each of these paths.
const WORDS_MAX: &[(&str, usize)] = &[("docs/guide", 18_000), ("docs", 40_000), ("crates/README.md", 3_000)];
/// Marks a page that nobody writes.
const GENERATED: &str = "<!-- Generated from ";
const FOLDER: &str = "docs/";

/// The lines of a page outside its code blocks, with their numbers.
fn prose(page: &str) -> impl Iterator<Item = (&str, usize)> {
    let mut is_in_block = false;
    page.lines().zip(1..).filter(move |(line, _)| {
        is_in_block ^= line.trim_start().starts_with("```");
        !is_in_block
    })
}

/// Whether a heading has this anchor, as GitHub derives it.
fn has_anchor(page: &str, anchor: &str) -> bool {
    prose(page).filter_map(|(line, _)| line.strip_prefix('#')?.trim_start_matches('#').strip_prefix(' ')).any(
        |heading| {
            let kept = heading.chars().filter(|letter| letter.is_alphanumeric() || " -_".contains(*letter));
            kept.collect::<String>().to_lowercase().replace(' ', "-") == anchor
        },
    )
}

fn normalized(path: &Path) -> PathBuf {
    path.components().fold(PathBuf::new(), |mut path, part| {
        if part != Component::ParentDir || !path.pop() {
            path.push(part);
        }
        path
    })
}

/// The targets of a page's links, or the pages of the manual that any other file names, each with its line.
fn targets<'c>(is_page: bool, content: &'c str) -> Vec<(&'c str, usize)> {
    if is_page {
        let links = |(line, number): (&'c str, usize)| {
            line.split("](").skip(1).filter_map(move |rest| Some((rest.split_once(')')?.0, number)))
        };
        return prose(content).flat_map(links).filter(|(target, _)| !target.contains(':')).collect();
    }
    let names = |(line, number): (&'c str, usize)| {
        line.match_indices(FOLDER).filter_map(move |(at, _)| {
            let name = line[at..]
                .split(|letter: char| !letter.is_alphanumeric() && !"/-_.#".contains(letter))
                .next()?;
            name.contains(".md").then(|| (name.trim_end_matches('.'), number))
        })
    };
    content.lines().zip(1..).flat_map(names).collect()
}

/// Appends the links of `content` that lead nowhere. `read` takes a path from the top of the tree, and gives `None` only if
/// nothing is there.
pub(super) fn check_links(
    path: &Path,
    content: &str,
    read: &dyn Fn(&Path) -> Option<String>,
    findings: &mut Vec<Finding>,
) {
    let is_page = path.extension().is_some_and(|ending| ending == "md");
    let base = if is_page { path.parent().unwrap_or(Path::new("")) } else { Path::new("") };
    for (target, line) in targets(is_page, content) {
        let (file, anchor) = target.split_once('#').unwrap_or((target, ""));
        let found =
            if file.is_empty() { Some(content.to_owned()) } else { read(&normalized(&base.join(file))) };
        if !found.is_some_and(|page| anchor.is_empty() || has_anchor(&page, anchor)) {
            findings.push(Finding::new(path, line, format!("the link to {target} leads nowhere")));
        }
    }
}

/// The words of a file that count towards the limits.
pub(super) fn written_words(path: &Path, content: &str) -> usize {
    let is_written = path.extension().is_some_and(|ending| ending == "md") && !content.contains(GENERATED);
    if is_written { content.split_whitespace().count() } else { 0 }
}

/// Appends the limits that these files exceed with their [words](written_words).
pub(super) fn check_size(files: &[(&Path, usize)], findings: &mut Vec<Finding>) {
    for (part, most) in WORDS_MAX {
        let words: usize =
            files.iter().filter(|(path, _)| path.starts_with(part)).map(|(_, words)| words).sum();
        if words > *most {
            let what = format!("{words} words, {most} are allowed: move details beside their code");
            findings.push(Finding::new(Path::new(part), 0, what));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn lines_of_dead_links(path: &str, content: &str) -> Vec<usize> {
        let read = |path: &Path| {
            (path == Path::new(FOLDER).join("a.md")).then(|| "# One `b`, two\n```\n# c\n```".into())
        };
        let mut findings = Vec::new();
        check_links(Path::new(path), content, &read, &mut findings);
        findings.iter().map(|finding| finding.line).collect()
    }

    #[test]
    fn a_link_needs_its_file_and_its_heading() {
        let page = "# Own\n[x](../a.md#one-b-two) [x](#own) [x](https://example.com)\n[x](a.md)\n[x](../a.md#c)\n```\n[x](y)\n```";
        assert_eq!(lines_of_dead_links(&[FOLDER, "guide/b.md"].concat(), page), [3, 4]);
    }

    #[test]
    fn other_files_name_pages_from_the_top() {
        let text = format!("See {FOLDER}a.md.\n\"{FOLDER}b.md\"\n`{FOLDER}a.md#gone`");
        assert_eq!(lines_of_dead_links("deploy/alerts.yml", &text), [2, 3]);
    }

    #[test]
    fn only_written_pages_count_towards_their_limits() {
        let page = Path::new(FOLDER).join("guide/a.md");
        assert_eq!(written_words(&page, "# One two"), 3);
        assert_eq!(written_words(&page, &format!("# One\n{GENERATED}two -->")), 0);
        let mut findings = Vec::new();
        check_size(&[(&page, 18_001)], &mut findings);
        assert_eq!(findings.len(), 1);
    }
}

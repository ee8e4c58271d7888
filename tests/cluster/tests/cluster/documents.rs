//! Runs the commands that `README.md` and the pages under `docs/` print, and compares their output with the page.
//!
//! A *walk* is a list of pages that one test follows in order. Its pages share one cluster, so a page that changes the
//! cluster irreversibly comes last. Every page with a `console` block must be in a walk, unless the block is marked
//! `<!-- test: skip: REASON -->`. [`markdown`] has the directives, and [`reader`] the differences from a real setup.

mod markdown;
mod packaged;
mod reader;
mod years;

use std::{fs, path::Path};

use anyhow::{Context, Result, ensure};

use markdown::{Step, checkout, read_page};
use reader::Reader;

const README_WALK: &[&str] = &["README.md"];

/// Pages that need no cluster, or `meridian dev`.
const LOCAL_WALK: &[&str] = &[
    "docs/topics/follower-reads.md",
    "docs/topics/search.md",
    "docs/topics/sentinel-and-cluster.md",
    "docs/topics/usage.md",
    "docs/reference/http-api.md",
    "docs/reference/migration.md",
    // Restarts `meridian dev` with other options.
    "docs/guide/try-it.md",
];

const BY_HAND_WALK: &[&str] = &["docs/reference/configuration.md"];

/// The pages for the README's cluster, on machines with the package.
const GUIDE_WALK: &[&str] = &[
    "docs/guide/set-up.md",
    "docs/guide/connect.md",
    "docs/guide/regions.md",
    "docs/guide/memory.md",
    "docs/guide/databases.md",
    "docs/guide/alerts.md",
    "docs/guide/upgrade.md",
    "docs/guide/secrets.md",
    "docs/guide/backups.md",
    "docs/guide/symptoms.md",
    "docs/guide/undo.md",
    "docs/guide/disks.md",
    "docs/guide/from-redis.md",
    "docs/guide/from-upstash.md",
    "docs/guide/leave.md",
    // Destroys the cluster, and restores it.
    "docs/guide/lost-quorum.md",
    // Changes the cluster's names.
    "docs/topics/vercel.md",
    // Replaces a machine by one with another address.
    "docs/guide/machines.md",
];

const WALKS: [&[&str]; 4] = [README_WALK, LOCAL_WALK, BY_HAND_WALK, GUIDE_WALK];

#[test]
fn the_readme_works_as_printed() -> Result<()> {
    follow(README_WALK)
}

/// The walk of the guide runs them.
#[test]
fn the_readme_sets_a_cluster_up_with_the_commands_of_the_guide() -> Result<()> {
    let commands = |page| -> Result<Vec<String>> {
        let steps = read_page(page)?.into_iter().skip_while(|step| *step != Step::UsePackage);
        Ok(steps
            .filter_map(|step| if let Step::Type(typed) = step { Some(typed.command) } else { None })
            .collect())
    };
    let readme = commands("README.md")?;
    let mut guide = [commands(GUIDE_WALK[0])?, commands(GUIDE_WALK[1])?].concat().into_iter();
    ensure!(
        !readme.is_empty() && readme.iter().all(|command| guide.any(|other| other == *command)),
        "{readme:#?}"
    );
    Ok(())
}

#[test]
fn the_pages_for_one_machine_work_as_printed() -> Result<()> {
    follow(LOCAL_WALK)
}

#[test]
fn a_cluster_by_hand_works_as_printed() -> Result<()> {
    follow(BY_HAND_WALK)
}

#[test]
fn the_guide_works_as_printed() -> Result<()> {
    let Some(mut site) = packaged::Site::new()? else { return Ok(()) };
    GUIDE_WALK.iter().try_for_each(|page| site.follow(page))?;
    site.check_operations()
}

#[test]
fn every_page_with_commands_is_in_a_walk() -> Result<()> {
    let mut pages = vec!["README.md".to_owned()];
    collect_pages(Path::new("docs"), &mut pages)?;
    let followed = WALKS.concat();
    for page in &followed {
        ensure!(pages.iter().any(|found| found == page), "{page} is in a walk but does not exist");
    }
    for page in &pages {
        let has_commands = read_page(page)?.iter().any(|step| matches!(step, Step::Type(_)));
        let is_followed = followed.contains(&page.as_str());
        ensure!(
            is_followed || !has_commands,
            "{page} has commands: add it to a walk, or mark its blocks with `<!-- test: skip: REASON -->`"
        );
        ensure!(has_commands || !is_followed, "{page} is in a walk but has no commands");
    }
    Ok(())
}

/// Appends the Markdown files below `folder`. All paths are relative to the checkout.
fn collect_pages(folder: &Path, pages: &mut Vec<String>) -> Result<()> {
    for entry in fs::read_dir(checkout().join(folder))? {
        let entry = entry?;
        let path = folder.join(entry.file_name());
        if entry.file_type()?.is_dir() {
            collect_pages(&path, pages)?;
        } else if path.extension().is_some_and(|extension| extension == "md") {
            pages.push(path.to_str().context("a page's name is not UTF-8")?.to_owned());
        }
    }
    Ok(())
}

fn follow(walk: &[&str]) -> Result<()> {
    // Without network namespaces, `Network::new` has already recorded the skip.
    let Some(mut reader) = Reader::new()? else { return Ok(()) };
    walk.iter().try_for_each(|page| reader.follow(page))
}

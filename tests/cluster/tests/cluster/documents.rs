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
use reader::{CLUSTER_PAGE, Reader};

const README_WALK: &[&str] = &["README.md"];

/// Pages that need no cluster, or `meridian dev`.
const LOCAL_WALK: &[&str] = &[
    "docs/start/install.md",
    "docs/reference/cli.md",
    "docs/deploy/configuration.md",
    "docs/troubleshoot/status.md",
    "docs/troubleshoot/node-down.md",
    "docs/troubleshoot/out-of-memory.md",
    "docs/troubleshoot/slow-commands.md",
    "docs/secure/users.md",
    "docs/reference/http-api.md",
    "docs/develop/retries.md",
    "docs/develop/cluster-clients.md",
    "docs/develop/follower-reads.md",
    "docs/operate/quotas.md",
    "docs/operate/memory.md",
    "docs/operate/export.md",
    "docs/operate/consistency-checks.md",
    "docs/operate/doctor.md",
    "docs/operate/events.md",
    "docs/operate/durability.md",
    "docs/reference/search.md",
    "docs/operate/usage.md",
    // Leaves a backup schedule behind.
    "docs/troubleshoot/deleted-data.md",
    // Restarts `meridian dev` with other options.
    "docs/start/local-cluster.md",
];

const DATABASES_WALK: &[&str] = &[
    "docs/deploy/checklist.md",
    "docs/operate/upgrade.md",
    "docs/operate/databases.md",
    "docs/start/first-application.md",
    "docs/deploy/load-balancing.md",
    "docs/develop/sentinel.md",
    "docs/secure/tokens.md",
    "docs/reference/management-api.md",
    "docs/operate/migrate-from-redis.md",
    "docs/operate/migrate-from-upstash.md",
    "docs/operate/redis-replicas.md",
    "docs/operate/placement.md",
    "docs/operate/resharding.md",
    "docs/operate/scaling.md",
    // Removes a node.
    "docs/operate/nodes.md",
];

const BACKUP_AND_SECURITY_WALK: &[&str] = &[
    // Expects its backup to be the only one in the directory.
    "docs/operate/backup.md",
    "docs/operate/import.md",
    "docs/operate/restore.md",
    "docs/operate/backup-schedule.md",
    "docs/operate/archive.md",
    "docs/secure/backup-encryption.md",
    "docs/secure/administration-port.md",
    "docs/secure/audit-log.md",
    "docs/operate/monitoring.md",
    // Leaves encrypted audit logs behind.
    "docs/secure/encryption.md",
    // Disables the plaintext ports.
    "docs/secure/tls.md",
];

/// Destroys two nodes.
const RECOVERY_WALK: &[&str] = &["docs/troubleshoot/quorum-lost.md"];

/// The pages from their directive `packaged` on.
const PACKAGE_WALK: &[&str] = &[
    "README.md",
    // Adds a node, and destroys the cluster.
    "docs/deploy/setup.md",
    "docs/deploy/vercel.md",
];

const WALKS: [&[&str]; 6] =
    [README_WALK, PACKAGE_WALK, LOCAL_WALK, DATABASES_WALK, BACKUP_AND_SECURITY_WALK, RECOVERY_WALK];

#[test]
fn the_readme_works_as_printed() -> Result<()> {
    follow(README_WALK)
}

#[test]
fn the_pages_for_one_machine_work_as_printed() -> Result<()> {
    follow(LOCAL_WALK)
}

#[test]
fn the_pages_on_databases_and_nodes_work_as_printed() -> Result<()> {
    follow(DATABASES_WALK)
}

#[test]
fn the_pages_on_backups_and_security_work_as_printed() -> Result<()> {
    follow(BACKUP_AND_SECURITY_WALK)
}

#[test]
fn the_page_on_a_lost_quorum_works_as_printed() -> Result<()> {
    follow(RECOVERY_WALK)
}

#[test]
fn the_package_and_setup_work_as_printed() -> Result<()> {
    let Some(mut site) = packaged::Site::new()? else { return Ok(()) };
    PACKAGE_WALK.iter().try_for_each(|page| site.follow(page))?;
    site.check_operations()
}

#[test]
fn every_page_with_commands_is_in_a_walk() -> Result<()> {
    let mut pages = vec!["README.md".to_owned()];
    collect_pages(Path::new("docs"), &mut pages)?;
    let followed = [WALKS.concat(), vec![CLUSTER_PAGE]].concat();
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

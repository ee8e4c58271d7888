//! Takes a cluster from `meridian setup` through three years, with the lines that `setup` prints.

use std::time::Duration;

use anyhow::{Result, ensure};
use meridian_testkit::until;

use super::packaged::Site;
use crate::WITHIN;

const DAY: Duration = Duration::from_secs(86_400);
const READS: &str = ". ./shop.env; redis-cli --cacert cluster/ca.crt -u \"$REDIS_URL\" get greeting | tee /dev/stderr | grep hello";
/// Succeeds while the node of `n1` is ready.
const IS_READY: &str = "curl --silent --fail http://n1.test:7490/readyz";

#[test]
fn a_cluster_from_setup_gets_through_three_years() -> Result<()> {
    let Some(mut site) = Site::new()? else { return Ok(()) };
    site.export("MERIDIAN_PROFILE=cluster/admin");
    setup(
        &site,
        &format!(
            "n1.test=fra n2.test=ams n3.test=lon --endpoint kv.example.com --webhook {}",
            site.webhook.url
        ),
    )?;
    ensure!(!site.webhook.bodies().is_empty(), "the cluster has not tested the webhook");
    run_all(
        &site,
        &[
            "meridian db create shop && meridian db env shop --label web > shop.env",
            ". ./shop.env; redis-cli --cacert cluster/ca.crt -u \"$REDIS_URL\" set greeting hello",
            "test -z \"$(ssh root@n1.test 'find . -type f ! -name \"*.deb\"')\"",
        ],
    )?;
    change_settings(&site)?;
    let_certificates_expire(&site)?;
    replace_machines(&site)?;
    rotate_a_token(&site)?;
    refuse_wrong_files(&site)?;
    move_the_key_off_the_disk(&site)?;
    lose_the_folder(&site)
}

fn run_all(site: &Site, lines: &[&str]) -> Result<()> {
    lines.iter().try_for_each(|line| site.run(line, &[]))
}

/// Runs `meridian setup`, and then each line that it prints.
fn setup(site: &Site, arguments: &str) -> Result<()> {
    let said = site.output(&format!("meridian setup {arguments}"))?;
    let commands = said.lines().take_while(|line| !line.contains("DNS records"));
    let lines: Vec<&str> = commands.filter_map(|line| line.strip_prefix("  ")).collect();
    ensure!(!lines.is_empty(), "no commands in {said}");
    run_all(site, &lines)
}

fn change_settings(site: &Site) -> Result<()> {
    run_all(
        site,
        &[
            "test \"$(meridian config get maxmemory)\" != 0",
            "meridian config set replace_after 10m && test \"$(meridian config get replace_after)\" = 10m",
            "meridian config set maxmemory 0 && meridian init",
            "meridian config get maxmemory | grep --line-regexp '0B\\?'",
            "meridian config set maxmemory 1gb",
        ],
    )
}

fn let_certificates_expire(site: &Site) -> Result<()> {
    let reports = "{ meridian doctor || true; } | grep --after-context 3 'certificate.*expire'";
    site.advance_clock(759 * DAY)?;
    site.run(&format!("! {reports}"), &[])?;
    site.advance_clock(2 * DAY)?;
    site.retry(&format!("{reports} | grep 'meridian setup'"), &[])?;
    let is_alert = |body: &serde_json::Value| body["finding"]["check"] == "expiring_certificate";
    until(WITHIN, "the alert", || site.webhook.bodies().iter().any(is_alert))?;
    run_all(site, &[READS, IS_READY])?;

    site.advance_clock(335 * DAY)?;
    site.retry(&format!("! {IS_READY}"), &[])?;
    // A restarted node makes new connections to its peers.
    site.run("ssh root@n2.test systemctl restart meridian", &[])?;
    site.retry("meridian status --strict", &[])?;
    run_all(site, &[&format!("! ({READS})"), "meridian db create later"])?;
    setup(site, "")?;
    run_all(site, &[READS, IS_READY, &format!("! {reports}")])
}

fn replace_machines(site: &Site) -> Result<()> {
    let is_healthy_with = |count: usize| {
        let line =
            format!("meridian status --strict --json | python3 -c \"{COUNT_NODES}\" | grep -x {count}");
        site.retry(&line, &[]).and_then(|()| site.run(READS, &[]))
    };
    site.destroy("n3.test")?;
    setup(site, "--forget n3.test n4.test=lon")?;
    is_healthy_with(3)?;
    site.destroy("n2.test")?;
    setup(site, "n2.test=ams")?;
    is_healthy_with(3)?;
    setup(site, "n3.test=sin")?;
    is_healthy_with(4)
}

const COUNT_NODES: &str = "import json, sys; print(len(json.load(sys.stdin)['nodes']))";

fn rotate_a_token(site: &Site) -> Result<()> {
    let with = |file: &str| READS.replace("shop.env", file);
    run_all(
        site,
        &[
            "meridian db env shop --label worker > worker.env && mv shop.env old.env",
            "meridian db rotate shop --label web --only --grace 1h > shop.env",
            READS,
            &with("old.env"),
        ],
    )?;
    site.retry("{ meridian doctor || true; } | grep 'web.* is in use, and expires'", &[])?;
    site.advance_clock(DAY)?;
    site.retry(&format!("! ({})", with("old.env")), &[])?;
    run_all(site, &[READS, &with("worker.env")])
}

/// Each edit of a copied folder would keep the node from its data.
fn refuse_wrong_files(site: &Site) -> Result<()> {
    let edits = [
        "sed -i s,/var/lib/meridian,/var/lib/other, node.toml",
        "sed -i s,data.key,/etc/meridian/data.key, node.toml; cp backup.key data.key",
    ];
    edits.iter().try_for_each(|edit| {
        let line = format!("scp -r cluster/n1.test root@n1.test: && ssh root@n1.test '(cd n1.test && {edit}) && ! n1.test/install'");
        site.run(&line, &[])
    })
}

fn move_the_key_off_the_disk(site: &Site) -> Result<()> {
    let with_wrong_key = "meridian setup --key-command 'cat /etc/meridian/backup.key' && \
                          scp -r cluster/n1.test root@n1.test: && ! ssh root@n1.test n1.test/install";
    site.run(with_wrong_key, &[])?;
    site.run("for n in 1 2 3 4; do ssh root@n$n.test cp -p /etc/meridian/data.key /run/; done", &[])?;
    setup(site, "--key-command 'cat /run/data.key'")?;
    run_all(site, &["! ssh root@n1.test test -e /etc/meridian/data.key", READS])
}

fn lose_the_folder(site: &Site) -> Result<()> {
    run_all(
        site,
        &[
            "mv cluster lost",
            // A folder that is made again has other secrets.
            "meridian setup n1.test=fra --dir other && scp -r other/n1.test root@n1.test: && ! ssh root@n1.test n1.test/install",
            "mkdir cluster; for n in 1 2 3; do scp -r root@n$n.test:/etc/meridian cluster/n$n.test; done",
            "meridian setup --new-ca 2>&1 | grep 'no folder for the node at n4.test'",
            "scp -r root@n4.test:/etc/meridian cluster/n4.test",
        ],
    )?;
    for _ in 0..3 {
        // A repeated command takes no second step.
        site.run("meridian setup --new-ca", &[])?;
        setup(site, "--new-ca")?;
        site.retry("meridian status --strict", &[])?;
        site.run(READS, &[])?;
    }
    site.retry("! meridian db list --profile lost/admin", &[])?;
    setup(site, "")?;
    run_all(site, &["meridian db create under-the-new-ca", READS])
}

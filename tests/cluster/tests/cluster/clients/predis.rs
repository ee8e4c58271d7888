//! Predis in Sentinel mode. Version 1 cannot log in to a sentinel, and sends a new client's first read to a listed replica.

use std::{path::Path, process::Command};

use anyhow::Result;
use meridian_testkit::Setup;

use super::{library::is_installed_for_full_tier, writer::Writer};
use crate::databases::{Application, db};

#[test]
fn requests_get_no_error_while_the_leader_is_killed() -> Result<()> {
    let probe = ["-r", "require 'Predis/Autoloader.php';"];
    if !is_installed_for_full_tier("Predis", Command::new("php").args(probe))? {
        return Ok(());
    }
    Setup::new(3).sentinels().setting("sentinel_public = [\"shop\"]").run(|cluster| {
        db(cluster, &["create", "shop"])?;
        let shop = Application::new(cluster, "shop")?;
        let leader = cluster.busiest()?;
        let sentinel = |offset: usize| cluster.nodes()[(leader + offset) % 3].sentinel_listen();
        let options =
            ["shop", &shop.name, &shop.password, &sentinel(1).to_string(), &sentinel(2).to_string()];
        let mut writer = Writer::start_with(Path::new("php"), "sentinel_predis.php", sentinel(0), &options)?;
        writer.go_on()?;
        cluster.node(leader).kill();
        writer.go_on()?;
        cluster.start_node(leader)?;
        cluster.wait_ready()?;
        writer.go_on()?;
        writer.finish()
    });
    Ok(())
}

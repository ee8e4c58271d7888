//! Advice on the placement, from the regions in which the clients are.

use anyhow::{Context, Result, ensure};
use meridian_testkit::{Cluster, Setup, until};

use super::{evidence, finds};
use crate::{
    WITHIN,
    databases::{Application, db},
};

fn send(cluster: &Cluster, application: &Application, node: usize, command: &[&str]) -> Result<()> {
    application.client(cluster, node)?.pipeline(&vec![command.to_vec(); 1100])?;
    Ok(())
}

#[test]
fn clients_in_another_region_get_advice_that_can_be_followed() {
    Setup::new(2)
        .regions(&["east", "west"])
        .setting("wan = \"east:west=40ms\"")
        .setting("round_trip = \"40ms\"")
        .run(|cluster| {
            for name in ["moved", "shared"] {
                db(cluster, &["create", name, "--home", "east", "--voters", "1"])?;
            }
            send(cluster, &Application::new(cluster, "moved")?, 1, &["SET", "key", "value"])?;
            let shared = Application::new(cluster, "shared")?;
            send(cluster, &shared, 0, &["SET", "key", "value"])?;
            send(cluster, &shared, 1, &["GET", "key"])?;

            let replica = finds(cluster, "read_replica", "database shared", || Ok(()))?;
            ensure!(
                replica["remedy"].as_str().is_some_and(|text| text.contains("--read-regions west")),
                "{replica}"
            );
            let home = finds(cluster, "home_region", "database moved", || Ok(()))?;
            ensure!(evidence(&home).starts_with("100 % of its commands came from west"), "{home}");
            ensure!(evidence(&home).contains(" to 1 ms"), "{home}");
            let command =
                home["remedy"].as_str().and_then(|text| text.split('`').nth(1)).context("a command")?;
            db(cluster, &command.split(' ').skip(2).collect::<Vec<_>>())?;
            until(WITHIN, "the only copy in the west", || {
                db(cluster, &["explain", "moved"]).is_ok_and(|explained| {
                    explained.contains("home west") && explained.contains("0 GB of traffic between regions")
                })
            })
        });
}

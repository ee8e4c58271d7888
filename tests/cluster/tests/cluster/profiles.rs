//! How administration commands find a cluster: several addresses, profiles, and the node's own file.

use std::{fs, net::TcpStream, process::Command};

use anyhow::{Result, ensure};
use meridian_testkit::{Setup, binary, until};

use crate::WITHIN;

const SECRET: &str = "0123456789abcdef0123";

/// The exit code and both outputs of a command.
fn run(variables: &[(&str, &str)], arguments: &[&str]) -> Result<(Option<i32>, String)> {
    let output = Command::new(binary()?).args(arguments).envs(variables.iter().copied()).output()?;
    Ok((output.status.code(), String::from_utf8_lossy(&[output.stdout, output.stderr].concat()).into_owned()))
}

#[test]
fn commands_find_their_credentials_and_pass_over_a_dead_or_frozen_node() -> Result<()> {
    let folder = tempfile::tempdir()?;
    let file = |name: &str| folder.path().join(name).display().to_string();
    fs::write(file("secret"), format!("# new\r\n{SECRET} \r\n"))?;
    Setup::new(3).setting(&format!("cluster_secret_file = {:?}", file("secret"))).run_unformed(|cluster| {
        let addresses: Vec<String> = cluster.nodes().iter().map(|node| node.listen().to_string()).collect();
        fs::write(
            file("profile.toml"),
            format!("addresses = {addresses:?}\ncluster_secret_file = \"secret\""),
        )?;
        fs::write(
            file("node.toml"),
            format!("listen = {:?}\njoin = {addresses:?}\ncluster_secret = {SECRET:?}", addresses[0]),
        )?;
        let [profile, node_file] = ["", "node.toml"].map(file);
        // Only the others have a `join` list, so the cluster must begin at the first node.
        until(WITHIN, "the first node", || TcpStream::connect(&addresses[0]).is_ok())?;
        let (code, said) = run(&[], &["init", "--profile", &profile])?;
        ensure!(code == Some(0) && said.contains("created") && !said.contains("does not answer"), "{said}");
        until(WITHIN, "full redundancy", || {
            run(&[], &["status", "--strict", "--profile", &profile]).is_ok_and(|ran| ran.0 == Some(0))
        })?;

        // The variables of the shell may be for another cluster.
        let other = [
            ("MERIDIAN_ADDRESS", "127.0.0.1:1"),
            ("MERIDIAN_CLUSTER_SECRET", "the secret of another cluster"),
        ];
        let (code, said) = run(&other, &["status", "--profile", &profile])?;
        ensure!(code == Some(0) && said.contains(env!("CARGO_PKG_VERSION")), "{said}");
        // The node's secret goes to no address that its file does not name.
        let unnamed = addresses[1].replace(':', ":0");
        for (address, expected) in [(&addresses[1], 0), (&unnamed, 1)] {
            let (code, said) =
                run(&[("MERIDIAN_CONFIG", &node_file)], &["db", "list", "--address", address])?;
            ensure!(code == Some(expected), "{address}: {said}");
        }

        let list = addresses.join(",");
        let sources = [
            vec![("MERIDIAN_PROFILE", &*profile)],
            vec![("MERIDIAN_CONFIG", &node_file)],
            vec![("MERIDIAN_ADDRESS", &list), ("MERIDIAN_CLUSTER_SECRET", SECRET)],
        ];
        cluster.node(0).pause()?;
        for is_dead in [false, true] {
            if is_dead {
                cluster.node(0).kill();
            }
            for variables in &sources {
                let lists = || run(variables, &["db", "list"]).is_ok_and(|ran| ran.0 == Some(0));
                until(WITHIN, &format!("db list with {variables:?}"), lists)?;
            }
        }
        (1..3).for_each(|node| cluster.node(node).kill());
        let (code, said) = run(&sources[0], &["db", "list"])?;
        ensure!(code == Some(1) && said.contains("none of these nodes answers"), "{said}");
        Ok(())
    });
    Ok(())
}

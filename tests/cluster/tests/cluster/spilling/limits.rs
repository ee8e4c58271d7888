//! `maxdata`: the limits that let data exceed the memory, and what an operator sees of it.

use super::*;

fn info(client: &mut Client, field: &str) -> Result<u64> {
    let info = client.call(&["INFO", "memory"])?;
    let line = info
        .as_str()
        .and_then(|info| info.lines().find_map(|line| line.strip_prefix(field)?.strip_prefix(':')));
    Ok(line.ok_or_else(|| anyhow::anyhow!("INFO has no {field}"))?.parse()?)
}

#[test]
fn with_maxdata_nodes_hold_ten_times_maxmemory_and_a_new_node_gets_it_all() {
    setup(3).run(|cluster| {
        expect(cluster, 0, &["config", "set", "maxdata", "14mb"], 1, "set maxmemory first")?;
        expect(cluster, 0, &["config", "set", "maxmemory", "1mb"], 0, "")?;
        let mut client = cluster.client(0)?;
        let refusal = fill(&mut client).err();
        ensure!(refusal.as_ref().is_some_and(|error| error.to_string().contains("OOM")), "{refusal:?}");
        ensure!(
            (0..3).all(|node| tree_bytes(cluster, node) == 0),
            "maxmemory alone keeps all data in memory"
        );
        expect(cluster, 0, &["doctor"], 1, "meridian config set maxdata")?;

        expect(cluster, 0, &["config", "set", "maxdata", "14mb"], 0, "")?;
        fill(&mut client)?;
        (0..3).try_for_each(|node| wait_spilled(cluster, node))?;
        read_back(&mut client)?;
        until(WITHIN, "about as much in memory as the cache holds", || {
            info(&mut client, "meridian_resident_bytes").is_ok_and(|bytes| bytes < 1_500_000)
        })?;
        ensure!(info(&mut client, "meridian_data_bytes")? > 10_000_000);
        ensure!(info(&mut client, "meridian_disk_reads")? > 5000);
        ensure!(info(&mut client, "meridian_maxdata")? == 14 << 20);
        ensure!(info(&mut client, "used_memory")? < 100_000);
        expect(cluster, 0, &["status"], 0, "READS FROM DISK")
            .or_else(|_| expect(cluster, 0, &["status"], 1, "READS FROM DISK"))?;
        until(WITHIN, "the cold keys in the list", || {
            expect(cluster, 0, &["db", "list"], 0, "READS FROM DISK").is_ok()
        })?;
        expect(cluster, 0, &["config", "set", "maxmemory-policy", "allkeys-lru"], 1, "stay in memory")?;

        expect(cluster, 0, &["config", "set", "maxdata", "0"], 1, "without it all data counts")?;

        let new = cluster.add_node("local")?;
        until(WITHIN, "the new node", || cluster.status(new).is_ok_and(|status| status.nodes() == 4))?;
        let load = load(cluster);
        expect(cluster, 0, &["node", "drain", "3", "--yes"], 0, "")?;
        wait_spilled(cluster, new)?;
        load.stop()?.verify(&mut client)?;
        wait_equal(cluster)?;

        let refusal = (0..5000).find_map(|n| client.call(&["SET", &format!("more:{n}"), &value(n)]).err());
        ensure!(refusal.as_ref().is_some_and(|error| error.to_string().starts_with("OOM")), "{refusal:?}");
        read_back(&mut client)?;
        client.call(&["FLUSHALL"])?;
        client.call(&["SET", "more", "1"]).map(drop).map_err(Into::into)
    });
}

#[test]
fn a_database_on_disk_splits_is_backed_up_and_gets_no_eviction_policy() -> Result<()> {
    let folder = tempfile::tempdir()?;
    let backups = folder.path().display().to_string();
    setup(3).run(|cluster| {
        let mut client = cluster.client(0)?;
        client.call(&["CONFIG", "SET", "maxmemory", "1mb", "maxdata", "40mb"])?;
        fill(&mut client)?;
        (0..3).try_for_each(|node| wait_spilled(cluster, node))?;
        let load = load(cluster);
        expect(cluster, 0, &["db", "alter", "default", "--spread", "2"], 0, "")?;
        expect(cluster, 0, &["backup", "create", &backups], 0, "")?;
        load.stop()?.verify(&mut client)?;
        read_back(&mut client)?;
        expect(cluster, 0, &["backup", "restore", &backups, "--db", "default", "--as", "copy"], 0, "")?;
        let alter = ["db", "alter", "copy", "--total-memory", "20mb", "--eviction", "allkeys-lru"];
        expect(cluster, 0, &alter, 1, "a database that evicts stays in memory")?;
        wait_equal(cluster)
    });
    Ok(())
}

#[test]
fn without_limits_no_command_loads_all_cold_values_and_a_big_key_is_found_on_disk() {
    setup(1).run_unformed(|cluster| {
        form(cluster, &[SMALL])?;
        let mut client = cluster.client(0)?;
        let names: Vec<String> = (0..6).map(|number| format!("big:{number}")).collect();
        for name in &names {
            client.call(&["SETRANGE", name, "9000000", "x"])?;
        }
        until(WITHIN, "cold keys", || {
            info(&mut client, "meridian_resident_bytes").is_ok_and(|bytes| bytes < 1 << 20)
        })?;
        cluster.node(0).kill();
        cluster.start_node(0)?;
        cluster.wait_ready()?;
        until(WITHIN, "the big keys", || {
            crate::consistency::run(cluster, 0, &["doctor"]).is_ok_and(|(_, said)| said.contains("big:"))
        })?;
        let mut client = cluster.client(0)?;
        let names = names.iter().map(String::as_str);
        for command in [&["EXISTS"][..], &["BITOP", "OR", "union"]] {
            let refusal =
                client.call(&command.iter().copied().chain(names.clone()).collect::<Vec<_>>()).err();
            ensure!(
                refusal.as_ref().is_some_and(|error| error.to_string().contains("that it opens")),
                "{refusal:?}"
            );
        }
        ensure!(client.call(&std::iter::once("DEL").chain(names).collect::<Vec<_>>())? == Value::Integer(6));
        Ok(())
    });
}

#[test]
fn the_limit_of_a_follower_with_a_small_cache_holds_at_a_leader_that_never_spills() {
    setup(3).run_unformed(|cluster| {
        form(cluster, &[LARGE; 3])?;
        let follower = (cluster.leaders()?[1] + 1) % 3;
        cluster.node(follower).stop(WITHIN)?;
        cluster.node(follower).set_environment([(VARIABLE, SMALL)]);
        cluster.start_node(follower)?;
        cluster.wait_ready()?;
        let mut client = cluster.client(0)?;
        let mut exists = vec!["EXISTS".to_owned()];
        for number in 0..6 {
            client.call(&["SETRANGE", exists.push_mut(format!("big:{number}")), "9000000", "x"])?;
        }
        until(WITHIN, "a refusal", || {
            client.call(&["SET", "tick", "1"]).is_ok()
                && client.call(&exists).is_err_and(|error| error.to_string().contains("that it opens"))
        })?;
        ensure!(tree_bytes(cluster, cluster.leaders()?[1]) == 0, "the follower has become the leader");
        Ok(())
    });
}

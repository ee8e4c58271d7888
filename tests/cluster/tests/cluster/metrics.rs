//! What operators, Prometheus and load balancers see of a process: its numbers, and whether it can serve.

use std::{fs, path::Path};

use anyhow::{Context, Result, anyhow, ensure};
use meridian_testkit::{Client, Cluster, Dev, HttpClient, HttpReply, Setup, until, within};

use crate::{WITHIN, write};

pub(crate) fn ask(cluster: &Cluster, node: usize, path: &str) -> Result<HttpReply> {
    HttpClient::connect(cluster.nodes()[node].metrics_listen(), "", WITHIN)?.get(path)
}

/// Waits until a node says whether it can serve, in a text that has this part.
fn wait_for(cluster: &Cluster, node: usize, status: u16, part: &str) -> Result<()> {
    let mut last = anyhow!("nothing was answered");
    let answered = within(WITHIN, "/readyz", || {
        let reply = ask(cluster, node, "/readyz").map_err(|error| last = error).ok()?;
        let is_it = reply.status == status && reply.body.contains(part);
        last = anyhow!("{reply:?}");
        is_it.then_some(())
    });
    answered.map_err(|error| error.context(format!("node {node}, {status} {part}: {last:#}")))
}

/// The values of all series of that name that have these labels.
pub(crate) fn values(text: &str, name: &str, labels: &[&str]) -> Vec<f64> {
    let series = text.lines().filter_map(|line| {
        let (series, value) = line.rsplit_once(' ')?;
        let (found, own) = series.split_once('{').unwrap_or((series, ""));
        let has = |label: &&str| own.trim_end_matches('}').split(',').any(|own| own == *label);
        (found == name && labels.iter().all(has)).then(|| value.parse().ok())?
    });
    series.collect()
}

/// The number behind `name` and a colon or an equals sign, wherever it stands.
pub(crate) fn number(info: &str, name: &str) -> Result<f64> {
    let (_, rest) = info.split_once(name).with_context(|| format!("{name} in {info}"))?;
    let end = rest.find(|character: char| !character.is_ascii_digit()).unwrap_or(rest.len());
    Ok(rest[..end].parse()?)
}

/// Compares what the first node says in INFO with the metrics of all.
fn compare(cluster: &Cluster, client: &mut Client) -> Result<()> {
    let scrape = |node| ask(cluster, node, "/metrics").map(|reply| reply.body);
    let info = client.call(&["INFO", "everything"])?;
    let info = info.as_str().context("INFO is a text")?;
    let all: Vec<String> = (0..cluster.len()).map(scrape).collect::<Result<_>>()?;
    let own = |name: &str, labels: &[&str]| values(&all[0], name, labels).iter().sum::<f64>();
    // Who leads a shard tells of it.
    let sum =
        |name: &str| all.iter().flat_map(|text| values(text, name, &["database=\"default\""])).sum::<f64>();
    let most = |name: &str| all.iter().flat_map(|text| values(text, name, &[])).fold(0.0, f64::max);
    let get = ["command=\"get\""];
    for (field, metric) in [
        ("\r\nconnected_clients:", own("meridian_clients", &[])),
        ("\r\nmaxclients:", own("meridian_clients_limit", &[])),
        ("\r\ntotal_connections_received:", own("meridian_connections_total", &[])),
        ("\r\ntotal_commands_processed:", own("meridian_commands_total", &[])),
        ("\r\ntotal_net_input_bytes:", own("meridian_input_bytes_total", &[])),
        ("\r\ntotal_net_output_bytes:", own("meridian_output_bytes_total", &[])),
        ("\r\ncmdstat_get:calls=", own("meridian_commands_total", &get)),
        ("\r\ncmdstat_get:calls=", own("meridian_command_duration_seconds_count", &get)),
        ("\r\nerrorstat_WRONGTYPE:count=", own("meridian_errors_total", &["code=\"WRONGTYPE\""])),
        ("\r\nmaxmemory:", most("meridian_node_data_limit_bytes")),
        ("\r\nused_memory:", most("meridian_node_data_bytes")),
        ("\r\nkeyspace_hits:", sum("meridian_key_hits_total")),
        ("\r\nkeyspace_misses:", sum("meridian_key_misses_total")),
        ("\r\ndb0:keys=", sum("meridian_keys")),
        (",expires=", sum("meridian_expiring_keys")),
    ] {
        let told = number(info, field)?;
        ensure!(told > 0.0 && (told - metric).abs() <= told / 100.0, "{field}{told}, but {metric}");
    }
    let leaders = all.iter().flat_map(|text| values(text, "meridian_replica_leads", &[])).sum::<f64>();
    ensure!((leaders - 3.0).abs() < 0.1, "{leaders} leaders of 2 shards and the meta group");
    ensure!(all.iter().flat_map(|text| values(text, "meridian_shard_replicas_up", &[])).sum::<f64>() > 5.9);
    Ok(())
}

#[test]
fn metrics_agree_with_info() {
    Setup::new(3).shards(2).metrics().run(|cluster| {
        let mut client = cluster.client(0)?;
        client.call(&["CONFIG", "SET", "maxmemory", "1gb"])?;
        write(&mut client, "a", 2000)?;
        let reads: Vec<Vec<String>> =
            (0..3000).map(|index| vec!["GET".into(), format!("a:{index}")]).collect();
        client.pipeline(&reads)?;
        // INFO does not count its own reply: it has to be a small part of all that is sent.
        client.call(&["SET", "large", &"x".repeat(4 << 20)])?;
        client.call(&["GET", "large"])?;
        let expiring: Vec<Vec<String>> =
            (0..200).map(|index| vec!["EXPIRE".into(), format!("a:{index}"), "10000".into()]).collect();
        client.pipeline(&expiring)?;
        ensure!(client.call(&["LPOP", "a:1"]).is_err(), "a string is no list");
        let mut last = anyhow!("nothing was compared");
        // What other nodes tell of their shards may be a second old.
        let equal = within(WITHIN, "equal numbers", || {
            compare(cluster, &mut client).map_err(|error| last = error).ok()
        });
        equal.map_err(|error| error.context(format!("{last:#}")))
    });
}

/// What the boards and the alerts ask Prometheus, each with the text that is made of the answer's labels.
fn queries() -> Result<Vec<String>> {
    let deploy = Path::new(env!("CARGO_MANIFEST_DIR")).join("../../deploy");
    let mut queries = Vec::new();
    for board in fs::read_dir(deploy.join("grafana/boards"))? {
        let board: serde_json::Value = serde_json::from_slice(&fs::read(board?.path())?)?;
        for panel in board["panels"].as_array().context("a board has panels")? {
            for target in panel["targets"].as_array().context("a panel has targets")? {
                let query = target["expr"].as_str().context("a target has a query")?;
                queries.push(format!("{query} {}", target["legendFormat"].as_str().unwrap_or_default()));
            }
        }
    }
    let alerts = fs::read_to_string(deploy.join("alerts.yml"))?;
    let alerts =
        alerts.lines().filter(|line| !line.trim_start().starts_with('#')).collect::<Vec<_>>().join("\n");
    queries.extend(alerts.split("- alert:").skip(1).map(str::to_owned));
    Ok(queries)
}

fn is_of_a_name(character: char) -> bool {
    character.is_ascii_alphanumeric() || character == '_'
}

/// The labels that a query selects by, groups by or shows, but for those that Prometheus adds.
fn labels_in(query: &str) -> Vec<&str> {
    let behind = |mark| query.split(mark).skip(1);
    let grouped = behind("by (").flat_map(|rest| rest.split(')').take(1)).flat_map(|list| list.split(", "));
    let named =
        behind("{").chain(behind("$labels.")).flat_map(|rest| rest.split(|c| !is_of_a_name(c)).take(1));
    grouped.chain(named).filter(|label| !["", "instance", "job", "region"].contains(label)).collect()
}

/// Whether the page has series of all metrics in the query, with the labels that it uses.
fn check_query(query: &str, page: &str) -> Result<()> {
    /// They have series only while slots move or a Redis is migrated, while the cluster is blocked, while backups fail, with an archive, or
    /// with TLS.
    const RARE: [&str; 7] = [
        "meridian_live_migration_stalled",
        "meridian_archive_gaps_total",
        "meridian_archive_spool_dropped_bytes_total",
        "meridian_moving_slots",
        "meridian_blocked",
        "meridian_backup_problem",
        "meridian_certificate_expiry_timestamp_seconds",
    ];
    let is_ours = |word: &&str| word.starts_with("meridian_") || word.starts_with("process_");
    // The start of a process is only joined to other series, by the labels that Prometheus adds.
    let is_checked = |name: &&str| !RARE.contains(name) && *name != "process_start_time_seconds";
    for name in query.split(|c| !is_of_a_name(c)).filter(is_ours).filter(is_checked) {
        let is_it = |line: &&str| line.strip_prefix(name).is_some_and(|rest| rest.starts_with(['{', ' ']));
        let series = page.lines().find(is_it).with_context(|| format!("no series of {name} for {query}"))?;
        // A label that selects one metric may be absent from another.
        let is_foreign = |label: &&str| {
            query.contains(&format!("{{{label}!~")) && !query.contains(&format!("{name}{{{label}!~"))
        };
        for label in labels_in(query).into_iter().filter(|label| !is_foreign(label)) {
            let has = ['{', ','].iter().any(|before| series.contains(&format!("{before}{label}=")));
            ensure!(has, "{series} has no label {label} for {query}");
        }
    }
    Ok(())
}

#[test]
fn boards_and_alerts_ask_for_series_that_a_cluster_has() {
    Setup::new(3).metrics().run(|cluster| {
        let mut client = cluster.client(0)?;
        client.call(&["CONFIG", "SET", "maxmemory", "1gb"])?;
        write(&mut client, "a", 10)?;
        ensure!(client.call(&["LPOP", "a:1"]).is_err(), "a string is no list");
        ensure!(client.call(&["GET"]).is_err(), "the key is missing");
        ensure!(
            cluster
                .command(&[
                    "db",
                    "create",
                    "shop",
                    "--memory",
                    "1mb",
                    "--budget",
                    "5",
                    // Without backups, this is a finding.
                    "--rpo",
                    "1s",
                    "--address",
                    &cluster.nodes()[0].listen().to_string()
                ])?
                .status
                .success()
        );
        client.call(&["CLIENT", "CONSISTENCY", "EVENTUAL"])?;
        client.call(&["GET", "a:1"])?;
        let queries = queries()?;
        ensure!(queries.len() > 40, "only {} queries were found", queries.len());
        let mut last = anyhow!("nothing was checked");
        let page = within(WITHIN, "all series", || {
            let pages = (0..cluster.len()).map(|node| ask(cluster, node, "/metrics").map(|reply| reply.body));
            let checked = pages.collect::<Result<String>>().and_then(|page| {
                queries.iter().try_for_each(|query| check_query(query, &page)).map(|()| page)
            });
            checked.map_err(|error| last = error).ok()
        });
        let page = page.map_err(|error| error.context(format!("{last:#}")))?;
        for wrong in [
            "meridian_key",
            "sum by (node) (meridian_keys)",
            "meridian_keys{code=\"a\"}",
            "meridian_keys {{le}}",
        ] {
            ensure!(check_query(wrong, &page).is_err(), "{wrong} is taken");
        }
        Ok(())
    });
}

#[test]
fn a_process_is_ready_while_every_shard_has_a_majority() {
    Setup::new(3).shards(2).http().metrics().run_unformed(|cluster| {
        wait_for(cluster, 1, 503, "belongs to no cluster yet")?;
        ensure!(ask(cluster, 1, "/healthz")?.status == 200, "it lives all the same");
        ensure!(ask(cluster, 1, "/metrics")?.body.contains("meridian_build_info{"), "it can be watched");
        cluster.init()?;
        cluster.wait_ready()?;
        (0..3).try_for_each(|node| wait_for(cluster, node, 200, "ok"))?;

        // Clients that speak HTTP ask without a token, and get nothing else without one.
        let asked = |path: &str| -> Result<HttpReply> {
            HttpClient::connect(cluster.nodes()[0].http_listen(), "", WITHIN)?.get(path)
        };
        for (path, status) in [("/healthz", 200), ("/readyz", 200), ("/metrics", 401), ("/get/a", 401)] {
            let reply = asked(path)?;
            ensure!(reply.status == status, "{path}: {reply:?}");
        }

        cluster.node(2).kill();
        wait_for(cluster, 0, 200, "ok")?;
        cluster.node(1).kill();
        wait_for(cluster, 0, 503, "no leader answers for these shards: 1, 2")?;
        ensure!(ask(cluster, 0, "/healthz")?.status == 200, "it lives all the same");
        cluster.start_node(1)?;
        wait_for(cluster, 0, 200, "ok")?;
        wait_for(cluster, 1, 200, "ok")
    });
}

#[test]
fn a_process_stays_ready_for_one_database_when_another_and_the_meta_group_are_down() {
    Setup::new(3).regions(&["a", "b", "c"]).metrics().run(|cluster| {
        crate::databases::db(cluster, &["create", "near", "--home", "a", "--voters", "1"])?;
        let mut client = crate::databases::Application::new(cluster, "near")?.client(cluster, 0)?;
        (1..3).for_each(|node| cluster.node(node).kill());
        let lacks_shard = |reply: HttpReply| reply.status == 503 && reply.body.contains("these shards: 1");
        until(WITHIN, "a failed strict check", || ask(cluster, 0, "/readyz?strict").is_ok_and(lacks_shard))?;
        wait_for(cluster, 0, 200, "ok")?;
        let address = cluster.nodes()[0].metrics_listen().to_string();
        ensure!(
            cluster.command(&["health", "--ready", "--strict", "--address", &address])?.status.code()
                == Some(1)
        );
        write(&mut client, "key", 1)
    });
}

#[test]
fn dev_shows_all_of_its_nodes() -> Result<()> {
    let dev = Dev::start(&["--metrics-port", "0"])?;
    let address = dev.said("metrics")?.trim_start_matches("http://").trim_end_matches("/metrics").parse()?;
    let get = |path: &str| HttpClient::connect(address, "", WITHIN)?.get(path);
    until(WITHIN, "three nodes", || {
        get("/metrics").is_ok_and(|reply| values(&reply.body, "meridian_node_data_bytes", &[]).len() == 3)
    })?;
    let reply = get("/")?;
    ensure!(reply.status == 404 && reply.body.contains("/metrics"), "{reply:?}");
    Ok(())
}

#[test]
fn the_number_of_series_stops_growing_at_a_thousand_databases() {
    Setup::new(1).shards(1).replication(1).http().metrics().run(|cluster| {
        let mut http = crate::scaling::administrator(cluster)?;
        let mut made = 0_u32;
        let mut grow_to = |count: u32| -> Result<String> {
            for number in made..count {
                let reply = http.post("/v1/databases", &[], &format!(r#"{{"name":"d{number}"}}"#))?;
                ensure!(reply.status == 201, "{reply:?}");
                let created: serde_json::Value = serde_json::from_str(&reply.body)?;
                let token = created["tokens"][0]["token"].as_str().context("no token")?;
                let mut tenant = HttpClient::connect(cluster.nodes()[0].http_listen(), token, WITHIN)?;
                ensure!(tenant.get("/set/key/value")?.status == 200);
            }
            made = count;
            // With `default`, 999 have series of their own.
            let others = f64::from(count - 999);
            within(WITHIN, "the sums of the other databases", || {
                let page = ask(cluster, 0, "/metrics").ok()?.body;
                let sum = |name, label| values(&page, name, &["database=\"(other)\"", label]);
                let sums =
                    [sum("meridian_keys", "shard=\"1\""), sum("meridian_commands_total", "command=\"set\"")];
                (sums == [[others], [others]]).then_some(page)
            })
        };
        for count in [1010, 1100] {
            let page = grow_to(count)?;
            let labels = page.split("database=\"").skip(1).filter_map(|rest| rest.split('"').next());
            let names: std::collections::BTreeSet<&str> = labels.filter(|name| !name.is_empty()).collect();
            ensure!(names.len() == 1001 && !names.contains("d999"), "{} names", names.len());
        }
        Ok(())
    });
}

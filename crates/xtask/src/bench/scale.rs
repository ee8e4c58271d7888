//! The control plane with very many databases, on three nodes and two proxies.

use std::{
    fs,
    net::SocketAddr,
    path::Path,
    thread,
    time::{Duration, Instant},
};

use anyhow::{Context, Result, ensure};
use base64::{Engine, engine::general_purpose::URL_SAFE_NO_PAD};
use meridian_testkit::{Client, Cluster, HttpClient, Load, LoadOptions, Value, cpu_time, memory, until};

use super::{
    Effort, setup,
    table::{Goal, ResultTable, Spread},
};

/// The user `rest` with the password `secret`, as a token.
pub(super) const TOKEN: &str = "cmVzdDpzZWNyZXQ=";
const WAIT_TIMEOUT: Duration = Duration::from_secs(120);
const NODES: usize = 3;
const PROXIES: usize = 2;
/// Connections that create databases at the same time.
const CREATORS: usize = 256;
/// The creations, and the new tokens, that are measured one by one.
const SAMPLES: usize = 100;
/// The requests of the console's first page.
const FIRST_PAGE: [&str; 4] =
    ["/v1/cluster?limit=500", "/v1/load?limit=500", "/v1/findings?limit=500", "/v1/events?limit=8"];

/// Three nodes and two proxies.
struct ScaleCluster {
    cluster: Cluster,
    /// User and password of the first database.
    login: (String, String),
}

/// Measures all of it with so many databases.
pub(super) fn measure(binary: &Path, count: usize, effort: Effort, table: &mut ResultTable) -> Result<()> {
    let mut one = ScaleCluster::start(binary)?;
    let mut many = ScaleCluster::start(binary)?;
    let name = |text: &str| format!("{count} databases: {text}");
    let first = many.create_each(1..SAMPLES)?;
    many.create_together(SAMPLES..count - SAMPLES)?;
    let last = many.create_each(count - SAMPLES..count)?;
    let note = format!("{last:.1} ms against {first:.1} ms");
    table.noted(
        &name("creating the last, against the first"),
        Goal::at_most(2.0, 1.5),
        Spread::of(vec![last / first]),
        note,
    );

    many.until_calm()?;
    let proxies = &many.cluster.process_ids()[NODES..];
    let idle = many.idle_traffic(effort)?;
    table.add(
        &name("an idle proxy: KB/s"),
        Goal::at_most(20.0, 20.0),
        Spread::of(idle[NODES..].iter().map(|bytes| bytes / 1e3).collect()),
    );
    let resident = proxies.iter().map(|process| Ok(memory(*process)? as f64 / 1e6)).collect::<Result<_>>()?;
    table.add(&name("an idle proxy: MB"), Goal::at_most(300.0, 300.0), Spread::of(resident));
    table.add(
        &name("a heartbeat with its response: KB"),
        Goal::at_most(16.0, 16.0),
        Spread::of(many.heartbeat_kilobytes()?),
    );
    let (received, written) = many.token_kilobytes(&idle)?;
    table.add(&name("a new token, per proxy: KB received"), Goal::at_most(2.0, 2.0), Spread::of(received));
    table.add(&name("a new token, per process: KB saved"), Goal::at_most(2.0, 2.0), Spread::of(written));

    for command in ["status", "doctor"] {
        let seconds = (0..effort.rounds).map(|_| many.seconds_of(command)).collect::<Result<_>>()?;
        table.add(&name(&format!("{command}: s")), Goal::at_most(2.0, 1.0), Spread::of(seconds));
    }
    let seconds = (0..effort.rounds).map(|_| many.seconds_of_first_page()).collect::<Result<_>>()?;
    table.add(
        &name("the requests of the console's first page: s"),
        Goal::at_most(2.0, 1.0),
        Spread::of(seconds),
    );

    let ratios =
        |pairs: Vec<[f64; 2]>| Spread::of(pairs.iter().map(|[ours, theirs]| ours / theirs).collect());
    // A run must be longer than the periods of the background work, or it would meet all of that or none.
    let effort = Effort { seconds: effort.seconds * 5.0, ..effort };
    let rates = effort
        .in_turns(|| many.alone(&one, || many.rate(effort)), || one.alone(&many, || one.rate(effort)))?;
    table.add(
        &name("SET at 16 in one of them, against a cluster with one"),
        Goal::at_least(0.9, 0.95),
        ratios(rates),
    );
    let gaps = effort.in_turns(|| many.failover(), || one.failover())?;
    table.add(&name("gap at kill -9, against a cluster with one"), Goal::at_most(1.1, 1.05), ratios(gaps));
    Ok(())
}

/// Adds the user of [`TOKEN`], and connects with it to the first node.
pub(super) fn administrator(cluster: &Cluster) -> Result<HttpClient> {
    cluster.client(0)?.call(&["ACL", "SETUSER", "rest", "on", ">secret", "~*", "&*", "+@all"])?;
    HttpClient::connect(cluster.nodes()[0].http_listen(), TOKEN, WAIT_TIMEOUT)
}

fn create(http: &mut HttpClient, number: usize) -> Result<(String, String)> {
    create_as(http, &serde_json::json!({"name": format!("bench-{number}")}))
}

/// Creates a database. Returns the user and the password of its token.
pub(super) fn create_as(http: &mut HttpClient, body: &serde_json::Value) -> Result<(String, String)> {
    let reply = http.post("/v1/databases", &[], &body.to_string())?;
    ensure!(reply.status == 201, "{reply:?}");
    let created: serde_json::Value = serde_json::from_str(&reply.body)?;
    let token = String::from_utf8(
        URL_SAFE_NO_PAD.decode(created["tokens"][0]["token"].as_str().context("a token")?)?,
    )?;
    let (user, password) = token.split_once(':').context("a name and a password")?;
    Ok((user.to_owned(), password.to_owned()))
}

/// The bytes that a process has received and sent on its open TCP connections.
fn tcp_bytes(process: u32) -> Result<[f64; 2]> {
    let sockets =
        crate::process::output(std::process::Command::new("ss").args(["-tinpOH", "state", "established"]))?;
    let own = || {
        sockets
            .lines()
            .filter(|line| line.contains(&format!("pid={process},")))
            .flat_map(str::split_whitespace)
    };
    Ok(["bytes_received:", "bytes_sent:"]
        .map(|name| own().filter_map(|word| word.strip_prefix(name)?.parse::<f64>().ok()).sum()))
}

impl ScaleCluster {
    fn start(binary: &Path) -> Result<ScaleCluster> {
        let mut cluster = setup(binary, NODES, 1).http().metrics().start()?;
        administrator(&cluster)?;
        for _ in 0..PROXIES {
            let proxy = cluster.add_stopped_node("local");
            cluster.node(proxy).set_environment([("MERIDIAN_ROLES", "proxy")]);
            cluster.start_node(proxy)?;
        }
        let mut started = ScaleCluster { cluster, login: Default::default() };
        for index in 0..NODES + PROXIES {
            until(WAIT_TIMEOUT, "the user for HTTP", || {
                started
                    .http(index)
                    .and_then(|mut http| http.get("/ping"))
                    .is_ok_and(|reply| reply.status == 200)
            })?;
        }
        started.login = create(&mut started.http(0)?, 0)?;
        Ok(started)
    }

    fn http(&self, index: usize) -> Result<HttpClient> {
        HttpClient::connect(self.cluster.nodes()[index].http_listen(), TOKEN, WAIT_TIMEOUT)
    }

    /// Creates databases one after the other. Returns the median time in milliseconds.
    fn create_each(&self, numbers: std::ops::Range<usize>) -> Result<f64> {
        self.until_calm()?;
        let mut http = self.http(0)?;
        let timed = numbers.map(|number| {
            let begun = Instant::now();
            create(&mut http, number).map(|_| begun.elapsed().as_secs_f64() * 1e3)
        });
        let mut millis = timed.collect::<Result<Vec<f64>>>()?;
        millis.sort_by(f64::total_cmp);
        millis.get(millis.len() / 2).copied().context("no database was created")
    }

    fn create_together(&self, numbers: std::ops::Range<usize>) -> Result<()> {
        let clients = (0..CREATORS).map(|_| self.http(0)).collect::<Result<Vec<_>>>()?;
        thread::scope(|scope| {
            let creators = clients.into_iter().enumerate().map(|(offset, mut http)| {
                let mut own = numbers.clone().skip(offset).step_by(CREATORS);
                scope.spawn(move || own.try_for_each(|number| create(&mut http, number).map(drop)))
            });
            creators
                .collect::<Vec<_>>()
                .into_iter()
                .try_for_each(|creator| creator.join().expect("it does not panic"))
        })
    }

    /// Waits until the processes together take less than a quarter of a core.
    fn until_calm(&self) -> Result<()> {
        const WINDOW: Duration = Duration::from_secs(2);
        let processes = self.cluster.process_ids();
        until(WAIT_TIMEOUT, "an idle cluster", || {
            let before = cpu_time(&processes);
            thread::sleep(WINDOW);
            before
                .ok()
                .zip(cpu_time(&processes).ok())
                .is_some_and(|(before, after)| after.saturating_sub(before) < WINDOW / 4)
        })
    }

    /// Runs `work` while the processes of the `other` cluster are paused, so that their background work is not counted here.
    fn alone<T>(&self, other: &ScaleCluster, work: impl FnOnce() -> Result<T>) -> Result<T> {
        other.cluster.nodes().iter().try_for_each(|node| node.pause())?;
        let result = self.until_calm().and_then(|()| work());
        other.cluster.nodes().iter().try_for_each(|node| node.resume())?;
        result
    }

    fn traffic(&self) -> Result<Vec<[f64; 2]>> {
        self.cluster.process_ids().into_iter().map(tcp_bytes).collect()
    }

    /// The bytes per second that each process receives and sends together.
    fn idle_traffic(&self, effort: Effort) -> Result<Vec<f64>> {
        let before = self.traffic()?;
        let begun = Instant::now();
        thread::sleep(Duration::from_secs_f64(effort.seconds * 5.0));
        let after = self.traffic()?;
        let bytes =
            after.iter().zip(before).map(|(after, before)| after[0] + after[1] - before[0] - before[1]);
        Ok(bytes.map(|bytes| bytes / begun.elapsed().as_secs_f64()).collect())
    }

    /// The size of each node's last heartbeat with its response.
    fn heartbeat_kilobytes(&self) -> Result<Vec<f64>> {
        let of_node = |address: SocketAddr| {
            let page = HttpClient::connect(address, TOKEN, WAIT_TIMEOUT)?.get("/metrics")?.body;
            let line = page
                .lines()
                .find(|line| line.starts_with("meridian_heartbeat_bytes"))
                .context("no such metric")?;
            Ok(line.rsplit(' ').next().unwrap_or_default().parse::<f64>()? / 1e3)
        };
        self.cluster.nodes()[..NODES].iter().map(|node| of_node(node.metrics_listen())).collect()
    }

    /// For one new token: the traffic of each proxy beyond its `idle` rate, and the growth of each process's saved map.
    fn token_kilobytes(&self, idle: &[f64]) -> Result<(Vec<f64>, Vec<f64>)> {
        let saved = || -> Result<Vec<f64>> {
            self.cluster
                .nodes()
                .iter()
                .map(|node| Ok(fs::metadata(node.data().join("map"))?.len() as f64))
                .collect()
        };
        let mut http = self.http(0)?;
        let traffic = self.traffic()?;
        let sizes = saved()?;
        let begun = Instant::now();
        for number in 0..SAMPLES {
            let reply = http.post(&format!("/v1/databases/bench-{number}/tokens"), &[], "{}")?;
            ensure!(reply.status == 201, "{reply:?}");
        }
        self.until_calm()?;
        let later = self.traffic()?;
        let seconds = begun.elapsed().as_secs_f64();
        let each = |bytes: f64| bytes / 1e3 / SAMPLES as f64;
        let both = |[received, sent]: [f64; 2]| received + sent;
        let received =
            (NODES..NODES + PROXIES).map(|at| each(both(later[at]) - both(traffic[at]) - idle[at] * seconds));
        // A file that has shrunk was written anew.
        let written = saved()?
            .into_iter()
            .zip(sizes)
            .map(|(now, before)| each(if now < before { now } else { now - before }));
        Ok((received.collect(), written.collect()))
    }

    fn seconds_of(&self, command: &str) -> Result<f64> {
        let begun = Instant::now();
        let output =
            self.cluster.command(&[command, "--address", &self.cluster.nodes()[0].listen().to_string()])?;
        ensure!(output.status.success(), "{output:?}");
        Ok(begun.elapsed().as_secs_f64())
    }

    fn seconds_of_first_page(&self) -> Result<f64> {
        let mut http = self.http(NODES)?;
        let begun = Instant::now();
        for path in FIRST_PAGE {
            let reply = http.get(path)?;
            ensure!(reply.status == 200, "{reply:?}");
        }
        Ok(begun.elapsed().as_secs_f64())
    }

    /// Writes per second into the first database, through a proxy.
    fn rate(&self, effort: Effort) -> Result<f64> {
        let (user, password) = &self.login;
        let log_in = |_| -> Result<Client> {
            let mut client = self.cluster.client(NODES)?;
            until(WAIT_TIMEOUT, "a database that takes writes", || {
                client
                    .call(&["AUTH", user, password])
                    .and_then(|_| client.call(&["SET", "ready", "1"]))
                    .is_ok()
            })?;
            Ok(client)
        };
        super::databases::write_rate(
            (0..super::databases::CLIENTS).map(log_in).collect::<Result<_>>()?,
            effort,
        )
    }

    /// The longest gap between writes through the proxies when the leader of their shard is killed, in seconds.
    fn failover(&mut self) -> Result<f64> {
        const AROUND: u64 = 500;
        until(WAIT_TIMEOUT, "a settled cluster", || {
            self.cluster
                .command(&["status", "--address", &self.cluster.nodes()[0].listen().to_string()])
                .is_ok_and(|output| output.status.success())
        })?;
        self.until_calm()?;
        let node = *self.cluster.leaders()?.get(1).context("no shard")?;
        let load = Load::start(LoadOptions {
            rate: 1000.0,
            ..LoadOptions::new(self.cluster.client_addresses().split_off(NODES))
        });
        load.wait_acknowledged(AROUND, WAIT_TIMEOUT)?;
        let from = load.now();
        self.cluster.node(node).kill();
        load.wait_acknowledged(AROUND, WAIT_TIMEOUT)?;
        let record = load.stop()?;
        let all: Vec<usize> = (0..PROXIES).collect();
        ensure!(record.failures(&all).is_empty(), "clients saw errors: {:?}", record.failures(&all).first());
        record.verify(&mut self.cluster.client(NODES)?)?;
        self.cluster.start_node(node)?;
        until(WAIT_TIMEOUT, "the restarted node", || {
            self.cluster
                .client(node)
                .and_then(|mut client| Ok(client.call(&["DBSIZE"])?))
                .is_ok_and(|keys| keys != Value::Integer(0))
        })?;
        Ok(record.longest_gap(&all, from, Duration::MAX).as_secs_f64())
    }
}

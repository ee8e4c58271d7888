//! A database and its application, `clients/balanced.cjs`, which checks every reply that it gets.

use std::{
    fs,
    net::{IpAddr, SocketAddr, TcpStream},
    path::Path,
    process::Command,
};

use anyhow::{Context, Result, bail, ensure};
use meridian_testkit::{Client, Cluster, External, HttpClient, client_folder, until};
use tempfile::TempDir;

use super::{HTTP_PORT, REDIS_PORT, REGIONS, balancer::Balancer};
use crate::WITHIN;

/// How many further rounds, with a write of every writer in each, count as progress.
const PROGRESS_ROUNDS: u64 = 5;

/// A connection as `CLIENT INFO` describes it.
#[derive(Debug)]
pub(super) struct ConnectionEnds {
    pub(super) client: IpAddr,
    pub(super) node: IpAddr,
}

pub(super) struct Application {
    /// `None` once it has ended.
    process: Option<External>,
    /// The address of the test and the application. The database allows no other.
    pub(super) ip: IpAddr,
    redis_url: String,
    pub(super) token: String,
    redis: SocketAddr,
    http: SocketAddr,
    phase: u32,
    folder: TempDir,
}

impl Application {
    /// Creates a database at home in the balancer's region, and starts the application with the output of `db env`.
    pub(super) fn start(cluster: &Cluster, balancer: &Balancer) -> Result<Application> {
        let redis = balancer.address(REDIS_PORT);
        let http = balancer.address(HTTP_PORT);
        let ip = TcpStream::connect(redis)?.local_addr()?.ip();
        let home = REGIONS[0];
        administer(cluster, &format!("endpoint set {home} redis://{redis} http://{http}"))?;
        administer(cluster, &format!("db create shop --home {home} --survive region --allow-ip {ip}"))?;
        let variables = administer(cluster, "db env shop")?;
        let variable = |name: &str| {
            let value = variables.lines().find_map(|line| line.strip_prefix(name)?.strip_prefix('='));
            Ok::<_, anyhow::Error>(value.with_context(|| format!("no {name}"))?.trim_matches('"').to_owned())
        };
        let redis_url = variable("REDIS_URL")?;
        let token = variable("KV_REST_API_TOKEN")?;
        ensure!(redis_url.ends_with(&format!("@{redis}")), "{redis_url}");
        ensure!(variable("KV_REST_API_URL")? == format!("http://{http}"), "{variables}");

        let folder = tempfile::tempdir()?;
        fs::write(folder.path().join(".env"), &variables)?;
        fs::write(folder.path().join("phase"), "0")?;
        let script = Path::new(env!("CARGO_MANIFEST_DIR")).join("clients/balanced.cjs");
        let mut command = Command::new("node");
        command.current_dir(&folder).arg("--env-file=.env").arg(script).arg(folder.path());
        command.env("NODE_PATH", client_folder()?.join("node/node_modules"));
        // Node.js prefers inherited variables to those of the file.
        for (name, _) in variables.lines().filter_map(|line| line.split_once('=')) {
            command.env_remove(name);
        }
        let process = Some(External::start(&mut command)?);
        let mut application = Application { process, ip, redis_url, token, redis, http, phase: 0, folder };
        application.expect_progress()?;
        Ok(application)
    }

    /// The user and the password in `REDIS_URL`.
    pub(super) fn credentials(&self) -> Result<(&str, &str)> {
        let userinfo = self.redis_url.trim_start_matches("redis://").split_once('@');
        userinfo.and_then(|(userinfo, _)| userinfo.split_once(':')).context("REDIS_URL has no credentials")
    }

    /// A Redis client with the application's credentials.
    pub(super) fn redis_client(&self, address: SocketAddr) -> Result<Client> {
        let (user, password) = self.credentials()?;
        let mut client = Client::connect(address, WITHIN)?;
        client.call(&["AUTH", user, password])?;
        Ok(client)
    }

    /// An HTTP client with the application's credentials.
    pub(super) fn http_client(&self, address: SocketAddr) -> Result<HttpClient> {
        HttpClient::connect(address, &self.token, WITHIN)
    }

    /// Opens a Redis and an HTTP connection through the balancer, and asks the nodes about them.
    pub(super) fn describe_connections(&self) -> Result<[ConnectionEnds; 2]> {
        let redis = self.redis_client(self.redis)?.call(&["CLIENT", "INFO"])?;
        let http = self.http_client(self.http)?.get("/client/info")?;
        Ok([ends(redis.as_str().context("CLIENT INFO is no text")?)?, ends(&http.body)?])
    }

    /// Injects a fault. Requests that are in flight meanwhile may fail, but none that begins afterwards.
    pub(super) fn during_fault(&mut self, inject: impl FnOnce() -> Result<()>) -> Result<()> {
        self.next_phase()?;
        inject()?;
        self.next_phase()?;
        self.expect_progress()
    }

    fn next_phase(&mut self) -> Result<()> {
        self.phase += 1;
        let new = self.folder.path().join("phase.new");
        fs::write(&new, self.phase.to_string())?;
        Ok(fs::rename(new, self.folder.path().join("phase"))?)
    }

    /// Waits until every writer has had further writes acknowledged.
    pub(super) fn expect_progress(&mut self) -> Result<()> {
        let file = self.folder.path().join("rounds");
        let rounds = || fs::read_to_string(&file).ok().and_then(|text| text.parse::<u64>().ok());
        let wanted = rounds().unwrap_or(0) + PROGRESS_ROUNDS;
        let mut process = self.process.take().context("the application has ended")?;
        until(WITHIN, "writes of the application", || process.has_ended() || rounds() >= Some(wanted))?;
        if process.has_ended() {
            bail!("the application has ended early: {}", process.finish(WITHIN)?);
        }
        self.process = Some(process);
        Ok(())
    }

    /// Stops the application, which then reads its counters back and checks its subscriptions.
    pub(super) fn finish(&mut self) -> Result<()> {
        fs::write(self.folder.path().join("stop"), "")?;
        let process = self.process.take().context("the application has ended")?;
        eprintln!("{}", process.finish(WITHIN)?.trim());
        Ok(())
    }
}

/// Runs an administration command at a node outside the balancer's region, and returns its output.
fn administer(cluster: &Cluster, line: &str) -> Result<String> {
    let line = format!("{line} --address {}", cluster.nodes()[1].listen());
    let output = cluster.command(&line.split(' ').collect::<Vec<_>>())?;
    ensure!(output.status.success(), "{line}: {}", String::from_utf8_lossy(&output.stderr));
    Ok(String::from_utf8(output.stdout)?)
}

fn ends(client_info: &str) -> Result<ConnectionEnds> {
    let ip = |field: &str| -> Result<IpAddr> {
        let value = client_info.split(' ').find_map(|pair| pair.strip_prefix(field));
        Ok(value.with_context(|| format!("no {field} in {client_info}"))?.parse::<SocketAddr>()?.ip())
    };
    Ok(ConnectionEnds { client: ip("addr=")?, node: ip("laddr=")? })
}

//! Checks the way from this machine to an application's URL, step by step, and stops at the first that fails.

use std::{
    net::SocketAddr,
    time::{Duration, Instant},
};

use futures_util::future::LocalBoxFuture;
use meridian_client::RespClient;
use meridian_doctor::{Finding, Severity};
use meridian_proxy::Rejection;
use meridian_topology::units::size;
use serde::Serialize;
use tokio::{net::lookup_host, time::timeout};

use super::client::{ApplicationClient, ApplicationUrl, CallFailure, STEP_TIMEOUT};

/// A read that only the leader can answer. The key need not exist.
const READ: &[&str] = &["EXISTS", "meridian:doctor"];
const PING: &[&str] = &["PING"];
/// The shortest of this many calls is taken as the round trip.
const SAMPLES: usize = 3;
/// A leg of the way is far from this round trip.
const FAR: Duration = Duration::from_millis(20);
const SLOW_LOOKUP: Duration = Duration::from_millis(500);

/// A step that has succeeded.
#[derive(Serialize)]
pub struct PassedStep {
    pub step: &'static str,
    pub result: String,
}

struct WayCheck<'u> {
    url: &'u ApplicationUrl,
    steps: Vec<PassedStep>,
    findings: Vec<Finding>,
}

/// Returns the steps that have succeeded, and the findings.
pub fn check(url: &ApplicationUrl) -> LocalBoxFuture<'_, (Vec<PassedStep>, Vec<Finding>)> {
    Box::pin(async move {
        let mut way = WayCheck { url, steps: Vec::new(), findings: Vec::new() };
        // The failure is among the findings.
        let _stopped = way.run().await;
        (way.steps, way.findings)
    })
}

fn millis(time: Duration) -> String {
    format!("{:.1} ms", time.as_secs_f64() * 1e3)
}

impl WayCheck<'_> {
    fn pass(&mut self, step: &'static str, result: String) {
        self.steps.push(PassedStep { step, result });
    }

    fn find(&mut self, check: &'static str, severity: Severity, evidence: String, remedy: &str) {
        let subject = format!("way to {}:{}", self.url.host, self.url.port);
        self.findings.push(Finding::new(check, severity, subject, evidence, remedy));
    }

    fn fail<T>(&mut self, check: &'static str, evidence: String, remedy: &str) -> Option<T> {
        self.find(check, Severity::Critical, evidence, remedy);
        None
    }

    async fn run(&mut self) -> Option<()> {
        let addresses = self.resolve().await?;
        let address = self.connect(&addresses).await?;
        if let Some(tls) = &self.url.tls {
            if let Err(error) = RespClient::connect(address, Some(tls.clone()), STEP_TIMEOUT).await {
                let remedy = "check that this port has TLS and that its certificate is valid for this name; --ca adds a private authority";
                return self.fail("tls", format!("the handshake failed: {error}"), remedy);
            }
            self.pass("tls", "the handshake has succeeded".to_owned());
        }
        let opened = self.url.open(address).await;
        let mut client = self.judge(opened)?;
        let first = client.call(READ).await;
        // A user that may not read this key has logged in all the same.
        let is_confined = |line: &str| line.starts_with("NOPERM") && Rejection::of(line.as_bytes()).is_none();
        let may_read = !matches!(&first, Err(CallFailure::Refused(line)) if is_confined(line));
        if may_read {
            self.judge(first)?;
        }
        self.pass(
            "credentials",
            if may_read { "accepted" } else { "accepted, for some commands or keys only" }.to_owned(),
        );
        self.limits(&mut client).await;
        if may_read {
            self.distance(&mut client).await?;
        }
        Some(())
    }

    async fn resolve(&mut self) -> Option<Vec<SocketAddr>> {
        const REMEDY: &str = "check the host name in the URL, and this machine's DNS servers";
        let begun = Instant::now();
        let host = self.url.host.as_str();
        let addresses: Vec<SocketAddr> = match timeout(STEP_TIMEOUT, lookup_host((host, self.url.port))).await
        {
            Ok(Ok(addresses)) => addresses.collect(),
            Ok(Err(error)) => return self.fail("name_resolution", format!("{host}: {error}"), REMEDY),
            Err(_) => return self.fail("name_resolution", format!("the lookup of {host} timed out"), REMEDY),
        };
        let took = begun.elapsed();
        let ips = addresses.iter().map(|address| address.ip().to_string());
        self.pass("name resolution", format!("{} in {}", ips.collect::<Vec<_>>().join(", "), millis(took)));
        if took >= SLOW_LOOKUP {
            self.find(
                "name_resolution",
                Severity::Warning,
                format!("the lookup of {host} took {}", millis(took)),
                REMEDY,
            );
        }
        Some(addresses)
    }

    async fn connect(&mut self, addresses: &[SocketAddr]) -> Option<SocketAddr> {
        let mut errors = Vec::new();
        for address in addresses {
            let begun = Instant::now();
            match RespClient::connect(address, None, STEP_TIMEOUT).await {
                Ok(_) => {
                    self.pass("connection", format!("{address} in {}", millis(begun.elapsed())));
                    return Some(*address);
                }
                Err(error) => errors.push(format!("{address}: {error}")),
            }
        }
        self.fail(
            "connection",
            errors.join("; "),
            "check the port, that the process listens on this address, and the firewall",
        )
    }

    /// Turns a failure into the finding of the step that it belongs to.
    fn judge<T>(&mut self, result: Result<T, CallFailure>) -> Option<T> {
        let line = match result {
            Ok(value) => return Some(value),
            Err(CallFailure::Refused(line)) => line,
            Err(CallFailure::Broken(reason)) => {
                return self.fail(
                    "connection",
                    reason,
                    if self.url.tls.is_some() { "check that the URL's scheme fits the port: Redis or HTTP" } else {
"check that the URL's scheme fits the port: Redis or HTTP, and rediss:// or https:// if it has TLS" },
                );
            }
        };
        let is_login =
            ["WRONGPASS", "NOAUTH", "DENIED", "ERR AUTH"].iter().any(|code| line.starts_with(code));
        let (check, remedy) = match Rejection::of(line.as_bytes()) {
            Some(Rejection::Address) => {
                ("limits", "add this machine's address with `meridian db alter NAME --allow-ip`")
            }
            Some(Rejection::FailedLogins) => {
                ("limits", "stop the program that tries wrong passwords from this machine's address")
            }
            Some(_) => ("limits", "raise the quota with `meridian db alter`, or make the clients back off"),
            None if line.contains("max number of clients") => {
                ("limits", "raise max_clients, or close idle connections")
            }
            None if line.contains("DB index") => {
                ("connection", "correct the number at the end of the URL, or leave it out")
            }
            None if is_login => {
                ("credentials", "`meridian db env NAME` creates new ones; an HTTP URL needs --token")
            }
            None => ("commands", "run `meridian doctor --address NODE` to check the cluster"),
        };
        self.fail(check, format!("the server replied: {line}"), remedy)
    }

    async fn limits(&mut self, client: &mut ApplicationClient<'_>) {
        // A read-only token may not call INFO.
        let info = client.call(&["INFO", "memory"]).await.unwrap_or_default();
        let field = |name: &str| info.lines().find_map(|line| line.strip_prefix(name)?.strip_prefix(':'));
        let number = |name| field(name).and_then(|value| value.parse::<u64>().ok());
        let Some((used, limit)) = number("used_memory").zip(number("maxmemory").filter(|limit| *limit > 0))
        else {
            return self.pass("limits", "the commands of this check were within all quotas".to_owned());
        };
        let text = format!("the data takes {} of {}", size(used), size(limit));
        if used >= limit / 10 * 9 && field("maxmemory_policy") == Some("noeviction") {
            self.find(
                "limits",
                Severity::Warning,
                text,
                "raise the limit with `meridian db alter NAME --total-memory SIZE`, or delete data",
            );
        } else {
            self.pass("limits", text);
        }
    }

    async fn distance(&mut self, client: &mut ApplicationClient<'_>) -> Option<()> {
        let mut shortest = [Duration::MAX; 2];
        for (command, shortest) in [PING, READ].into_iter().zip(&mut shortest) {
            for _ in 0..SAMPLES {
                let begun = Instant::now();
                let result = client.call(command).await;
                // The refusal of a PING measures the way as well.
                if command == READ || matches!(result, Err(CallFailure::Broken(_))) {
                    self.judge(result)?;
                }
                *shortest = begun.elapsed().min(*shortest);
            }
        }
        let endpoint = shortest[0];
        let leader = shortest[1].saturating_sub(shortest[0]);
        let text = format!("{} to the endpoint, and {} more to the leader", millis(endpoint), millis(leader));
        if leader >= FAR {
            let remedy = "move the database's home near its clients (`meridian db alter NAME --home REGION`), or use follower reads";
            self.find("distance", Severity::Advice, format!("a read takes {text}"), remedy);
        } else if endpoint >= FAR {
            let remedy = "run the application in the database's home region, or pipeline its commands";
            self.find("distance", Severity::Advice, format!("a read takes {text}"), remedy);
        }
        self.pass("distance", text);
        Some(())
    }
}

//! The commands, flags, settings, routes, JSON fields, metrics and exit codes of the last release still exist.
//!
//! Both binaries go through the same steps. Each observation is a line, and this version must have all lines of the release.

use std::{collections::BTreeSet, path::PathBuf};

use anyhow::{Context, Result, ensure};
use meridian_testkit::{Cluster, HttpClient, Release, Setup, Value, binary, until};
use serde_json::Value as Json;

use crate::{WITHIN, databases::meridian};

/// They run once, in this order. `DIR` is a temporary folder, and `URL` the node's.
const CHANGES: &str = "db create shop --memory 10mb --project web --budget 5; db create shop; db create bad/name
db alter shop --reads session; db alter none --reads session; db token create shop --label ci --expires 1h; db env shop
db drop none --yes; node remove 9 --yes; prices set --currency EUR --million-commands 2
endpoint set local redis://kv.example.com:6379 https://kv.example.com; backup create DIR/manual --json
backup restore DIR/manual --db default --as copy --json; backup restore DIR/none; export DIR/keys.rdb; db explain shop
import DIR/keys.rdb --to URL --replace; backup schedule DIR/vault --every 24h --keep 7d --archive 7d; check --json; status --wrong";
/// They are repeated with `--json`.
const REPORTS: &str = "status; status --strict; doctor; top --once; slowlog; usage; prices show; db list; db show shop; db show none
db token list shop; node list; endpoint list; admin token list; key status; backup status";
const DESTINATION_REPORTS: [&str; 3] = ["list", "verify", "events"];
const REQUESTS: [(&str, &str, &str); 8] = [
    ("POST", "/v1/databases", r#"{"name": "api"}"#),
    ("POST", "/v1/databases", r#"{"name": "api"}"#),
    ("PATCH", "/v1/databases/api", r#"{"limits": {"connections": 5}}"#),
    ("PATCH", "/v1/databases/api", r#"{"unknown": 1}"#),
    ("POST", "/v1/databases/api/tokens", r#"{"label": "ci", "read_only": true}"#),
    ("POST", "/v1/databases/api/env", "{}"),
    ("POST", "/v1/explain", r#"{"name": "api"}"#),
    ("DELETE", "/v1/databases/api", ""),
];
/// The fields whose removal the changelog announces.
const REMOVED: [&str; 3] = [".later_writes", "[].evicted", "[].evicted: number"];

#[derive(Default)]
struct Observations(BTreeSet<String>);

fn lines(list: &str) -> impl Iterator<Item = &str> {
    list.split([';', '\n']).map(str::trim)
}

impl Observations {
    /// Notes the name and the type of each field. A null has no type, and may become a value.
    fn fields(&mut self, path: &str, json: &Json) {
        self.0.insert(path.to_owned());
        match json {
            // They depend on the machine's speed.
            _ if ["findings", "slow", "executions", "hot_keys", "points[].commands"]
                .iter()
                .any(|name| path.ends_with(&format!(".{name}"))) => {}
            Json::Object(members) => {
                members.iter().for_each(|(name, value)| self.fields(&format!("{path}.{name}"), value))
            }
            Json::Array(items) => items.iter().for_each(|item| self.fields(&format!("{path}[]"), item)),
            Json::Null => {}
            Json::Bool(_) => _ = self.0.insert(format!("{path}: boolean")),
            Json::Number(_) => _ = self.0.insert(format!("{path}: number")),
            Json::String(_) => _ = self.0.insert(format!("{path}: string")),
        }
    }

    /// Notes the flags of a command and of its subcommands. Those of `start` are its settings.
    fn flags(&mut self, cluster: &Cluster, command: &[&str]) -> Result<()> {
        let help = String::from_utf8(cluster.command(&[command, &["--help"]].concat())?.stdout)?;
        let flags = help.lines().filter(|line| line.starts_with("  -") || line.starts_with("      --"));
        let flags = flags.flat_map(|line| line.split_whitespace().take_while(|word| word.starts_with('-')));
        self.0.extend(flags.map(|flag| format!("{command:?} {flag}")));
        let sections = help.split("\n\n").filter_map(|section| section.split_once("ommands:\n"));
        let listed = sections.flat_map(|(_, lines)| lines.lines());
        let names = listed.filter_map(|line| line[2..].split(' ').next());
        names
            .filter(|name| !matches!(*name, "" | "help"))
            .try_for_each(|name| self.flags(cluster, &[command, &[name]].concat()))
    }

    fn command(&mut self, cluster: &Cluster, name: &str, line: &str) -> Result<()> {
        let line = line.replace("DIR", &cluster.nodes()[0].folder().to_string_lossy());
        let line = line.replace("URL", &format!("redis://{}", cluster.client_addresses()[0]));
        let output = cluster.command(&line.split(' ').collect::<Vec<_>>())?;
        // A slow disk would be a finding.
        self.0.extend((name != "doctor").then(|| format!("{name}: {}", output.status)));
        self.fields(name, &serde_json::from_slice(&output.stdout).unwrap_or_default());
        Ok(())
    }

    fn request(&mut self, http: &mut HttpClient, (method, path, body): (&str, &str, &str)) -> Result<()> {
        let reply = http.request(method, path, &[], body)?;
        self.fields(
            &format!("{method} {path} {body} {}", reply.status),
            &serde_json::from_str(&reply.body).unwrap_or_default(),
        );
        Ok(())
    }

    fn routes(&mut self, http: &mut HttpClient) -> Result<()> {
        let description: Json = serde_json::from_str(&http.get("/v1/openapi.json")?.body)?;
        for (path, methods) in description["paths"].as_object().context("no paths")? {
            self.0.extend(
                methods.as_object().into_iter().flatten().map(|(method, _)| format!("{method} {path}")),
            );
            if methods.get("get").is_some() && path != "/v1/openapi.json" {
                self.request(http, ("GET", &path.replace("{name}", "shop"), ""))?;
            }
        }
        Ok(())
    }

    /// Notes each metric with its type and the names of its labels.
    fn metrics(&mut self, cluster: &Cluster) -> Result<()> {
        let connect = || HttpClient::connect(cluster.nodes()[0].metrics_listen(), "", WITHIN);
        ["/healthz", "/readyz"]
            .into_iter()
            .try_for_each(|path| self.request(&mut connect()?, ("GET", path, "")))?;
        for line in connect()?.get("/metrics")?.body.lines().filter(|line| !line.starts_with("# HELP")) {
            let series = if !line.starts_with('#') {
                line.rsplit_once(' ').map_or(line, |(series, _)| series)
            } else {
                line
            };
            self.0.insert(series.split('"').step_by(2).collect());
        }
        Ok(())
    }

    fn redis(&mut self, cluster: &Cluster) -> Result<()> {
        let mut client = cluster.client(0)?;
        for (call, step) in
            [(&["COMMAND", "LIST"][..], 1), (&["CONFIG", "GET", "*"], 2), (&["ACL", "CAT"], 1)]
        {
            let reply = client.call(call)?;
            let names = reply.as_array().context("no list")?.iter().step_by(step).filter_map(Value::as_str);
            self.0.extend(names.map(|name| format!("{call:?} {name}")));
        }
        let info = client.call(&["INFO"])?;
        let fields = info.as_str().context("no text")?.lines().filter_map(|line| line.split_once(':'));
        self.0.extend(fields.map(|(name, _)| format!("INFO {name}")));
        Ok(())
    }

    fn reports(&mut self, cluster: &Cluster, token: &str) -> Result<()> {
        // Rates cover only the last seconds, and a hit rate needs a read.
        cluster.client(0)?.pipeline(&[vec!["INCR", "key"], vec!["GET", "key"]])?;
        let of_destination = DESTINATION_REPORTS.map(|name| format!("backup {name} DIR/vault"));
        for line in lines(REPORTS).chain(of_destination.iter().map(String::as_str)) {
            self.command(cluster, line, &format!("{line} --json"))?;
        }
        self.routes(&mut HttpClient::connect(cluster.nodes()[0].http_listen(), token, WITHIN)?)?;
        self.metrics(cluster)?;
        self.redis(cluster)
    }
}

/// Observes a binary until it has shown all `wanted` lines, some of which need a moment.
fn observe(binary: PathBuf, wanted: &BTreeSet<String>) -> Result<BTreeSet<String>> {
    let cluster = &mut Setup::new(1).binary(binary).http().metrics().start()?;
    cluster.set_environment(&[("MERIDIAN_ADDRESS", &cluster.nodes()[0].listen().to_string())]);
    // Otherwise the machine's speed would decide whether the slow log has an entry to compare.
    cluster.client(0)?.call(&["CONFIG", "SET", "slowlog-log-slower-than", "0"])?;
    cluster.client(0)?.call(&["INCR", "key"])?;
    let mut seen = Observations::default();
    seen.flags(cluster, &[])?;
    lines(CHANGES)
        .enumerate()
        .try_for_each(|(at, line)| seen.command(cluster, &format!("{at}. {line}"), line))?;
    let token = meridian(cluster, 0, &["admin", "token", "create", "ci", "--role", "admin"])?;
    let http = &mut HttpClient::connect(cluster.nodes()[0].http_listen(), token.trim(), WITHIN)?;
    REQUESTS.into_iter().try_for_each(|request| seen.request(http, request))?;
    until(WITHIN, "the scheduled backup", || {
        let status = meridian(cluster, 0, &["backup", "status", "--json"]).unwrap_or_default();
        serde_json::from_str::<Json>(&status)
            .is_ok_and(|status| status["databases"][0]["restorable_ms"].is_array())
    })?;
    // Some fields appear only between jobs.
    let between_jobs = |seen: &mut Observations| {
        until(WITHIN, "the end of the job", || {
            let status = meridian(cluster, 0, &["status", "--json"]).unwrap_or_default();
            serde_json::from_str::<Json>(&status).is_ok_and(|status| status["backups"]["running"].is_null())
        })?;
        seen.reports(cluster, token.trim())
    };
    between_jobs(&mut seen)?;
    // A schedule that is set again begins a job, whose fields appear only while it runs.
    let schedule = lines(CHANGES).find(|line| line.starts_with("backup schedule")).context("no schedule")?;
    let during_job = |seen: &mut Observations| {
        seen.command(cluster, "backup schedule again", schedule)?;
        seen.reports(cluster, token.trim())?;
        between_jobs(seen)
    };
    until(WITHIN, "all lines", || wanted.is_subset(&seen.0) || during_job(&mut seen).is_err())
        .with_context(|| format!("{:#?}", wanted.difference(&seen.0).collect::<Vec<_>>()))?;
    ensure!(wanted.is_subset(&seen.0), "{:?}", seen.reports(cluster, token.trim()));
    Ok(seen.0)
}

#[test]
fn the_interfaces_of_the_last_release_remain() -> Result<()> {
    let Some(release) = Release::find(Release::NEWEST)? else { return Ok(()) };
    let of_running_job = BTreeSet::from(["backup status.running.job".to_owned()]);
    let mut released = observe(release.binary().to_owned(), &of_running_job)?;
    released.retain(|line| !REMOVED.iter().any(|field| line.ends_with(field)));
    ensure!(released.len() > 3000, "only {} lines were observed", released.len());
    observe(binary()?, &released).map(drop)
}

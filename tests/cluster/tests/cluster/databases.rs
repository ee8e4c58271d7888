//! Databases: nobody sees anything of another, limits hold, and credentials end when they are revoked.

use std::{
    collections::BTreeMap,
    io::{Read, Write},
    net::TcpStream,
    time::Duration,
};

use anyhow::{Context, Result, ensure};
use base64::{Engine, engine::general_purpose::URL_SAFE_NO_PAD as BASE64};
use meridian_testkit::{CallError, Client, Cluster, HttpClient, Setup, Value, until, within};
pub(crate) use meridian_testkit::{login, variable};
use serde_json::Value as Json;

use crate::WITHIN;

/// The status of an answer over HTTP, and what it holds.
type Answered = Result<(u16, Json)>;

/// What `meridian db …` prints.
pub(crate) fn db(cluster: &Cluster, arguments: &[&str]) -> Result<String> {
    meridian(cluster, 0, &[&["db"], arguments].concat())
}

/// The output of a command that is sent to a node, and must succeed.
pub(crate) fn meridian(cluster: &Cluster, node: usize, arguments: &[&str]) -> Result<String> {
    let address = cluster.nodes()[node].listen().to_string();
    let arguments = [arguments, &["--address", &address]].concat();
    let output = cluster.command(&arguments)?;
    let said = String::from_utf8(output.stderr)?;
    ensure!(output.status.success(), "{arguments:?}: {said}");
    Ok(String::from_utf8(output.stdout)?)
}

pub(crate) struct Application {
    pub(crate) name: String,
    pub(crate) password: String,
    /// For HTTP.
    pub(crate) token: String,
}

impl Application {
    pub(crate) fn new(cluster: &Cluster, database: &str) -> Result<Application> {
        Application::of(&db(cluster, &["env", database])?)
    }

    /// The application with the variables that `db env` has printed.
    pub(crate) fn of(environment: &str) -> Result<Application> {
        let (name, password) = login(environment)?;
        let token = variable(environment, "KV_REST_API_TOKEN").unwrap_or_default().to_owned();
        Ok(Application { name, password, token })
    }

    /// An application that may write, and one that may only read. The cluster has to serve HTTP.
    pub(crate) fn pair(cluster: &Cluster, database: &str) -> Result<[Application; 2]> {
        Application::pair_of(&db(cluster, &["env", database])?)
    }

    /// Like [`Application::pair`], with the variables that `db env` has printed.
    pub(crate) fn pair_of(environment: &str) -> Result<[Application; 2]> {
        let token = variable(environment, "KV_REST_API_READ_ONLY_TOKEN")?.to_owned();
        let login = String::from_utf8(BASE64.decode(token.trim_end_matches('='))?)?;
        let (name, password) = login.split_once(':').context("no password")?;
        let reader = Application { name: name.to_owned(), password: password.to_owned(), token };
        Ok([Application::of(environment)?, reader])
    }

    pub(crate) fn http(&self, cluster: &Cluster, node: usize) -> Result<HttpClient> {
        HttpClient::connect(cluster.nodes()[node].http_listen(), &self.token, WITHIN)
    }

    pub(crate) fn client(&self, cluster: &Cluster, node: usize) -> Result<Client> {
        let mut client = cluster.client(node)?;
        client.call(&["HELLO", "3", "AUTH", &self.name, &self.password])?;
        Ok(client)
    }
}

pub(crate) fn refused(reply: &Result<Value, CallError>, wanted: &str) -> Result<()> {
    ensure!(
        matches!(reply, Err(CallError::Refused(text)) if text.starts_with(wanted)),
        "{reply:?}, not {wanted}"
    );
    Ok(())
}

/// Stands in everything that the one application does, and must not be seen by the other.
pub(crate) const SECRET: &str = "xq7secret";

/// Whatever leaves a trace somewhere.
fn leave_traces(cluster: &Cluster, one: &Application) -> Result<()> {
    let mut client = one.client(cluster, 0)?;
    let mut other_node = one.client(cluster, 1)?;
    let secret = |text: &str| format!("{text}:{SECRET}");
    for words in [
        vec!["CLIENT", "SETNAME", SECRET],
        vec!["CONFIG", "SET", "notify-keyspace-events", "KEA"],
        vec!["SET", &secret("key"), SECRET],
        vec!["SELECT", "3"],
        vec!["RPUSH", &secret("list"), SECRET],
        vec!["SELECT", "0"],
        vec!["PUBLISH", &secret("news"), SECRET],
        vec!["SCRIPT", "LOAD", &format!("return '{SECRET}'")],
        vec![
            "EVAL",
            "redis.call('PUBLISH', ARGV[1], ARGV[1]) return redis.call('SET', KEYS[1], ARGV[1])",
            "1",
            &secret("k"),
            SECRET,
        ],
        vec![
            "FUNCTION",
            "LOAD",
            &format!("#!lua name={SECRET}\nredis.register_function('{SECRET}', function() return 1 end)"),
        ],
        vec!["ACL", "SETUSER", SECRET, "on", ">p", "+get", "~none"],
    ] {
        client.call(&words).with_context(|| format!("{words:?}"))?;
    }
    refused(&client.call(&["AUTH", SECRET, "wrong"]), "WRONGPASS")?;
    refused(&client.call(&["LPUSH", &secret("key"), SECRET]), "WRONGTYPE")?;
    refused(&client.call(&["EVAL", &format!("return redis.error_reply('{SECRET} x')"), "0"]), SECRET)?;
    other_node.call(&["SUBSCRIBE", &secret("channel")])?;
    client.call(&["PUBLISH", &secret("channel"), SECRET])?;
    // So that it still subscribes while the other looks.
    std::mem::forget(other_node);
    std::mem::forget(client);
    Ok(())
}

/// Clients of an application that hear whatever it may hear, at every node.
fn watch(cluster: &Cluster, two: &Application) -> Result<Vec<(&'static str, Client)>> {
    let mut watchers = Vec::new();
    for node in 0..3 {
        for begin in [
            &["MONITOR"][..],
            &["PSUBSCRIBE", "*"],
            &["CLIENT", "TRACKING", "ON", "BCAST"],
            &["SUBSCRIBE", "__keyevent@0__:set"],
        ] {
            let mut watcher = two.client(cluster, node)?;
            watcher.call(&["HELLO", "3"])?;
            watcher.call(&["CONFIG", "SET", "notify-keyspace-events", "KEA"])?;
            watcher.call(begin)?;
            watchers.push((begin[0], watcher));
        }
    }
    Ok(watchers)
}

/// Asks for all that one application could learn of the other.
fn spy_out(cluster: &Cluster, one: &Application, two: &Application, node: usize) -> Result<()> {
    let mut spy = two.client(cluster, node)?;
    for question in [
        &["KEYS", "*"][..],
        &["SCAN", "0", "COUNT", "1000"],
        &["INFO", "everything"],
        &["CLIENT", "LIST"],
        &["SLOWLOG", "GET", "1000"],
        &["ACL", "LIST"],
        &["ACL", "LOG"],
        &["ACL", "USERS"],
        &["PUBSUB", "CHANNELS"],
        &["PUBSUB", "NUMSUB", "channel:xq7"],
        &["FUNCTION", "LIST", "WITHCODE"],
        &["FUNCTION", "DUMP"],
        &["CONFIG", "GET", "*"],
        &["LATENCY", "LATEST"],
        &["MEMORY", "STATS"],
        &["CLUSTER", "SLOTS"],
    ] {
        let answer = format!("{:?}", spy.call(question).with_context(|| format!("{question:?}"))?);
        ensure!(
            !answer.contains(SECRET) && !answer.contains("errorstat_WRONGTYPE"),
            "{question:?}: {answer}"
        );
    }
    ensure!(spy.call(&["DBSIZE"])? == Value::Integer(1));
    let kill = ["CLIENT", "KILL", "USER", one.name.as_str()];
    refused(&spy.call(&kill), "ERR No such user")?;
    ensure!(spy.call(&["PUBLISH", "channel:xq7secret", "x"])? == Value::Integer(3), "its own patterns");
    refused(&spy.call(&["DEBUG", "JMAP"]), "NOPERM")?;
    refused(&spy.call(&["CONFIG", "SET", "maxmemory", "1"]), "ERR CONFIG SET failed")?;
    Ok(())
}

#[test]
fn info_has_values_for_a_tenant_and_only_its_own_usage() {
    Setup::new(1).run(|cluster| {
        let tenant = |name| -> Result<Client> {
            db(cluster, &["create", name])?;
            let application = Application::new(cluster, name)?;
            within(WITHIN, "the login", || application.client(cluster, 0).ok())
        };
        let mut busy = tenant("busy")?;
        let mut idle = tenant("idle")?;
        let fields = |client: &mut Client, section| -> Result<BTreeMap<String, String>> {
            let info = client.call(&["INFO", section])?;
            let lines = info.as_str().context("no text")?.lines().filter_map(|line| line.split_once(':'));
            Ok(lines.map(|(name, value)| (name.to_owned(), value.to_owned())).collect())
        };
        let all = fields(&mut idle, "everything")?;
        let empty: Vec<_> = all.iter().filter(|(_, value)| value.is_empty()).map(|(name, _)| name).collect();
        ensure!(empty == ["config_file", "executable"], "{empty:?}");
        ensure!(all["os"].starts_with("Linux ") && all["total_system_memory"] != "0", "{all:?}");
        ensure!(all["process_id"] == cluster.process_ids()[0].to_string(), "{all:?}");

        let cpu =
            |client: &mut Client| -> Result<f64> { Ok(fields(client, "cpu")?["used_cpu_user"].parse()?) };
        busy.call(&["EVAL", "for i = 1, 2e7 do end redis.call('SET', KEYS[1], 1)", "1", "key"])?;
        until(WITHIN, "the script's time", || cpu(&mut busy).is_ok_and(|seconds| seconds > 0.01))?;
        ensure!(cpu(&mut idle)? < cpu(&mut busy)? / 2.0);
        Ok(())
    });
}

#[test]
fn nothing_of_one_database_is_seen_from_another() {
    Setup::new(3).shards(2).run(|cluster| {
        for node in 0..3 {
            cluster.client(node)?.call(&["CONFIG", "SET", "slowlog-log-slower-than", "0"])?;
        }
        db(cluster, &["create", "one"])?;
        db(cluster, &["create", "two"])?;
        let one = Application::new(cluster, "one")?;
        let two = Application::new(cluster, "two")?;
        let mut watchers = watch(cluster, &two)?;
        two.client(cluster, 0)?.call(&["SET", "own", "value"])?;
        let before = two.client(cluster, 0)?.call(&["INFO", "commandstats"])?;
        ensure!(format!("{before:?}").contains("cmdstat_set:calls=1,"), "{before:?}");
        leave_traces(cluster, &one)?;

        for node in 0..3 {
            spy_out(cluster, &one, &two, node)?;
        }
        // What the watchers have got ends with what their own database does last.
        for node in 0..3 {
            two.client(cluster, node)?.call(&["SET", "last", "last"])?;
        }
        for (kind, watcher) in &mut watchers {
            loop {
                let message = format!("{:?}", watcher.read()?);
                ensure!(
                    !message.contains(SECRET) || message.contains("channel:xq7secret"),
                    "{kind}: {message}"
                );
                if message.contains("last") {
                    break;
                }
            }
        }
        // What one does to all of its data, the other does not feel; nor does the first.
        cluster.client(0)?.call(&["SET", "first", "1"])?;
        two.client(cluster, 1)?.call(&["FLUSHALL"])?;
        two.client(cluster, 1)?.call(&["FUNCTION", "FLUSH"])?;
        let mut client = one.client(cluster, 2)?;
        ensure!(client.call(&["GET", "key:xq7secret"])?.as_str() == Some(SECRET));
        ensure!(client.call(&["FCALL", SECRET, "0"])? == Value::Integer(1));
        ensure!(cluster.client(0)?.call(&["DBSIZE"])? == Value::Integer(1));
        Ok(())
    });
}

#[test]
fn a_database_keeps_within_its_limits_and_its_neighbours_feel_nothing() {
    Setup::new(3).run(|cluster| {
        db(cluster, &["create", "small", "--memory", "200KB", "--eviction", "allkeys-lru"])?;
        db(cluster, &["create", "strict", "--memory", "200KB"])?;
        let small = Application::new(cluster, "small")?;
        let strict = Application::new(cluster, "strict")?;
        let value = "x".repeat(1000);
        let limited = |application: &Application| -> Result<(usize, usize)> {
            let mut client = application.client(cluster, 0)?;
            let mut outcomes = (0, 0);
            for key in 0..500 {
                match client.call(&["SET", &format!("key:{key}"), &value]) {
                    Ok(_) => outcomes.0 += 1,
                    Err(CallError::Refused(text)) if text.starts_with("OOM") => outcomes.1 += 1,
                    Err(error) => return Err(error.into()),
                }
            }
            Ok(outcomes)
        };
        // The limit reaches the shard a moment after the database is there.
        within(WITHIN, "the limits", || {
            let mut client = strict.client(cluster, 0).ok()?;
            client.call(&["FLUSHALL"]).ok()?;
            limited(&strict).is_ok_and(|(_, refused)| refused > 300).then_some(())
        })?;
        ensure!(limited(&small)? == (500, 0), "it evicts");
        let Value::Integer(keys) = small.client(cluster, 0)?.call(&["DBSIZE"])? else {
            anyhow::bail!("no count")
        };
        ensure!((50..200).contains(&keys), "{keys} keys are left");
        let info = format!("{:?}", small.client(cluster, 0)?.call(&["INFO", "memory"])?);
        ensure!(info.contains("maxmemory:204800") && info.contains("maxmemory_policy:allkeys-lru"), "{info}");
        // The first database has neither lost nor refused anything.
        let mut first = cluster.client(0)?;
        first.call(&["SET", "key", &value])?;
        // A change holds at once, in all processes.
        db(
            cluster,
            &["alter", "small", "--commands-per-second", "20", "--connections", "2", "--request-size", "5KB"],
        )?;
        // Those that were closed before the change may still count for a moment.
        let mut client = within(WITHIN, "a connection", || small.client(cluster, 1).ok())?;
        refused(
            &client.call(&["SET", "key", &"x".repeat(6000)]),
            "ERR max request size exceeded. Limit: 5120 bytes",
        )?;
        let replies = client.pipeline(&vec![vec!["PING"]; 100])?;
        let passed = replies.iter().filter(|reply| matches!(reply, Value::Simple(_))).count();
        ensure!(passed < 40, "{passed} of 100 at once");
        until(WITHIN, "the next of them", || client.call(&["PING"]).is_ok())?;
        let _second = within(WITHIN, "a second connection", || small.client(cluster, 1).ok())?;
        refused(
            &small
                .client(cluster, 1)
                .map(|_| Value::Null)
                .map_err(|error| error.downcast::<CallError>().unwrap_or_else(|error| panic!("{error}"))),
            "ERR max concurrent connections exceeded",
        )?;
        ensure!(
            first.pipeline(&vec![vec!["PING"]; 1000])?.iter().all(|reply| matches!(reply, Value::Simple(_)))
        );
        Ok(())
    });
}

#[test]
fn credentials_end_when_they_are_revoked_and_a_dropped_database_is_gone() {
    Setup::new(3).run(|cluster| {
        db(cluster, &["create", "shop"])?;
        let old = Application::new(cluster, "shop")?;
        let new = Application::new(cluster, "shop")?;
        let mut connected = old.client(cluster, 2)?;
        connected.call(&["SET", "key", "value"])?;
        ensure!(db(cluster, &["token", "list", "shop"])?.lines().count() == 5, "two pairs and a header");
        db(cluster, &["token", "revoke", "shop", &old.name])?;
        connected.wait_closed()?;
        for node in 0..3 {
            ensure!(old.client(cluster, node).is_err(), "node {node} lets it in");
            ensure!(new.client(cluster, node)?.call(&["GET", "key"])?.as_str() == Some("value"));
        }
        let latest = Application::of(&db(cluster, &["rotate", "shop", "--yes"])?)?;
        ensure!(new.client(cluster, 0).is_err() && latest.client(cluster, 1).is_ok());
        // It is all there after a restart.
        for node in 0..3 {
            cluster.node(node).kill();
        }
        for node in 0..3 {
            cluster.start_node(node)?;
        }
        cluster.wait_ready()?;
        let mut connected = latest.client(cluster, 0)?;
        ensure!(connected.call(&["GET", "key"])?.as_str() == Some("value"));
        ensure!(db(cluster, &["drop", "shop"]).is_err(), "it asks for --yes");
        db(cluster, &["drop", "shop", "--yes"])?;
        connected.wait_closed()?;
        ensure!(latest.client(cluster, 0).is_err());
        // The name is free, and what is made under it is empty.
        db(cluster, &["create", "shop"])?;
        let again = Application::new(cluster, "shop")?;
        ensure!(again.client(cluster, 1)?.call(&["DBSIZE"])? == Value::Integer(0));
        within(WITHIN, "the memory of the dropped database to be free", || {
            let status = cluster.status(0).ok()?;
            status.shards().ok()?.iter().all(|shard| shard.id == 0 || shard.keys == Some(0)).then_some(())
        })
    });
}

/// A request with a JSON body; the status and the answer.
pub(crate) fn http(url: &str, token: &str, method: &str, path: &str, body: &str) -> Result<(u16, Json)> {
    let host = url.strip_prefix("http://").context("no URL")?;
    let mut stream = TcpStream::connect(host)?;
    stream.set_read_timeout(Some(Duration::from_secs(20)))?;
    write!(
        stream,
        "{method} {path} HTTP/1.1\r\nHost: {host}\r\nAuthorization: Bearer {token}\r\nConnection: close\r\n\
         Content-Length: {}\r\n\r\n{body}",
        body.len()
    )?;
    let mut answer = String::new();
    stream.read_to_string(&mut answer)?;
    let (head, body) = answer.split_once("\r\n\r\n").context("no body")?;
    let status = head.split(' ').nth(1).context("no status")?.parse()?;
    ensure!(status != 429 || head.to_ascii_lowercase().contains("\r\nretry-after: "), "{head}");
    Ok((
        status,
        if body.is_empty() { Json::Null } else { serde_json::from_str(body).context(answer.clone())? },
    ))
}

/// Uses up the limits of the database `two`, which allows five commands a day. `ask` sends what an administrator sends.
fn limits_over_http(
    cluster: &Cluster,
    url: &str,
    own: &str,
    ask: &dyn Fn(&str, &str, &str) -> Answered,
) -> Result<()> {
    let send = |path: &str, body: &str| http(url, own, "POST", path, body);
    for _ in 0..3 {
        let (status, answer) = send("/", r#"["INCR","n"]"#)?;
        ensure!(status == 200, "{status} {answer}");
    }
    // The SDKs put commands into one request that have nothing to do with each other.
    let pipeline = r#"[["INCR","n"],["INCR","n"],["INCR","n"]]"#;
    let (status, answer) = send("/pipeline", pipeline)?;
    let is_refused = |answer: &Json| {
        answer["error"]
            .as_str()
            .is_some_and(|error| error.starts_with("ERR max daily request limit exceeded"))
    };
    ensure!(status == 200 && answer[1]["result"] == 5 && is_refused(&answer[2]), "{status} {answer}");
    for (path, body) in [("/", r#"["GET","n"]"#), ("/pipeline", pipeline), ("/multi-exec", pipeline)] {
        let (status, answer) = send(path, body)?;
        ensure!(status == 429 && is_refused(&answer), "{path}: {status} {answer}");
    }
    ask("PATCH", "/v1/databases/two", r#"{"commands_per_day":0,"connections":1}"#)?;
    // Those that were closed may still count for a moment.
    let _first = within(WITHIN, "a connection", || {
        let mut client = HttpClient::connect(cluster.nodes()[0].http_listen(), own, WITHIN).ok()?;
        client.post("/", &[], r#"["PING"]"#).is_ok_and(|reply| reply.status == 200).then_some(client)
    })?;
    let (status, answer) = send("/", r#"["PING"]"#)?;
    ensure!(
        status == 429 && answer["error"] == "ERR max concurrent connections exceeded",
        "{status} {answer}"
    );
    ask("PATCH", "/v1/databases/two", r#"{"connections":0}"#)?;
    Ok(())
}

#[test]
fn databases_are_managed_over_http_as_the_document_says() {
    Setup::new(1).http().run(|cluster| {
        let mut admin = cluster.client(0)?;
        admin.call(&["ACL", "SETUSER", "admin", "on", ">secret", "+@all", "~*", "&*"])?;
        db(cluster, &["create", "one"])?;
        let environment = db(cluster, &["env", "one"])?;
        let url = variable(&environment, "KV_REST_API_URL")?.to_owned();
        // "admin:secret"
        let token = "YWRtaW46c2VjcmV0";
        let ask = |method: &str, path: &str, body: &str| http(&url, token, method, path, body);

        let (status, document) = ask("GET", "/v1/openapi.json", "")?;
        ensure!(status == 200 && document["openapi"] == "3.1.0", "{document}");
        let (status, made) = ask(
            "POST",
            "/v1/databases",
            r#"{"name":"two","limits":{"memory_bytes":1000000,"commands_per_day":5}}"#,
        )?;
        ensure!(status == 201 && made["limits"]["memory_bytes"] == 1_000_000, "{status} {made}");
        let own = made["tokens"][0]["token"].as_str().context("no token")?;
        limits_over_http(cluster, &url, own, &ask)?;
        let (status, answer) = http(&url, own, "GET", "/v1/databases", "")?;
        ensure!(status == 403, "{status} {answer}");
        for (method, path, body, expected) in [
            ("POST", "/v1/databases", r#"{"name":"two"}"#, 409),
            ("POST", "/v1/databases", r#"{"name":"No Name"}"#, 400),
            ("POST", "/v1/databases", r#"{"name":"three","limit":{"memory_bytes":1}}"#, 400),
            ("POST", "/v1/databases", r#"{"name":"three","placement":{"home":"nowhere"}}"#, 400),
            ("PATCH", "/v1/databases/two", r#"{"placement":{"home":"nowhere"}}"#, 400),
            ("PATCH", "/v1/databases/two", r#"{"name":"two","limits":{"connections":5.0}}"#, 200),
            ("GET", "/v1/databases/three", "", 404),
            ("PATCH", "/v1/databases/two", r#"{"memory":5}"#, 400),
            ("PATCH", "/v1/databases/two", r#"{"connections":5}"#, 200),
            ("POST", "/v1/databases/two/tokens", r#"{"read_only":true}"#, 201),
            ("PUT", "/v1/databases/two", "", 405),
            ("DELETE", "/v1/databases/two", "", 204),
            ("DELETE", "/v1/databases/two", "", 404),
        ] {
            let (status, answer) = ask(method, path, body)?;
            ensure!(status == expected, "{method} {path}: {status} {answer}");
        }
        // Every path of the document is served, and none asks for what it does not name.
        for (path, methods) in document["paths"].as_object().context("no paths")? {
            let path = path.replace("{name}", "one").replace("{id}", "nobody");
            for method in methods.as_object().context("no methods")?.keys().filter(|method| *method == "get")
            {
                let (status, answer) = ask(&method.to_uppercase(), &path, "")?;
                let is_unset = ["/v1/prices", "/v1/databases/one/backups", "/v1/jobs/nobody"]
                    .contains(&&*path)
                    || path.starts_with("/v1/backups/");
                ensure!(status == if is_unset { 404 } else { 200 }, "{path}: {status} {answer}");
            }
        }
        Ok(())
    });
}

/// What `db show` has of a database's use.
fn usage(cluster: &Cluster, database: &str) -> Result<Json> {
    let shown: Json = serde_json::from_str(&db(cluster, &["show", database, "--json"])?)?;
    Ok(shown["usage"].clone())
}

#[test]
fn database_memory_and_storage_usage_add_up_over_shards_and_survive_a_restart() {
    const KEYS: u64 = 200;
    const VALUE: usize = 1000;
    Setup::new(1).shards(4).run(|cluster| {
        db(cluster, &["create", "shop"])?;
        let mut clients = [cluster.client(0)?, Application::new(cluster, "shop")?.client(cluster, 0)?];
        let value = "v".repeat(VALUE);
        for client in &mut clients {
            for key in 0..KEYS {
                client.call(&["SET", &format!("key:{key}"), &value])?;
            }
        }
        let wanted = KEYS * VALUE as u64;
        let is_counted = |usage: &Json| {
            let bytes = |name: &str| usage[name].as_u64().unwrap_or_default();
            let is_near = |bytes: u64| (wanted..wanted * 3 / 2).contains(&bytes);
            usage["keys"] == KEYS && is_near(bytes("memory_bytes")) && is_near(bytes("storage_bytes"))
        };
        let all_are_counted = |cluster: &Cluster| {
            until(WITHIN, "what the databases hold", || {
                ["default", "shop"]
                    .iter()
                    .all(|name| usage(cluster, name).is_ok_and(|used| is_counted(&used)))
            })
        };
        all_are_counted(cluster)?;
        let shown = db(cluster, &["show", "shop"])?;
        ensure!(shown.lines().any(|line| line.starts_with("storage ") && line.contains("KB")), "{shown}");
        cluster.node(0).kill();
        cluster.start_node(0)?;
        cluster.wait_ready()?;
        all_are_counted(cluster)
    });
}

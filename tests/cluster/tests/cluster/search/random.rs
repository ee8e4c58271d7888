//! After random commands and every kind of upheaval, queries agree with a naive evaluation of the keys.

use std::collections::BTreeMap;

use anyhow::{Context, Result, ensure};
use meridian_testkit::{Client, Cluster, Setup, Value, seeds, until, within};
use rand::{RngExt, SeedableRng, rngs::StdRng};
use serde_json::{Value as Json, json};

use super::{call, connect, items, words};
use crate::{
    WITHIN,
    cross_shard::spread,
    databases::{Application, db, meridian},
    waiting::leader_of,
};

/// `%K` and `%L` are keys, `%W` is a word, `%N` a number, `%F` a field, and `%V` and `%A` a vector as bytes and as an array.
const CREATIONS: [&str; 2] = [
    "DEL %K;HSET %K t %W,pink n %N w %W^sky v %V",
    r#"DEL %K;JSON.SET %K $ {"t":["%W","pink"],"n":%N,"w":"%W^sky","v":%A,"b":true}"#,
];
/// Lines of alternatives, between bars.
const CHANGES: &str = r#"HSET %K v %V|HMSET %K t %W n %N|HSETNX %K w %W|HDEL %K %F|HGETDEL %K FIELDS 1 %F
HINCRBY %K n 7|HINCRBYFLOAT %K n 0.5|HSETEX %K PX %N FIELDS 1 t %W|HGETEX %K PX %N FIELDS 1 %F
HPEXPIRE %K %N FIELDS 1 %F|HPEXPIRE %K %N FIELDS 1 %F;HPERSIST %K FIELDS 1 %F|HEXPIREAT %K 1 FIELDS 1 %F
JSON.SET %K $.v %A|JSON.MSET %K $.n %N %L $.w "%W"|JSON.MERGE %K $ {"n":null,"w":"%W"}|JSON.DEL %K $.%F|JSON.FORGET %K
JSON.NUMINCRBY %K $.n 7|JSON.NUMMULTBY %K $.n 2|JSON.STRAPPEND %K $.w "^%W"|JSON.TOGGLE %K $.b|JSON.CLEAR %K $.t
JSON.ARRAPPEND %K $.t "%W"|JSON.ARRINSERT %K $.t 0 "%W"|JSON.ARRPOP %K $.t 0|JSON.ARRTRIM %K $.t 1 1
DEL %K|UNLINK %K %L|SET %K text|SUNIONSTORE %K nothing|PEXPIRE %K %N|PEXPIRE %K %N;PERSIST %K|EXPIREAT %K 1
RENAME %K %L|RENAMENX %K %L|RENAME %K outside|RENAME outside %K|COPY %K %L REPLACE|SWAPDB 0 1
MOVE %K 1|SELECT 1;MOVE %K 0;SELECT 0|SELECT 1;COPY %K %L DB 0 REPLACE;SELECT 0|MULTI;HSET %K n %N;DEL %L;EXEC
EVAL redis.call('HSET',KEYS[1],'t','%W')^redis.call('JSON.SET',KEYS[2],'$.n',%N) 2 %K %L
EVAL redis.call('RESTORE',KEYS[2],0,redis.call('DUMP',KEYS[1]),'REPLACE') 2 %K %L"#;
/// The vector whose neighbours are sought.
const CENTRE: &str = "mmmAmmmA";

type Documents = BTreeMap<String, Json>;
type Condition = fn(&Json) -> bool;

const QUERIES: [(&str, Condition); 6] = [
    ("*", |_| true),
    ("@t:{red}", is_red),
    ("@b:{true}", |document| document["b"] == true),
    ("@n:[10^(30]", |document| document["n"].as_f64().is_some_and(|n| (10.0..30.0).contains(&n))),
    ("@w:green", says_green),
    ("(gre*)|(-@t:{red})", |document| says_green(document) || !is_red(document)),
];

fn is_red(document: &Json) -> bool {
    document["t"].as_array().is_some_and(|tags| tags.contains(&json!("red")))
}

fn says_green(document: &Json) -> bool {
    document["w"].as_str().is_some_and(|text| text.contains("green"))
}

/// Vectors are made of letters, so that commands are text.
fn vector(letters: &str) -> Json {
    letters.as_bytes().as_chunks::<4>().0.iter().map(|bytes| f64::from(f32::from_le_bytes(*bytes))).collect()
}

fn commands(template: &str, random: &mut StdRng) -> Vec<Vec<String>> {
    let letters: String =
        (0..8).map(|at| if at % 4 == 3 { 'A' } else { random.random_range('a'..='z') }).collect();
    let line = template
        .replace("%K", &format!("doc:{}", random.random_range(0..16)))
        .replace("%L", &format!("doc:{}", random.random_range(0..16)))
        .replace("%W", ["red", "green", "blue"][random.random_range(0..3_usize)])
        .replace("%F", ["t", "n", "w", "v"][random.random_range(0..4_usize)])
        .replace("%N", &random.random_range(1..50_u32).to_string())
        .replace("%A", &vector(&letters).to_string())
        .replace("%V", &letters);
    line.split(';').map(words).collect()
}

fn texts(reply: &Value) -> Vec<&str> {
    items(reply).iter().filter_map(Value::as_str).collect()
}

/// The hashes, in the form of the JSON documents, and those.
fn read_keys(client: &mut Client) -> Result<[Documents; 2]> {
    let mut all: [Documents; 2] = Default::default();
    let mut cursor = "0".to_owned();
    loop {
        let page = call(client, &format!("SCAN {cursor} MATCH doc:* COUNT 1000"))?;
        for key in texts(&items(&page)[1]) {
            let replies = client.pipeline(&[vec!["HGETALL", key], vec!["JSON.GET", key]])?;
            for pair in texts(&replies[0]).chunks(2) {
                all[0].entry(key.to_owned()).or_default()[pair[0]] = match pair[0] {
                    "t" => pair[1].split(',').collect(),
                    "n" => pair[1].parse::<f64>()?.into(),
                    "v" => vector(pair[1]),
                    _ => pair[1].into(),
                };
            }
            if let Value::Bulk(text) = &replies[1] {
                all[1].insert(key.to_owned(), serde_json::from_slice(text)?);
            }
        }
        cursor = texts(&page)[0].to_owned();
        if cursor == "0" {
            return Ok(all);
        }
    }
}

fn compare(client: &mut Client, index: &str, documents: &Documents) -> Result<()> {
    let centre = vector(CENTRE);
    let distance = |key: &str| -> Option<f64> {
        (0..2_usize).map(|at| Some((documents[key]["v"][at].as_f64()? - centre[at].as_f64()?).powi(2))).sum()
    };
    for (query, holds) in QUERIES {
        let mut keys: Vec<&str> =
            documents.keys().map(String::as_str).filter(|key| holds(&documents[*key])).collect();
        let reply = call(client, &format!("FT.SEARCH {index} {query} NOCONTENT LIMIT 0 1000 DIALECT 2"))?;
        let mut found = texts(&reply);
        found.sort_unstable();
        ensure!(found == keys && items(&reply)[0] == Value::Integer(keys.len() as i64), "{query}: {reply:?}");

        let sum: f64 = keys.iter().filter_map(|key| documents[*key]["n"].as_f64()).sum();
        let reply = call(
            client,
            &format!("FT.AGGREGATE {index} {query} LOAD 1 @n GROUPBY 0 REDUCE SUM 1 @n DIALECT 2"),
        )?;
        let found = items(&reply).get(1).and_then(|row| texts(row).get(1)?.parse::<f64>().ok());
        ensure!(found.filter(|found| !found.is_nan()).unwrap_or(0.0) == sum, "{query}: {reply:?}, not {sum}");

        keys.retain(|key| distance(key).is_some());
        keys.sort_by_key(|key| distance(key).map(|distance| (distance as f32).to_bits()));
        keys.truncate(3);
        let nearest = format!("({query})=>[KNN^3^@v^$q^AS^d] NOCONTENT SORTBY d PARAMS 2 q {CENTRE}");
        let reply = call(client, &format!("FT.SEARCH {index} {nearest} DIALECT 2"))?;
        ensure!(texts(&reply) == keys, "{nearest}: {reply:?}, not {keys:?}");
    }
    Ok(())
}

/// A comparison counts if nothing has expired or been evicted during it.
fn check(client: &mut Client) -> Result<()> {
    loop {
        let all = read_keys(client)?;
        let outcome = compare(client, "hashes", &all[0]).and_then(|()| compare(client, "json", &all[1]));
        if read_keys(client)? == all {
            return outcome.with_context(|| json!(all).to_string());
        }
    }
}

/// Tries every change on a few keys, with checks before, between and after them.
fn churn(client: &mut Client, random: &mut StdRng) -> Result<()> {
    for line in CHANGES.lines() {
        let creations: Vec<_> = (0..6).flat_map(|at| commands(CREATIONS[at % 2], random)).collect();
        client.pipeline(&creations)?;
        // Afterwards no mark is left that would hide a missing one.
        check(client)?;
        let changes: Vec<_> =
            line.split('|').flat_map(|one| [one; 3]).flat_map(|one| commands(one, random)).collect();
        let replies = format!("{:?}", client.pipeline(&changes)?);
        let mistakes = ["unknown command", "syntax", "wrong number", "compiling", "CROSSSLOT"];
        ensure!(!mistakes.iter().any(|mistake| replies.contains(mistake)), "{line}: {replies}");
        check(client).context(line)?;
    }
    Ok(())
}

fn evict(cluster: &Cluster, client: &mut Client) -> Result<()> {
    db(cluster, &["alter", "shop", "--memory", "400KB", "--eviction", "allkeys-lru"])?;
    let mut number = 100;
    until(WITHIN, "an eviction", || {
        number += 1;
        call(client, &format!("HSET doc:{number} t red padding {}", "x".repeat(20_000))).is_ok()
            && call(client, "EXISTS doc:101").is_ok_and(|reply| reply == Value::Integer(0))
    })?;
    check(client)
}

fn live(cluster: &mut Cluster, random: &mut StdRng) -> Result<()> {
    let shop = spread(cluster, "shop", "2")?;
    let mut client = connect(cluster, &shop, 0)?;
    for index in [
        "hashes PREFIX 1 doc: SCHEMA t TAG b TAG n NUMERIC w TEXT v",
        "json ON JSON PREFIX 1 doc: SCHEMA $.t[*] AS t TAG $.b AS b TAG $.n AS n NUMERIC $.w AS w TEXT $.v AS v",
    ] {
        call(&mut client, &format!("FT.CREATE {index} VECTOR FLAT 6 TYPE FLOAT32 DIM 2 DISTANCE_METRIC L2"))?;
    }
    churn(&mut client, random)?;
    for shards in ["3", "1"] {
        db(cluster, &["alter", "shop", "--spread", shards])?;
        churn(&mut client, random).with_context(|| format!("on {shards} shards"))?;
    }

    let folder = tempfile::tempdir()?;
    let place = format!("{}/backup", folder.path().display());
    meridian(cluster, 0, &["backup", "create", &place])?;
    let leader = within(WITHIN, "the leader of the keys", || {
        let shards = cluster.status(0).ok()?.shards().ok()?;
        leader_of(cluster, shards.iter().position(|shard| shard.id != 0 && shard.keys > Some(0))?).ok()
    })?;
    client = connect(cluster, &shop, (leader + 1) % 3)?;
    cluster.node(leader).kill();
    churn(&mut client, random).context("after a failover")?;

    (1..3).for_each(|next| cluster.node((leader + next) % 3).kill());
    (0..3).try_for_each(|node| cluster.start_node(node))?;
    client = connect(cluster, &shop, 0)?;
    until(WITHIN, "the keys", || call(&mut client, "DBSIZE").is_ok())?;
    check(&mut client).context("after a restart")?;
    evict(cluster, &mut client).context("after evictions")?;

    meridian(cluster, 0, &["backup", "restore", &place, "--db", "shop", "--as", "copy"])?;
    check(&mut connect(cluster, &Application::new(cluster, "copy")?, 0)?).context("after a restore")
}

#[test]
fn queries_agree_with_the_keys() {
    for seed in seeds().unwrap_or(0..1) {
        Setup::new(3).run(|cluster| {
            live(cluster, &mut StdRng::seed_from_u64(seed)).with_context(|| format!("seed {seed}"))
        });
    }
}

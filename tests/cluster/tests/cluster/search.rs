//! Search indexes on running clusters: rights, limits, and the ways by which a query arrives.

mod live;
mod random;
mod transactions;

use std::{process::Command, thread};

use anyhow::{Context, Result, ensure};
use meridian_testkit::{
    CallError, Client, Cluster, External, Setup, Value, client_folder, skip, until, within,
};

use crate::{
    WITHIN,
    cross_shard::spread,
    databases::{Application, db, refused},
};

const CREATE: &str = "FT.CREATE books PREFIX 1 book: SCHEMA text TEXT";
const BOOKS: i64 = 100;

/// The words of a line, in which `^` stands for a space within a word.
fn words(line: &str) -> Vec<String> {
    line.split(' ').map(|word| word.replace('^', " ")).collect()
}

fn call(client: &mut Client, line: &str) -> Result<Value, CallError> {
    client.call(&words(line))
}

fn items(reply: &Value) -> &[Value] {
    reply.as_array().unwrap_or_default()
}

/// A connection in RESP2.
fn connect(cluster: &Cluster, application: &Application, node: usize) -> Result<Client> {
    let mut client = within(WITHIN, "the login", || application.client(cluster, node).ok())?;
    call(&mut client, "HELLO 2")?;
    Ok(client)
}

fn count(client: &mut Client) -> Result<i64> {
    items(&call(client, "FT.SEARCH books * LIMIT 0 0")?)[0].as_integer().context("no total")
}

/// Creates the index, and books of `length` words that no other book has.
fn fill(mut client: Client, length: usize) -> Result<Client> {
    call(&mut client, CREATE)?;
    let write = |book| {
        let text: Vec<String> = (0..length).map(|word| format!("b{book}w{word}")).collect();
        words(&format!("HSET book:{book} text {}", text.join("^")))
    };
    client.pipeline(&(0..BOOKS).map(write).collect::<Vec<_>>())?;
    ensure!(count(&mut client)? == BOOKS);
    Ok(client)
}

#[test]
fn rights_and_limits_hold_for_indexes() {
    Setup::new(1).http().run_each(&[
        &a_user_needs_all_keys_under_the_prefixes,
        &a_read_only_token_queries_over_resp_and_http,
        &databases_have_their_own_indexes,
        &a_drop_deletes_no_skipped_key,
        &an_index_counts_as_memory_until_its_drop,
        &a_query_is_limited_by_time,
        &four_shards_score_like_one,
        &bad_definitions_change_nothing,
        &a_large_write_does_not_grow_every_index,
        &a_waiting_query_does_not_build_past_the_limit,
        &a_build_evicts_without_a_write,
        &a_staging_key_is_no_document,
        &a_drop_stays_with_its_index_when_the_alias_moves,
    ]);
}

fn a_user_needs_all_keys_under_the_prefixes(cluster: &mut Cluster) -> Result<()> {
    let mut client = fill(cluster.client(0)?, 1)?;
    call(&mut client, "ACL SETUSER reader on >secret %R~book:* +@all")?;
    call(&mut client, "ACL SETUSER narrow on >secret ~book:1* +@all")?;
    call(&mut client, "AUTH reader secret")?;
    ensure!(count(&mut client)? == BOOKS);
    refused(&call(&mut client, "FT.DROPINDEX books"), "NOPERM")?;
    call(&mut client, "AUTH narrow secret")?;
    for line in ["FT.SEARCH books *", "FT.AGGREGATE books *", "FT.INFO books", "FT.CREATE all SCHEMA t TAG"] {
        refused(&call(&mut client, line), "NOPERM").context(line)?;
    }
    ensure!(items(&call(&mut client, "FT._LIST")?).is_empty());
    call(&mut client, "FT.CREATE own PREFIX 1 book:1 SCHEMA t TAG")?;
    Ok(())
}

fn a_read_only_token_queries_over_resp_and_http(cluster: &mut Cluster) -> Result<()> {
    db(cluster, &["create", "shop"])?;
    let [writer, plain] = Application::pair(cluster, "shop")?;
    fill(connect(cluster, &writer, 0)?, 1)?;
    for line in ["FT.SEARCH books *", "FT.AGGREGATE books *", "FT.TAGVALS books tag"] {
        refused(&call(&mut connect(cluster, &plain, 0)?, line), "NOPERM").context(line)?;
    }
    let [_, reader] = Application::pair_of(&db(cluster, &["env", "shop", "--search"])?)?;
    let mut client = connect(cluster, &reader, 0)?;
    for line in ["FT.DROPINDEX books DD", "FT.ALIASADD shelf books", "FT.CREATE more SCHEMA t TAG"] {
        refused(&call(&mut client, line), "NOPERM").context(line)?;
    }
    ensure!(count(&mut client)? == BOOKS);
    let page = call(&mut connect(cluster, &writer, 0)?, "FT.AGGREGATE books * WITHCURSOR COUNT 1")?;
    let cursor = items(&page)[1].as_integer().context("no cursor")?;
    refused(&call(&mut client, &format!("FT.CURSOR READ books {cursor}")), "Cursor not found")?;
    refused(&call(&mut client, &format!("FT.CURSOR DEL books {cursor}")), "Cursor does not exist")?;
    call(&mut connect(cluster, &writer, 0)?, &format!("FT.CURSOR DEL books {cursor}"))?;
    let reply = reader.http(cluster, 0)?.post("/", &[], r#"["FT.SEARCH","books","b7w0"]"#)?;
    ensure!(reply.body == r#"{"result":[1,"book:7",["text","b7w0"]]}"#, "{reply:?}");
    Ok(())
}

fn databases_have_their_own_indexes(cluster: &mut Cluster) -> Result<()> {
    let mut one = fill(cluster.client(0)?, 1)?;
    db(cluster, &["create", "other"])?;
    let mut other = connect(cluster, &Application::new(cluster, "other")?, 0)?;
    call(&mut other, CREATE)?;
    call(&mut other, "HSET book:1 text own")?;
    ensure!(count(&mut other)? == 1);
    call(&mut other, "FT.DROPINDEX books DD")?;
    ensure!(count(&mut one)? == BOOKS);
    Ok(())
}

fn a_drop_deletes_no_skipped_key(cluster: &mut Cluster) -> Result<()> {
    let mut client = fill(cluster.client(0)?, 1)?;
    call(&mut client, "FT.CREATE fresh PREFIX 1 book: SKIPINITIALSCAN SCHEMA text TEXT")?;
    refused(&call(&mut client, "FT.DROPINDEX fresh DD"), "ERR DD would also delete")?;
    call(&mut client, "FT.DROPINDEX fresh")?;
    ensure!(count(&mut client)? == BOOKS);
    Ok(())
}

fn an_index_counts_as_memory_until_its_drop(cluster: &mut Cluster) -> Result<()> {
    db(cluster, &["create", "small"])?;
    let mut client = fill(connect(cluster, &Application::new(cluster, "small")?, 0)?, 200)?;
    // The keys take less than half of it.
    db(cluster, &["alter", "small", "--memory", "400KB"])?;
    until(WITHIN, "the limit", || refused(&call(&mut client, "SET key 1"), "OOM").is_ok())?;
    call(&mut client, "FT.DROPINDEX books")?;
    until(WITHIN, "room", || call(&mut client, "SET key 1").is_ok())
}

fn bad_definitions_change_nothing(cluster: &mut Cluster) -> Result<()> {
    let mut client = fill(cluster.client(0)?, 1)?;
    let patterns = vec![r#"@=~"\\w{15}""#; 50].join("||");
    refused(
        &call(&mut client, &format!("FT.CREATE j ON JSON SCHEMA $[?({patterns})] TAG")),
        "ERR The JSON paths",
    )?;
    refused(&call(&mut client, "FT.CREATE j ON JSON SCHEMA $.[ TAG"), "Invalid JSONPath")?;
    refused(&call(&mut client, "FT.ALTER books SCHEMA ADD SORTABLE NOINDEX"), "Invalid field type")?;
    ensure!(items(&call(&mut client, "FT._LIST")?).len() == 1);
    Ok(())
}

fn a_large_write_does_not_grow_every_index(cluster: &mut Cluster) -> Result<()> {
    db(cluster, &["create", "many", "--memory", "2MB"])?;
    let mut client = connect(cluster, &Application::new(cluster, "many")?, 0)?;
    for index in 0..10 {
        call(&mut client, &format!("FT.CREATE i{index} SCHEMA text TEXT"))?;
    }
    let text: Vec<String> = (0..60_000).map(|word| format!("w{word}")).collect();
    client.call(&["HSET", "large", "text", &text.join(" ")])?;
    let status = || crate::databases::meridian(cluster, 0, &["status"]);
    until(WITHIN, "a paused index", || status().is_ok_and(|status| status.contains("waits for memory")))?;
    refused(&call(&mut client, "FT.SEARCH i9 *"), "OOM")?;
    // Imports and migrations read the definition there.
    let info = call(&mut client, "FT.INFO i9")?;
    let field =
        |name| items(&info).chunks(2).find(|pair| pair[0].as_str() == Some(name)).map(|pair| &pair[1]);
    ensure!(
        field("num_docs") == Some(&Value::Null) && field("indexing") == Some(&Value::Integer(1)),
        "{info:?}"
    );
    ensure!(field("create_arguments").is_some() && format!("{info:?}").contains("OOM failure"), "{info:?}");
    let megabytes: f64 =
        field("total_index_memory_sz_mb").and_then(Value::as_str).context("no size")?.parse()?;
    ensure!(megabytes < 0.1, "the index has kept {megabytes} MB of the document");
    call(&mut client, "DEL large")?;
    until(WITHIN, "the rebuild", || call(&mut client, "FT.SEARCH i9 *").is_ok())
}

fn a_waiting_query_does_not_build_past_the_limit(cluster: &mut Cluster) -> Result<()> {
    db(cluster, &["create", "tight", "--memory", "2MB"])?;
    let mut client = connect(cluster, &Application::new(cluster, "tight")?, 0)?;
    let document = |number: u32| {
        let text: Vec<String> = (0..40).map(|word| format!("w{number}x{word}")).collect();
        vec!["HSET".to_owned(), number.to_string(), "text".to_owned(), text.join(" ")]
    };
    client.pipeline(&(0..1500).map(document).collect::<Vec<_>>())?;
    call(&mut client, "FT.CREATE all SCHEMA text TEXT")?;
    refused(&call(&mut client, "FT.SEARCH all *"), "OOM")
}

fn a_build_evicts_without_a_write(cluster: &mut Cluster) -> Result<()> {
    db(cluster, &["create", "cache"])?;
    let mut client = fill(connect(cluster, &Application::new(cluster, "cache")?, 0)?, 200)?;
    call(&mut client, "FT.DROPINDEX books")?;
    db(cluster, &["alter", "cache", "--memory", "400KB", "--eviction", "allkeys-lru"])?;
    call(&mut client, CREATE)?;
    until(WITHIN, "a smaller index", || count(&mut client).is_ok_and(|count| (1..BOOKS).contains(&count)))
}

fn a_staging_key_is_no_document(cluster: &mut Cluster) -> Result<()> {
    let mut client = fill(cluster.client(0)?, 1)?;
    call(&mut client, "HSET book:new:meridian-import:{7} text half")?;
    ensure!(count(&mut client)? == BOOKS);
    call(&mut client, "RENAME book:new:meridian-import:{7} book:new")?;
    ensure!(count(&mut client)? == BOOKS + 1);
    Ok(())
}

fn a_drop_stays_with_its_index_when_the_alias_moves(cluster: &mut Cluster) -> Result<()> {
    let mut client = fill(cluster.client(0)?, 1)?;
    client.pipeline(&(0..30_000).map(|at| words(&format!("HSET old:{at} t 1"))).collect::<Vec<_>>())?;
    client.pipeline(&["FT.CREATE old PREFIX 1 old: SCHEMA t TAG", "FT.ALIASADD live old"].map(words))?;
    let all = call(&mut client, "DBSIZE")?;
    let mut dropper = cluster.client(0)?;
    dropper.send(&words("FT.DROPINDEX live DD"))?;
    until(WITHIN, "the first deletion", || call(&mut client, "DBSIZE").is_ok_and(|left| left != all))?;
    call(&mut client, "FT.ALIASUPDATE live books")?;
    ensure!(dropper.read()?.as_str() == Some("OK"));
    ensure!(call(&mut client, "DBSIZE")? == Value::Integer(BOOKS) && count(&mut client)? == BOOKS);
    Ok(())
}

fn four_shards_score_like_one(cluster: &mut Cluster) -> Result<()> {
    let replies = |shards| -> Result<Vec<Value>> {
        let mut client = connect(cluster, &spread(cluster, &format!("ranked-{shards}"), shards)?, 0)?;
        call(&mut client, CREATE)?;
        for (book, text) in
            ["red^fox", "red^red^wine", "old^red^fox^den", "wine", "foxes^run", "den", "old^red"]
                .iter()
                .enumerate()
        {
            call(&mut client, &format!("HSET book:{book} text {text}"))?;
        }
        let lines = [
            "FT.SEARCH books red|fox|wine LIMIT 0 3",
            "FT.SEARCH books -wine^the^~den^(\"red^fox\"|ol*) WITHSCORES DIALECT 2",
            "FT.SEARCH books @text:(den|run) WITHSCORES SCORER TFIDF",
            "FT.AGGREGATE books red ADDSCORES SORTBY 2 @__score DESC",
        ];
        lines.iter().map(|line| call(&mut client, line).context(*line)).collect()
    };
    let one = replies("1")?;
    let four = replies("4")?;
    ensure!(one == four && one.iter().all(|reply| items(reply).len() > 3), "{four:?}, not {one:?}");
    Ok(())
}

fn a_query_is_limited_by_time(cluster: &mut Cluster) -> Result<()> {
    let mut client = fill(cluster.client(0)?, 200)?;
    // Each infix reads all words.
    let infixes: Vec<String> = (0..60).map(|number| format!("*x{number}*")).collect();
    let query = format!("FT.SEARCH books {} DIALECT 2", infixes.join("|"));
    call(&mut client, "CONFIG SET command-max-work 1000000")?;
    call(&mut client, &query)?;
    refused(&call(&mut client, &format!("{query} TIMEOUT 1")), "Timeout limit was reached")?;
    ensure!(count(&mut client)? == BOOKS);
    Ok(())
}

#[test]
fn indexes_serve_all_nodes_and_shards() {
    Setup::new(3).run_each(&[
        &a_follower_finds_the_writes_of_a_session,
        &a_connection_that_only_searches_has_its_read_level,
        &a_cursor_is_read_at_another_node,
        &a_query_over_shards_shows_whole_transactions,
        &one_creation_wins_and_a_drop_deletes_on_all_shards,
    ]);
}

fn a_follower_finds_the_writes_of_a_session(cluster: &mut Cluster) -> Result<()> {
    fill(cluster.client(0)?, 1)?;
    let mut clients = [cluster.client(0)?, cluster.client(1)?];
    for client in &mut clients {
        call(client, "CLIENT CONSISTENCY SESSION")?;
        call(client, "HSET book:new text new")?;
    }
    // The leader answers until the follower has applied the write.
    let mut attempt = || -> Result<Option<i64>> {
        clients.reverse();
        ensure!(count(&mut clients[0])? == BOOKS + 1);
        Ok(items(&call(&mut clients[0], "CLIENT CONSISTENCY GET")?)[3].as_integer().filter(|age| *age > 0))
    };
    within(WITHIN, "a query that a follower answers", || attempt().transpose())?.map(drop)
}

fn a_query_over_shards_shows_whole_transactions(cluster: &mut Cluster) -> Result<()> {
    let bank = spread(cluster, "bank", "3")?;
    call(&mut connect(cluster, &bank, 0)?, "FT.CREATE funds SCHEMA n NUMERIC")?;
    let write = |node: usize, client: Result<Client>| -> Result<()> {
        let mut client = client?;
        for turn in 0..100 {
            let [from, to] =
                [(turn, -1), (turn + 1, 1)].map(|(fund, by)| format!("HINCRBY {node}:{} n {by}", fund % 7));
            let replies = client.pipeline(&["MULTI", &from, &to, "EXEC"].map(words))?;
            ensure!(items(&replies[3]).len() == 2, "{replies:?}");
        }
        Ok(())
    };
    let mut reader = connect(cluster, &bank, 1)?;
    call(&mut reader, "HSET first n 0")?;
    thread::scope(|scope| {
        let writers = [0, 1, 2].map(|node| {
            let client = connect(cluster, &bank, node);
            scope.spawn(move || write(node, client))
        });
        while !writers.iter().all(thread::ScopedJoinHandle::is_finished) {
            let reply = call(&mut reader, "FT.AGGREGATE funds * GROUPBY 0 REDUCE SUM 1 @n AS total")?;
            ensure!(items(&items(&reply)[1])[1].as_str() == Some("0"), "{reply:?}");
        }
        writers.into_iter().try_for_each(|writer| writer.join().expect("no panic"))
    })
}

fn a_connection_that_only_searches_has_its_read_level(cluster: &mut Cluster) -> Result<()> {
    fill(cluster.client(0)?, 1)?;
    let attempt = || -> Result<Option<i64>> {
        let mut client = cluster.client((cluster.leaders()?[1] + 1) % 3)?;
        call(&mut client, "CLIENT CONSISTENCY EVENTUAL")?;
        count(&mut client)?;
        Ok(items(&call(&mut client, "CLIENT CONSISTENCY GET")?)[3].as_integer().filter(|age| *age > 0))
    };
    within(WITHIN, "a query that a follower answers", || attempt().ok().flatten()).map(drop)
}

fn a_cursor_is_read_at_another_node(cluster: &mut Cluster) -> Result<()> {
    let mut client = fill(cluster.client(0)?, 1)?;
    let all = call(&mut client, "FT.AGGREGATE books * LOAD 1 @text")?;
    let first = call(&mut client, "FT.AGGREGATE books * LOAD 1 @text WITHCURSOR COUNT 60")?;
    let read = format!("FT.CURSOR READ books {}", items(&first)[1].as_integer().context("no cursor")?);
    let rest = call(&mut cluster.client(1)?, &read)?;
    let rows = [&first, &rest].map(|page| &items(&items(page)[0])[1..]).concat();
    ensure!(rows == items(&all)[1..] && items(&rest)[1] == Value::Integer(0), "{first:?}, {rest:?}");
    refused(&call(&mut cluster.client(2)?, &read), "Cursor not found")
}

fn one_creation_wins_and_a_drop_deletes_on_all_shards(cluster: &mut Cluster) -> Result<()> {
    let wide = spread(cluster, "wide", "3")?;
    let rivals = (0..6).map(|rival| connect(cluster, &wide, rival % 3)).collect::<Result<Vec<_>>>()?;
    let create = |mut rival: Client| thread::spawn(move || call(&mut rival, "FT.CREATE all SCHEMA t TAG"));
    let creations: Vec<_> = rivals.into_iter().map(create).collect();
    let lost: Vec<_> =
        creations.into_iter().map(|one| one.join().expect("no panic")).filter(Result::is_err).collect();
    ensure!(lost.len() == 5, "{lost:?}");
    lost.iter().try_for_each(|reply| refused(reply, "Index already exists"))?;

    let mut client = fill(connect(cluster, &wide, 0)?, 1)?;
    client.pipeline(&["SET book:string 1", "HSET other text 1"].map(words))?;
    call(&mut client, "FT.DROPINDEX books DD")?;
    ensure!(call(&mut client, "DBSIZE")? == Value::Integer(2));
    refused(&call(&mut client, "FT.SEARCH books *"), "books: no such index")
}

#[test]
fn examples_for_agents_work() -> Result<()> {
    let python = client_folder()?.with_file_name("agents").join("python/bin/python");
    if !python.exists() {
        return skip("RedisVL and LangGraph are not installed: run scripts/setup --full");
    }
    Setup::new(1).run(|cluster| {
        let mut command = Command::new(python);
        command.args(["-B", concat!(env!("CARGO_MANIFEST_DIR"), "/../agents/examples_test.py")]);
        command.env("REDIS_URL", format!("redis://{}", cluster.client_addresses()[0]));
        External::start(command.env("LANGSMITH_TRACING", "false"))?.finish(WITHIN).map(drop)
    });
    Ok(())
}

//! A database on several shards behaves like one on a single shard.

pub(crate) mod bank;
mod clients;
mod costs;
mod large_values;
mod tenants;

use anyhow::{Context, Result, ensure};
use meridian_testkit::{Client, Cluster, Setup, Value, until};

use crate::{
    WITHIN,
    databases::{Application, db},
};

/// Each line is a pipeline. On four shards, each of the keys `a`, `b`, `c` and `d` has its own, and so have their hash tags.
/// A `~` stands for a space within an argument.
const PIPELINES: &str = "\
MSET a 1 b 2 c 3; MGET a b c d; EXISTS a b d a; MSETNX d 4 a 9; DEL a d; MSETNX a 5 d 6; DBSIZE
RENAME a b; RENAMENX b c; COPY b a; COPY b d DB 3; RENAME none c; BITOP XOR d b c; LCS b c; MGET a b c d
SET a text PX 900000; RENAME a b; PERSIST b; MSET a 1 b; UNLINK a b c d
RPUSH a 1 2 3 4; LMOVE a b LEFT RIGHT; RPOPLPUSH a c; BLMOVE a b RIGHT LEFT 1; LMOVE a b UP DOWN; LRANGE b 0 -1; LLEN a
LMPOP 3 d c b LEFT COUNT 5; BRPOP d c b 1; BLMPOP 1 2 d a RIGHT; BLPOP d c 0.01; BLPOP d c soon; LMPOP 2 c d LEFT
SET d text; LMOVE b d LEFT LEFT; BLPOP d b 1; LRANGE b 0 -1; FLUSHDB; KEYS *
SADD a 1 2 3; SADD b 2 3 4; SINTERCARD 2 a b; SDIFF a b; SUNIONSTORE c a b; SMOVE c d 4; SINTERSTORE a c d; SCARD c; EXISTS a
MSET w_1 3 w_2 1 w_3 2 v_1 x v_2 y; SORT c BY w_* GET v_* GET #; SORT c BY w_* STORE a; LRANGE a 0 -1; FLUSHALL
ZADD a 1 x 2 y; ZADD b 5 y; ZUNIONSTORE c 2 a b; ZINTER 2 a b WITHSCORES; ZRANGESTORE d c 0 0; BZPOPMAX none c a 1; ZMPOP 2 d a MIN
FLUSHDB; PFADD a x y; PFADD b y z; PFCOUNT a b; PFMERGE c a b; PFCOUNT c; FLUSHDB
XADD a 1-1 f v; XADD b 2-1 f w; XGROUP CREATE a g 0; XGROUP CREATE b g 0; XREAD STREAMS a b 0 0
XREADGROUP GROUP g me STREAMS a b > >; XREADGROUP GROUP g me STREAMS a b > >; XPENDING b g
XADD a 3-1 f x; XREADGROUP GROUP g me STREAMS a c > >; XPENDING a g; XREAD COUNT 1 BLOCK 10 STREAMS c b a 0 + 1-1; XREAD STREAMS a b 0 bad
XREAD BLOCK 10 STREAMS a b $ $; XREAD BLOCK soon STREAMS a b $ $; XREADGROUP GROUP g me BLOCK 10 STREAMS b a > >; XREAD STREAMS a b 0
XADD b 4-1 f y; WATCH a b; EVAL return~redis.call('xreadgroup','group','g','me','streams','a','b','>','>') 2 a b; MULTI; XLEN a; EXEC; FLUSHDB
MSET a 1 b 2; MULTI; SET c 3; INCR d; EXEC IFEQ a 1 IFNE b 1 NX c XX b; MULTI; SET c 4; EXEC IFEQ a 1 NX d; MULTI; PING; EXEC XX none; GET c
RPUSH {b}l x; MULTI; DEL c; EXEC IFEQ {b}l x; MULTI; DEL c; EXEC NX a NX; MULTI; INCR a; EXEC IFEQ a 1; MULTI; INCR a; EXEC IFEQ a 1; MGET a c
SETRANGE b 9000 x; MULTI; SET a 5; EXEC IFNE b 2; MULTI; SET a 6; EXEC NX b; GET a; FLUSHDB
RPUSH a 1 2 3; BLMOVEM a b LEFT LEFT 0.01 EXACTLY 4 OBO; BLMOVEM a b LEFT LEFT 1 EXACTLY 3 OBO; BZMOVE c d MIN 0.01 COUNT 2; FLUSHDB
HIMPORT PREPARE user name id; HIMPORT SET a user Ada 1; MULTI; HIMPORT PREPARE one x; HIMPORT SET b one 2; HIMPORT SET c user Al 3; EXEC; HGETALL c; FLUSHDB
SET a 1; INCR b; GET a; LPUSH c x; INCR c; APPEND a 2; DEL b; GET b; HSET d f v; PING; GET a; SELECT 1; SET a 3; SELECT 0; HGETALL d
PFADD {b}h x; EVAL for~i=1,9000~do~redis.call('pfadd','{b}h',i)~end 1 {b}h; EVAL redis.call('pfadd','{b}h','y')~redis.call('pfcount','{b}h')~return~#redis.call('getdel','{b}h') 1 a
GET a; GET b; LLEN c; TYPE d; GET c; EXISTS a; FLUSHALL
SETRANGE a 5000000 x; SETRANGE b 5000000 y; GET a; GET b; GET a; INCR c; GET b; STRLEN a; DEL a; INCR c
GET b; GET c; GET b; GET a; GET b; GET c; GET b; GET d; FLUSHALL
MULTI; SET a 1; INCR b; LPUSH a x; MGET a b; DBSIZE; PING; EXEC
MULTI; SET c 1; MSET a 1 b; RENAME c d; SELECT 2; SET a 7; SWAPDB 2 0; GET d; SELECT 0; EXEC; MGET a d
MULTI; GET a; EXISTS b c; BLPOP b c 0; EXEC; MULTI; SET b 1; NOPE; EXEC; FLUSHALL
WATCH a b; SET b 1; MULTI; SET c 1; SET d 1; EXEC; WATCH a b; MULTI; SET c 2; EXEC; WATCH a; MULTI; RENAME c d; EXEC; MGET c d
EVAL redis.call('set',KEYS[1],'x')~return~redis.call('append',KEYS[2],redis.call('get',KEYS[1])) 2 a b
EVAL redis.call('hset','job:'..redis.call('incr',KEYS[1]),'f',1)~return~redis.pcall('incr','c') 1 {a}id; GET c; HGET job:1 f
EVAL redis.call('set','d','kept')~return~redis.call('lpush','a','x') 0; GET d; EVAL_RO return~redis.call('mget','a','b','d') 1 a
EVAL local~k='a'~for~i=1,12~do~k=k..i~redis.call('set',k,i)~end~return~#redis.call('keys','a1*') 0
EVAL for~_,k~in~ipairs(redis.call('scan',0,'match','a1*','count',999)[2])~do~redis.call('del',k)~end~return~redis.call('dbsize') 0
MULTI; INCR {a}id; EVAL return~redis.call('incr','c') 1 a; INCR {a}id; EXEC; GET c
SCRIPT LOAD return~redis.call('mset',KEYS[1],1,KEYS[2],2); EVALSHA 0000000000000000000000000000000000000000 2 a b
CLIENT IDEMPOTENCY once; EVAL return~redis.call('incr',KEYS[1])+redis.call('incr',KEYS[2]) 2 {b}n {c}n
CLIENT IDEMPOTENCY once; EVAL return~redis.call('incr',KEYS[1])+redis.call('incr',KEYS[2]) 2 {b}n {c}n; MGET {b}n {c}n
CLIENT IDEMPOTENCY twice; DEL a b; SET a 1; CLIENT IDEMPOTENCY twice; DEL a b; GET a
EVAL return~redis.call('set','random:'..math.random(1e9)..':'..redis.call('time')[2],1) 2 a b
EVAL for~i=0,299~do~redis.call('set','n'..i,i)~end 0; EVAL local~n=0~for~i=0,299~do~n=n+redis.call('get','n'..i)~end~return~n 0
EVAL redis.call('rpush',KEYS[1],string.rep('x',9000),'end','more','end') 1 {b}l; EVAL repeat~until~redis.call('lpop',KEYS[2])=='end' 2 a {b}l
EVAL repeat~until~redis.call('lpop','{b}l')=='end' 1 a; EXISTS {b}l; XREADGROUP GROUP g me STREAMS {c}x {b}x {a}x {d}x > > > >
SETRANGE b 9000 x; SETRANGE c 9000 x; CLIENT IDEMPOTENCY large; DEL {a}none b b; CLIENT IDEMPOTENCY larger; MSET a 1 c 2; MGET a b c
EVAL return~redis.call('mset',KEYS[1],8,KEYS[2],9) 2 a b; SCRIPT EXISTS 368c8fa83adf65aa140e6a40263ff6d05afacf95; MULTI; GET c; GET d; SCRIPT EXISTS 368c8fa83adf65aa140e6a40263ff6d05afacf95; EXEC
MULTI; SCRIPT FLUSH; EVAL return~redis.call('mset',KEYS[1],8,KEYS[2],9) 2 a b; EXEC; EVALSHA 368c8fa83adf65aa140e6a40263ff6d05afacf95 2 a b
DEL a b c; EVAL return~redis.call('append',KEYS[2],redis.call('incr',KEYS[1])) 2 a b; EVAL return~redis.call('append',KEYS[2],redis.call('incr',KEYS[1])) 2 a c; GET b; INCR a; EVAL return~redis.call('append',KEYS[2],redis.call('incr',KEYS[1])) 2 a b; EVAL return~redis.call('append',KEYS[2],redis.call('incr',KEYS[1])) 2 c b; MGET a b c
EVAL return~redis.call('append',KEYS[2],redis.call('incr',KEYS[1])) 2 a b; EVAL return~redis.call('append',KEYS[2],redis.call('incr',KEYS[1])) 2 {d}none {a}list; LPUSH {c}list x; EVAL return~redis.call('append',KEYS[2],redis.call('incr',KEYS[1])) 2 a {c}list; EVAL return~redis.call('append',KEYS[2],redis.call('incr',KEYS[1])) 2 a b; MGET a b
EVAL return~redis.call('incr',ARGV[1]) 1 a {b}i; EVAL return~redis.call('incr',ARGV[1]) 1 a {c}list; EVAL return~redis.call('incr',ARGV[1]) 1 a a; EVAL return~redis.call('incr',ARGV[1]) 1 a {b}i; GET a; EVAL return~redis.call('incr',ARGV[1]) 1 a {b}i
FLUSHALL; EVAL return~redis.call('incr',KEYS[1]) 1 a; EVAL return~redis.call('incr',KEYS[1]..'x') 1 {b}; EVAL return~redis.call('lpush',KEYS[1],1) 1 a; EVAL return~redis.pcall('lpush',KEYS[1],1) 1 a; EVAL return~redis.call('incr',KEYS[1]) 1 c; EVAL nonsense 1 d; MGET a {b}x c
MULTI; INCR a; EVAL return~redis.pcall('lpush',KEYS[1],1) 1 a; EXEC; MULTI; INCR b; PUBLISH c x; LPUSH b x; EXEC; MULTI; PUBLISH c x; EXEC; MULTI; EXEC; MULTI; INCR c; INCR d; EXEC; PUBLISH c x; GET a
EVAL return~7 1 a; EVALSHA 59b6ab2fbe0ee4b25733de0f62e6cda4899ef8e9 1 b; EVALSHA 59b6ab2fbe0ee4b25733de0f62e6cda4899ef8e9 1 c; INCR d; EVALSHA 0000000000000000000000000000000000000000 1 d
INCR a; EVAL return~redis.call('incr',KEYS[1]) 1 b; EVAL return~redis.call('incr','c') 1 d; INCR c; RENAME none a; RENAME a b; INCR a; LMPOP 2 {a}none {b}none LEFT; MGET a b c d
EVAL redis.call('del','{a}gone','b')~redis.call('set','{c}new',1)~local~all=redis.call('scan',0,'count',99)[2]~table.sort(all)~return~all 0
EVAL redis.call('flushall')~return~redis.call('set','b',1) 0; KEYS *";

/// Creates a database with this many shards, and waits until every node runs commands over them.
pub(crate) fn spread(cluster: &Cluster, name: &str, shards: &str) -> Result<Application> {
    db(cluster, &["create", name, "--spread", shards])?;
    let application = Application::new(cluster, name)?;
    for node in 0..cluster.len() {
        until(WITHIN, "the database", || {
            application.client(cluster, node).is_ok_and(|mut client| client.call(&["DBSIZE"]).is_ok())
        })?;
    }
    Ok(application)
}

pub(crate) fn pipeline(client: &mut Client, line: &str) -> Result<Vec<Value>> {
    let commands: Vec<Vec<String>> = line
        .split("; ")
        .map(|command| command.split(' ').map(|word| word.replace('~', " ")).collect())
        .collect();
    client.pipeline(&commands).with_context(|| line.to_owned())
}

/// Runs a test on three nodes, with the database `four` on as many shards.
fn on_four_shards(test: impl FnOnce(&Cluster, &Application) -> Result<()>) {
    Setup::new(3).run(|cluster| test(cluster, &spread(cluster, "four", "4")?));
}

/// Runs a test with a client of a database on one shard, and a client of one on four.
fn on_one_and_four_shards(test: impl FnOnce(&mut [Client; 2]) -> Result<()>) {
    on_four_shards(|cluster, four| {
        test(&mut [spread(cluster, "one", "1")?.client(cluster, 0)?, four.client(cluster, 1)?])
    });
}

/// Runs a test for a database on one shard, and then for one on four.
fn on_each_spread(test: impl Fn(&Cluster, &Application) -> Result<()>) {
    on_four_shards(|cluster, four| {
        test(cluster, &spread(cluster, "one", "1")?).context("on one shard")?;
        test(cluster, four).context("on four shards")
    });
}

#[test]
fn a_drop_removes_idle_shards_whose_last_write_was_a_transaction() {
    on_four_shards(|cluster, four| {
        let before = cluster.leaders()?.len();
        pipeline(&mut four.client(cluster, 0)?, "MSET a 1 b 2 c 3 d 4")?;
        db(cluster, &["drop", "four", "--yes"])?;
        until(WITHIN, "four shards fewer", || cluster.leaders().is_ok_and(|left| left.len() == before - 4))
    });
}

#[test]
fn four_shards_answer_pipelines_like_one() {
    on_one_and_four_shards(|clients| {
        for line in ["HELLO 2", "HELLO 3"]
            .into_iter()
            .flat_map(|hello| std::iter::once(hello).chain(PIPELINES.lines()))
        {
            let [wanted, found] = clients.each_mut().map(|client| pipeline(client, line));
            let wanted = wanted?;
            let found = found?;
            ensure!(line.starts_with("HELLO") || found == wanted, "{line}:\n{found:?}, not\n{wanted:?}");
        }
        Ok(())
    });
}

#[test]
fn scripts_give_the_same_replies_for_large_values() {
    on_one_and_four_shards(large_values::scripts_give_the_same_replies);
}

#[test]
fn each_element_reaches_one_worker() {
    on_four_shards(a_worker_waits_on_all_queues);
}

#[test]
fn ended_waits_leave_nothing_behind() {
    on_four_shards(clients::ended_waits_leave_nothing_behind);
}

#[test]
fn readers_wait_on_several_streams() {
    on_four_shards(clients::readers_wait_on_several_streams);
}

#[test]
fn a_cache_learns_of_each_change_once() {
    on_four_shards(clients::a_cache_learns_of_each_change_once);
}

#[test]
fn transactions_on_hot_keys_each_get_their_own_reply() {
    on_four_shards(clients::transactions_on_hot_keys_each_get_their_own_reply);
}

#[test]
fn a_pipeline_of_scripts_is_one_transaction() {
    on_four_shards(|cluster, four| {
        let mut client = four.client(cluster, 1)?;
        ["2", "1"]
            .into_iter()
            .try_for_each(|declared| clients::a_pipeline_of_scripts_is_one_transaction(&mut client, declared))
    });
}

#[test]
fn shards_agree_on_a_function_whose_load_was_interrupted_in_the_mode_refuse() {
    Setup::new(3).run(|cluster| {
        let four = spread(cluster, "four", "4")?;
        db(cluster, &["alter", "four", "--cross-shard", "refuse"])?;
        let mut loaders = [four.client(cluster, 0)?, four.client(cluster, 1)?];
        for version in 0..200 {
            let code = format!("#!lua name=l\nredis.register_function('f', function() return {version} end)");
            loaders[version % 2].send(&["FUNCTION", "LOAD", "REPLACE", &code])?;
        }
        (0..20).try_for_each(|_| loaders[0].read().map(drop))?;
        cluster.node(0).kill();
        (0..100).try_for_each(|_| loaders[1].read().map(drop))?;
        let mut caller = four.client(cluster, 2)?;
        until(WITHIN, "one version on all shards", || {
            pipeline(&mut caller, "FCALL f 1 a; FCALL f 1 b; FCALL f 1 c; FCALL f 1 d")
                .is_ok_and(|all| all.iter().all(|one| matches!(one, Value::Integer(_)) && *one == all[0]))
        })
    });
}

#[test]
fn a_message_follows_earlier_commands() {
    on_each_spread(clients::a_message_follows_earlier_commands);
}

#[test]
fn a_script_counts_the_lookups_that_it_makes() {
    on_each_spread(tenants::a_script_counts_the_lookups_that_it_makes);
}

#[test]
fn a_script_that_replies_noscript_runs_once() {
    on_four_shards(|cluster, four| {
        clients::a_script_that_replies_noscript_runs_once(&mut four.client(cluster, 1)?)
    });
}

#[test]
fn a_script_does_not_lift_the_quota_for_its_pipeline() {
    Setup::new(3).run(|cluster| tenants::a_script_does_not_lift_the_quota_for_its_pipeline(cluster));
}

#[test]
fn info_counts_acknowledged_writes() {
    on_four_shards(|cluster, four| tenants::info_counts_acknowledged_writes(&mut four.client(cluster, 1)?));
}

#[test]
fn a_retry_in_another_mode_runs_once() {
    on_four_shards(|cluster, four| {
        tenants::a_retry_in_another_mode_runs_once(cluster, "four", &mut four.client(cluster, 1)?)
    });
}

#[test]
fn renamed_keys_do_not_pass_the_quota() {
    on_four_shards(|cluster, four| {
        tenants::renamed_keys_do_not_pass_the_quota(cluster, "four", &mut four.client(cluster, 1)?)
    });
}

#[test]
fn a_deletion_makes_room_at_once() {
    on_four_shards(|cluster, four| {
        db(cluster, &["alter", "four", "--memory", "2mb"])?;
        tenants::a_deletion_makes_room_at_once(&mut four.client(cluster, 1)?)
    });
}

/// Waits until so many clients are blocked at the second node.
fn until_blocked(cluster: &Cluster, application: &Application, count: usize) -> Result<()> {
    let mut client = application.client(cluster, 1)?;
    until(WITHIN, "blocked clients", || {
        client.call(&["INFO", "clients"]).is_ok_and(|info| {
            info.as_str().is_some_and(|text| text.contains(&format!("\nblocked_clients:{count}\r")))
        })
    })
}

/// Each element reaches one worker, and none reaches a worker that has left.
fn a_worker_waits_on_all_queues(cluster: &Cluster, application: &Application) -> Result<()> {
    let mut producer = application.client(cluster, 0)?;
    let blocked = |count| until_blocked(cluster, application, count);
    let mut workers = Vec::new();
    for count in 1..=3 {
        let mut worker = application.client(cluster, 1)?;
        worker.send(&["BRPOP", "{a}q", "{b}q", "{c}q", "0"])?;
        blocked(count)?;
        workers.push(worker);
    }
    drop(workers.remove(0));
    blocked(2)?;
    for (worker, queue) in workers.iter_mut().zip(["{c}q", "{a}q"]) {
        producer.call(&["LPUSH", queue, "job"])?;
        let popped = worker.read()?;
        ensure!(
            popped == Value::Array(vec![Value::Bulk(queue.into()), Value::Bulk("job".into())]),
            "{popped:?}"
        );
    }
    // As on one shard, a blocked client is served before the next command of a pipeline.
    workers[0].send(&["BRPOP", "{b}q", "0"])?;
    blocked(1)?;
    let replies = pipeline(&mut producer, "RPUSH {b}q job; SET {a}between 1; LPOP {b}q")?;
    ensure!(replies[2] == Value::Null && workers[0].read()?.as_array().is_some(), "{replies:?}");
    // The same holds among scripts, at the shard that runs them and at another.
    for home in ["a b", "b a"] {
        for push in
            ["RPUSH {b}q job".to_owned(), format!("EVAL return~redis.call('rpush','{{b}}q','job') 2 {home}")]
        {
            workers[0].send(&["BRPOP", "{b}q", "0"])?;
            blocked(1)?;
            let replies = pipeline(
                &mut producer,
                &format!("EVAL return~1 2 {home}; {push}; LPOP {{b}}q; EVAL return~2 2 {home}"),
            )?;
            ensure!(
                replies == [Value::Integer(1), Value::Integer(1), Value::Null, Value::Integer(2)],
                "{replies:?}"
            );
            ensure!(workers[0].read()?.as_array().is_some());
        }
    }
    ensure!(producer.call(&["EXISTS", "{a}q", "{b}q", "{c}q"])? == Value::Integer(0));
    Ok(())
}

//! Pipelines over shards with 90 ms per commit. At a commit per command, they would outlast `command_timeout`.

use std::{
    sync::atomic::{AtomicBool, AtomicI64, Ordering::Relaxed},
    thread,
};

use anyhow::{Result, ensure};
use meridian_testkit::{Client, Dev, Value, until};

use crate::WITHIN;

const DEPTH: usize = 500;

/// Sends pipelines that count once in a shared key, and then in keys of their own.
fn count(mut client: Client, name: usize, rounds: &AtomicI64, is_over: &AtomicBool) -> Result<()> {
    let keys = ["total".to_owned()].into_iter().chain((0..DEPTH).map(|key| format!("count:{name}:{key}")));
    let commands: Vec<Vec<String>> = keys.map(|key| vec!["INCR".to_owned(), key]).collect();
    while !is_over.load(Relaxed) {
        let replies = client.pipeline(&commands)?;
        let round = Value::Integer(rounds.fetch_add(1, Relaxed) + 1);
        let wrong = replies[1..].iter().find(|reply| **reply != round);
        ensure!(wrong.is_none(), "{wrong:?} in place of {round:?}");
    }
    Ok(())
}

#[test]
fn pipelines_that_share_a_key_get_no_errors_through_a_resharding() -> Result<()> {
    let dev = Dev::start(&["--regions", "a,b,c", "--wan", "a:b=90ms,a:c=90ms,b:c=90ms"])?;
    dev.ask(&["db", "create", "shop", "--survive", "region", "--spread", "1"])?;
    let url = dev.variable("shop", "REDIS_URL")?;
    let rounds = [const { AtomicI64::new(0) }; 3];
    let is_over = AtomicBool::new(false);
    let clients =
        (0..rounds.len()).map(|region| dev.client_in(region, &url)).collect::<Result<Vec<_>, _>>()?;
    thread::scope(|scope| {
        let rounds = &rounds;
        let is_over = &is_over;
        let start =
            |(at, client): (usize, Client)| scope.spawn(move || count(client, at, &rounds[at], is_over));
        let threads: Vec<_> = clients.into_iter().enumerate().map(start).collect();
        let advance = || {
            let before = rounds.each_ref().map(|done| done.load(Relaxed));
            until(WITHIN, "three more pipelines of each client", || {
                threads.iter().any(thread::ScopedJoinHandle::is_finished)
                    || rounds.iter().zip(before).all(|(done, before)| done.load(Relaxed) >= before + 3)
            })
        };
        let reshard = || -> Result<()> {
            advance()?;
            dev.ask(&["db", "alter", "shop", "--spread", "3"])?;
            advance()
        };
        let resharded = reshard();
        is_over.store(true, Relaxed);
        threads.into_iter().try_for_each(|thread| thread.join().expect("it does not panic"))?;
        resharded
    })
}

#[test]
fn a_pipeline_with_idempotency_keys_gets_no_errors_and_runs_once() -> Result<()> {
    let dev = Dev::start(&["--regions", "a,b,c", "--wan", "a:b=90ms,a:c=90ms,b:c=90ms"])?;
    dev.ask(&["db", "create", "shop", "--survive", "region", "--spread", "3"])?;
    let mut client = dev.client_in(0, &dev.variable("shop", "REDIS_URL")?)?;
    run_once(&mut client, 0, 1)?;
    client.call(&["FLUSHALL"])?;
    // Scripts over shards make the pipeline a program.
    run_once(&mut client, DEPTH, 2)
}

fn commands_of(lines: impl IntoIterator<Item = String>) -> Vec<Vec<String>> {
    lines.into_iter().map(|line| line.split(' ').map(str::to_owned).collect()).collect()
}

/// A script that counts in `count:n`, and declares one or two keys.
fn counting_script(n: usize, keys: usize) -> String {
    format!("EVAL return(redis.call('incr',KEYS[1])) {keys} count:{n} beside:{n}")
}

fn run_once(client: &mut Client, first: usize, script_keys: usize) -> Result<()> {
    let commands = commands_of((first..first + DEPTH).flat_map(|n| {
        let command = match n % 4 {
            0 => format!("INCR count:{n}"),
            1 => format!("MSET one:{n} x two:{n} y"),
            2 => format!("DEL one:{0} two:{0}", n - 1),
            _ => counting_script(n, script_keys),
        };
        [format!("CLIENT IDEMPOTENCY key:{n}"), command]
    }));
    let first = client.pipeline(&commands)?;
    for replies in first.chunks(8) {
        let expected = [Value::Integer(1), replies[0].clone(), Value::Integer(2), Value::Integer(1)];
        ensure!(
            replies[0].as_str() == Some("OK") && replies.iter().skip(1).step_by(2).eq(&expected),
            "{replies:?}"
        );
    }
    ensure!(client.pipeline(&commands)? == first);
    // Alone, a command takes another path.
    for (one, replies) in commands.chunks(2).zip(first.chunks(2)).take(12) {
        ensure!(client.pipeline(one)? == replies, "{one:?}");
    }
    ensure!(client.call(&["DBSIZE"])? == Value::Integer(DEPTH as i64 / 2));
    Ok(())
}

#[test]
fn a_pipeline_to_a_full_database_gets_its_refusals_and_no_timeout() -> Result<()> {
    let dev = Dev::start(&["--regions", "a,b,c", "--wan", "a:b=90ms,a:c=90ms,b:c=90ms"])?;
    dev.ask(&["db", "create", "shop", "--survive", "region", "--spread", "3", "--memory", "6mb"])?;
    let mut client = dev.client_in(0, &dev.variable("shop", "REDIS_URL")?)?;
    let earlier =
        commands_of((0..DEPTH).flat_map(|n| [format!("CLIENT IDEMPOTENCY {n}"), format!("INCR early:{n}")]));
    let earlier_replies = client.pipeline(&earlier)?;
    let filler = "x".repeat(100_000);
    let mut number = 0;
    while client.call(&["SET", &format!("{{full}}{number}"), &filler]).is_ok() {
        number += 1;
    }
    for (first, script_keys) in [(0, 1), (DEPTH, 2)] {
        let numbers = first..first + DEPTH;
        let request = |n: usize| match n % 4 {
            0 => vec![format!("INCR count:{n}")],
            1 => vec!["MULTI".to_owned(), format!("INCR count:{n}"), "EXEC".to_owned()],
            2 => vec![format!("CLIENT IDEMPOTENCY key:{n}"), format!("INCR count:{n}")],
            _ => vec![counting_script(n, script_keys)],
        };
        let mut replies = client.pipeline(&commands_of(numbers.clone().flat_map(request)))?.into_iter();
        let stored = client.pipeline(&commands_of(numbers.clone().map(|n| format!("EXISTS count:{n}"))))?;
        let mut refused = 0;
        for (n, stored) in numbers.zip(stored) {
            let reply = format!("{:?}", replies.nth(request(n).len() - 1));
            let is_refused = reply.contains("OOM command not allowed");
            ensure!(is_refused || reply.contains("Integer(1)"), "{n}: {reply}");
            ensure!(stored == Value::Integer((!is_refused).into()), "{n}: {reply}");
            refused += usize::from(is_refused);
        }
        ensure!(refused > DEPTH / 5, "{refused}");
    }
    ensure!(client.pipeline(&earlier)? == earlier_replies, "a full shard replays its replies");
    let keyed = (0..DEPTH)
        .flat_map(|n| [format!("CLIENT IDEMPOTENCY both:{n}"), format!("MSET {{full}}:{n} x both:{n} y")]);
    let renames = (0..DEPTH).map(|n| format!("RENAME early:{n} {{full}}:{n}"));
    for reply in client.pipeline(&commands_of(keyed.chain(renames)))? {
        ensure!(reply.as_str() == Some("OK") || format!("{reply:?}").contains("OOM"), "{reply:?}");
    }
    ensure!(client.call(&["KEYS", "both:*"])? == Value::Array(Vec::new()));
    Ok(())
}

#[test]
fn pipelines_of_unknown_scripts_caught_errors_and_transactions_with_keys_get_no_timeout() -> Result<()> {
    let dev = Dev::start(&["--regions", "a,b,c", "--wan", "a:b=90ms,a:c=90ms,b:c=90ms"])?;
    dev.ask(&["db", "create", "shop", "--survive", "region", "--spread", "3"])?;
    let mut client = dev.client_in(0, &dev.variable("shop", "REDIS_URL")?)?;
    let calls = (0..DEPTH).map(|n| format!("EVALSHA {} 2 one:{n} two:{n}", "a".repeat(40)));
    for reply in client.pipeline(&commands_of(calls))? {
        ensure!(format!("{reply:?}").contains("NOSCRIPT"), "{reply:?}");
    }

    let script = "redis.pcall('nothing')return(redis.call('incr',KEYS[1]))";
    let catching = commands_of((0..DEPTH).map(|n| format!("EVAL {script} 2 one:{n} two:{n}")));
    ensure!(client.pipeline(&catching)? == vec![Value::Integer(1); DEPTH]);

    let transactions = commands_of((0..DEPTH).flat_map(|n| {
        let second = if n % 2 == 0 { format!("INCR two:{n}") } else { counting_script(n, 1) };
        [format!("CLIENT IDEMPOTENCY {n}"), "MULTI".into(), format!("INCR one:{n}"), second, "EXEC".into()]
    }));
    let first = client.pipeline(&transactions)?;
    let counted = Value::Array(vec![Value::Integer(2), Value::Integer(1)]);
    ensure!(first.chunks(5).all(|replies| replies[4] == counted), "{first:?}");
    ensure!(client.pipeline(&transactions)? == first);
    for (one, replies) in transactions.chunks(5).zip(first.chunks(5)).take(8) {
        ensure!(client.pipeline(one)? == replies, "{one:?}");
    }
    Ok(())
}

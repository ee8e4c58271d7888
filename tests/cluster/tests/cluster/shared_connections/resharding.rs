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

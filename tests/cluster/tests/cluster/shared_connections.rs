//! Many requests in flight on one connection, as ioredis, Lettuce and the Upstash SDK send them.

mod requests;
mod resharding;
mod timed;

use anyhow::{Result, ensure};
use meridian_testkit::{Setup, Value};

use crate::cross_shard::{pipeline, spread};

#[test]
fn messages_keep_their_order_and_follow_their_writes() {
    Setup::new(3).run(|cluster| {
        for (name, shards) in [("one", "1"), ("four", "4")] {
            let application = spread(cluster, name, shards)?;
            let [mut publisher, mut subscriber, mut reader] = [
                application.client(cluster, 0)?,
                application.client(cluster, 1)?,
                application.client(cluster, 2)?,
            ];
            subscriber.call(&["SUBSCRIBE", "news"])?;
            let request = |n: usize| match n % 4 {
                0 => format!("MULTI; SET key:{n} 1; PUBLISH news {n}; EXEC"),
                1 => format!("EVAL return~redis.call('set',KEYS[1],1) 1 key:{n}; PUBLISH news {n}"),
                2 => format!(
                    "MULTI; PUBLISH news never; NONSENSE; EXEC; SET key:{n} 1; MULTI; PUBLISH news {n}; EXEC"
                ),
                _ => format!("SET key:{n} 1; PUBLISH news {n}"),
            };
            let line = (0..400).map(request).collect::<Vec<_>>().join("; ");
            std::thread::scope(|scope| {
                let sent = scope.spawn(|| pipeline(&mut publisher, &line));
                for n in 0..400 {
                    let message = subscriber.read()?;
                    let text = message.as_array().and_then(<[Value]>::last).and_then(Value::as_str);
                    ensure!(text == Some(&n.to_string()), "{message:?} in place of {n}");
                    ensure!(
                        reader.call(&["EXISTS", &format!("key:{n}")])? == Value::Integer(1),
                        "{n} came early"
                    );
                }
                let replies = sent.join().expect("it does not panic")?;
                let wanted = Value::Array(vec![replies[0].clone(), Value::Integer(1)]);
                ensure!(replies[3] == wanted && replies[5] == Value::Integer(1), "{:?}", &replies[..6]);
                Ok(())
            })?;
        }
        Ok(())
    });
}

#[test]
fn a_transaction_that_does_not_run_publishes_nothing() {
    Setup::new(1).run(|cluster| {
        let [mut client, mut subscriber] = [cluster.client(0)?, cluster.client(0)?];
        subscriber.call(&["SUBSCRIBE", "news"])?;
        let replies =
            pipeline(&mut client, "WATCH a; SET a 1; MULTI; PUBLISH news no; EXEC; PUBLISH news yes")?;
        ensure!(replies[4..] == [Value::Null, Value::Integer(1)], "{replies:?}");
        let message = subscriber.read()?;
        ensure!(
            message.as_array().and_then(<[Value]>::last).and_then(Value::as_str) == Some("yes"),
            "{message:?}"
        );
        Ok(())
    });
}

#[test]
fn a_query_sees_the_writes_before_it_and_none_behind_it() {
    Setup::new(3).run(|cluster| {
        let mut client = spread(cluster, "four", "4")?.client(cluster, 1)?;
        client.call(&["HELLO", "2"])?;
        client.call(&["FT.CREATE", "index", "SCHEMA", "tag", "TAG"])?;
        let count = "FT.SEARCH index * LIMIT 0 0";
        let line =
            (0..30).map(|n| format!("HSET key:{n} tag x; {count}; {count}")).collect::<Vec<_>>().join("; ");
        for (replies, total) in pipeline(&mut client, &line)?.chunks(3).zip(1..) {
            let wanted = Value::Array(vec![Value::Integer(total)]);
            ensure!(replies[1] == wanted && replies[2] == wanted, "{replies:?} after {total} writes");
        }
        Result::Ok(())
    });
}

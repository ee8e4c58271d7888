//! A job queue as libraries build it: one pipeline stores a job and then pushes its id. No `MULTI` spans both.

use meridian_resp::Value;

use crate::{
    client::Client,
    proxy::{Call, call},
};

/// The most jobs of one pipeline.
const JOBS_MAX: u64 = 3;

/// Enqueues jobs, while another connection waits for the ids of all producers.
pub(crate) async fn run(mut producer: Client) {
    let queues = ["urgent", "queue", "bulk"].map(|name| producer.world.scenario.joint_key("job", name));
    tokio::spawn(work(producer.another(), queues.clone()));
    while !producer.world.finishing() {
        producer.think().await;
        let queue = producer.draw.pick(&queues);
        let jobs: Vec<String> = (0..producer.draw.between(1, JOBS_MAX))
            .map(|_| producer.world.scenario.joint_key("job", producer.world.number()))
            .collect();
        let mut calls = Vec::new();
        let mut stores = Vec::new();
        for job in &jobs {
            calls.extend(in_any_form(&mut producer, ["SET", job, "data"]));
            stores.push(calls.len() - 1);
            calls.extend(in_any_form(&mut producer, ["LPUSH", queue, job]));
        }
        let outcomes = producer.pipeline(&calls).await;
        for (job, stored) in jobs.iter().zip(stores) {
            if outcomes[stored].as_ref().is_ok_and(|reply| !matches!(reply, Value::Error(_))) {
                producer.world.demand(producer.world.jobs.lock().stored(job));
            }
        }
    }
}

/// A write with one key: as it is, in a script, or in a transaction of its own. The last reply is that of the write.
fn in_any_form(client: &mut Client, [command, key, value]: [&str; 3]) -> Vec<Call> {
    const SCRIPT: &str = "return redis.call(ARGV[1], ARGV[2], ARGV[3])";
    // Nobody subscribes, so a job is lost if a guess of the receivers takes effect.
    const UNHEARD: &str = "if redis.call('PUBLISH', ARGV[3], '') > 0 then return 1 end return redis.call(ARGV[1], ARGV[2], ARGV[3])";
    let script = if client.draw.percent(25) { UNHEARD } else { SCRIPT };
    let may_stray = client.world.scenario.cross_shard().has_transactions();
    match client.draw.between(0, 9) {
        0 if may_stray => vec![call(["EVAL", script, "0", command, key, value])],
        0..4 => vec![call(["EVAL", script, "1", key, command, key, value])],
        4..6 => vec![call(["MULTI"]), call([command, key, value]), call(["EXEC"])],
        _ => vec![call([command, key, value])],
    }
}

async fn work(worker: Client, [first, second, third]: [String; 3]) {
    while !worker.world.finishing() {
        let Ok(Value::Array(popped)) =
            worker.pipeline(&[call(["BRPOP", &first, &second, &third, "0.5"])]).await.remove(0)
        else {
            continue;
        };
        let job = popped.last().and_then(Value::as_str).unwrap_or_default();
        worker.world.demand(worker.world.jobs.lock().popped(job));
        if worker.pipeline(&[call(["GETDEL", job])]).await.remove(0) == Ok(Value::Null) {
            worker.world.demand(worker.world.jobs.lock().missing(job));
        }
    }
}

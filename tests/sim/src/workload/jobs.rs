//! A job queue as libraries build it: one pipeline, without `MULTI`, stores a job and then pushes its id.

use meridian_resp::Value;

use crate::{client::Client, proxy::call};

/// The most jobs of one pipeline.
const JOBS_MAX: u64 = 3;

/// Enqueues jobs, while another connection waits for the ids of all producers.
pub(crate) async fn run(mut producer: Client) {
    let queues = ["urgent", "queue", "bulk"].map(|name| producer.world.scenario.joint_key("job", name));
    tokio::spawn(work(producer.another(), queues.clone()));
    while !producer.world.finishing() {
        producer.think().await;
        let queue = producer.draw.pick(&queues);
        let world = &producer.world;
        let jobs: Vec<String> = (0..producer.draw.between(1, JOBS_MAX))
            .map(|_| world.scenario.joint_key("job", world.number()))
            .collect();
        let calls: Vec<_> =
            jobs.iter().flat_map(|job| [call(["SET", job, "data"]), call(["LPUSH", queue, job])]).collect();
        let outcomes = producer.pipeline(&calls).await;
        for (job, stored) in jobs.iter().zip(outcomes.iter().step_by(2)) {
            if stored.is_ok() {
                world.demand(world.jobs.lock().stored(job));
            }
        }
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

//! An SDK's request and its marked retry race each other, through faults and slot moves. At most one of them is applied.

use std::time::Duration;

use meridian_command::wire::AttemptStep;
use meridian_resp::Value;

use crate::{client::Client, invariants::Violation, proxy::call};

/// Both clients are callers, like those of the HTTP listener.
pub(crate) async fn run(mut first: Client, retry: Client) {
    while !first.world.finishing() {
        first.think().await;
        let request = first.draw.next_u64();
        let keys = [(); 2].map(|()| first.world.scenario.joint_key("attempt", first.world.number()));
        let calls = keys.each_ref().map(|key| call(["INCR", key]));
        let delays = [(); 2].map(|()| Duration::from_millis(first.draw.between(0, 30)));
        let send = async |client: &Client, step, delay| {
            tokio::time::sleep(delay).await;
            client.attempt(request, step, &calls).await
        };
        let (one, other) = tokio::join!(
            send(&first, AttemptStep::First, delays[0]),
            send(&retry, AttemptStep::ClaimOwn, delays[1])
        );
        for (at, key) in keys.iter().enumerate() {
            let is_answered = one[at].is_ok() || other[at].is_ok();
            let Ok(count) = first.pipeline(&[call(["INCRBY", key, "0"])]).await.remove(0) else { continue };
            if count != Value::Integer(1) && (is_answered || count != Value::Integer(0)) {
                let what = format!("{key} is {count:?} after {one:?} and {other:?}");
                first.world.demand(Err(Violation::new("a marked retry applies no write twice", what)));
            }
        }
    }
}

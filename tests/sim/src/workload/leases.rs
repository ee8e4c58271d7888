//! A transaction makes a key permanent at about the time at which it expires. All clients must see the same outcome.

use std::time::Duration;

use meridian_resp::Value;

use super::transactions::transact;
use crate::{client::Client, invariants::Violation, proxy::call};

pub(crate) async fn run(mut client: Client) {
    let witness = client.another();
    while !client.world.finishing() {
        client.think().await;
        let [lease, other] =
            [(); 2].map(|()| client.world.scenario.joint_key("lease", client.world.number()));
        let ttl_ms = client.draw.between(20, 150);
        if client.pipeline(&[call(["SET", &lease, "held", "PX", &ttl_ms.to_string()])]).await[0].is_err() {
            continue;
        }
        let look = async {
            tokio::time::sleep(Duration::from_millis(ttl_ms / 2)).await;
            witness.pipeline(&[call(["EXISTS", &lease])]).await.remove(0)
        };
        let calls = [call(["PERSIST", &lease]), call(["SET", &other, "x", "PX", "100"])];
        let (mut replies, meanwhile) = tokio::join!(transact(&client, &calls), look);
        let Ok(kept) = replies.remove(0) else { continue };
        let afterwards = witness.pipeline(&[call(["DEL", &lease])]).await.remove(0);
        let has_returned = kept == Value::Integer(1) && meanwhile == Ok(Value::Integer(0));
        if has_returned || afterwards.as_ref().is_ok_and(|found| *found != kept) {
            let what = format!(
                "{lease}: PERSIST {kept:?}, EXISTS meanwhile {meanwhile:?}, DEL afterwards {afterwards:?}"
            );
            client.world.demand(Err(Violation::new("a key expires before a transaction or after it", what)));
        }
    }
}

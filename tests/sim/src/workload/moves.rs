//! Moves elements between two lists, two sorted sets and two sets. None is lost or doubled, and each member keeps its expiry.

use meridian_resp::Value;

use super::transactions::transact;
use crate::{
    client::Client,
    invariants::Violation,
    proxy::{Call, call},
};

/// The elements of each type. They are so long that a key with half of them stays at its shard.
const ELEMENTS: u64 = 12;
const ELEMENT_BYTES: usize = 700;
/// The expiry of the member 0, as a Unix time in milliseconds. Those of the others follow it.
const EXPIRY_MS: u64 = 5_000_000_000_000;

fn element(number: u64) -> String {
    format!("{number:0ELEMENT_BYTES$}")
}

pub(crate) async fn run(mut client: Client) {
    let pair = || [(); 2].map(|()| client.world.scenario.joint_key("moved", client.world.number()));
    let [lists, sorted, sets] = [pair(), pair(), pair()];
    let [union, _] = pair();
    let fill = (0..ELEMENTS).flat_map(|number| {
        let [element, at_ms] = [element(number), (EXPIRY_MS + number).to_string()];
        [
            call(["RPUSH", &lists[0], &element]),
            call(["ZADD", &sorted[0], &at_ms, &element]),
            call(["SADDEX", &sets[0], "PXAT", &at_ms, "MEMBERS", "1", &element]),
        ]
    });
    // After a timeout, nobody knows what the keys have.
    if transact(&client, &fill.collect::<Vec<Call>>()).await.iter().any(Result::is_err) {
        return;
    }
    while !client.world.finishing() {
        client.think().await;
        let from = client.draw.between(0, 1) as usize;
        let count = client.draw.between(1, 5).to_string();
        let number = client.draw.between(0, ELEMENTS - 1);
        let member = element(number);
        let fleeting = client.unique();
        let moves = [
            call(["LMOVEM", &lists[from], &lists[1 - from], "LEFT", "LEFT", "COUNT", &count, "BULK"]),
            call(["ZMOVE", &sorted[from], &sorted[1 - from], "MAX", "COUNT", &count]),
            call(["ZMOVEMEMBER", &sorted[from], &sorted[1 - from], "MEMBERS", "1", &member]),
            call(["SMOVE", &sets[from], &sets[1 - from], &member]),
            call(["SADDEX", &sets[from], "PX", "40", "MEMBERS", "1", &fleeting]),
        ];
        let chosen = client.draw.pick(&moves).clone();
        drop(client.pipeline(&[chosen]).await);
        let looks = [0, 1].map(|at| {
            [
                call(["LLEN", &lists[at]]),
                call(["ZCARD", &sorted[at]]),
                call(["SPEXPIRETIME", &sets[at], "MEMBERS", "1", &member]),
            ]
        });
        let Ok(seen) =
            transact(&client, looks.as_flattened()).await.into_iter().collect::<Result<Vec<_>, _>>()
        else {
            continue;
        };
        let number_in = |reply: &Value| reply.as_array().map_or(reply, |one| &one[0]).as_integer();
        let sums = [0, 1, 2].map(|at| Some(number_in(&seen[at])? + number_in(&seen[at + 3])?));
        // One of the sets lacks the member, and answers -2.
        if sums != [ELEMENTS, ELEMENTS, EXPIRY_MS + number - 2].map(|sum| Some(sum as i64)) {
            let what = format!("{lists:?}, {sorted:?} and {sets:?} answer {seen:?} for the member {number}");
            client.world.demand(Err(Violation::new("a move keeps every element and its expiry", what)));
        }
        if client.draw.percent(30) {
            store_union(&client, &sets, &union, number).await;
        }
    }
}

/// The two sets share no member, so their counts add up. The stored member `number` has the expiry of its original.
async fn store_union(client: &Client, sets: &[String; 2], union: &str, number: u64) {
    let calls = [
        call(["SUNIONSTORE", union, &sets[0], &sets[1]]),
        call(["SUNIONCARD", "2", &sets[0], &sets[1]]),
        call(["SDIFFCARD", "2", &sets[0], &sets[1]]),
        call(["SDIFFCARD", "2", &sets[1], &sets[0]]),
        call(["SPEXPIRETIME", union, "MEMBERS", "1", &element(number)]),
    ];
    let replies: Result<Vec<_>, _> = transact(client, &calls).await.into_iter().collect();
    let Ok([stored, counted, first, second, expiry]) = replies.as_deref() else { return };
    let sum = first.as_integer().zip(second.as_integer()).map(|(first, second)| first + second);
    let wanted = Value::Array(vec![Value::Integer((EXPIRY_MS + number) as i64)]);
    if stored != counted || sum != counted.as_integer() || *expiry != wanted {
        let what = format!("{sets:?} answer {replies:?} for the member {number}");
        client.world.demand(Err(Violation::new("a union has every member with its expiry", what)));
    }
}

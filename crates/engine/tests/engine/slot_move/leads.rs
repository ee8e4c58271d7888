//! Moves between shards whose times have different leads.

use meridian_engine::SlotMoveOrder;

use super::{SEED, Said, Shards, order, say};
use crate::{
    keys::real_times::{DUE_MS, HOUR_MS, NOW_MS, correct, expiring_hashes},
    support::{Engine, run},
};

#[test]
fn expiries_keep_their_real_time_and_the_target_keeps_its_own() {
    for (from_lead_ms, to_lead_ms) in [(HOUR_MS, 0), (0, HOUR_MS), (HOUR_MS, HOUR_MS), (2 * HOUR_MS, HOUR_MS)]
    {
        let mut shards = Shards::new(Engine::new(SEED));
        correct(&mut shards.from, from_lead_ms);
        correct(&mut shards.to, to_lead_ms);
        // An entry cannot turn a shard's time back, so `NOW_MS` leaves both where they are.
        run(&mut shards.to, NOW_MS, "SET own v EX 60");
        for line in expiring_hashes().iter().map(String::as_str).chain(["HSET late 0 v", "SET gone v PX 50"])
        {
            say(&mut shards.from, NOW_MS, line);
        }
        shards.begin(NOW_MS);
        while !shards.copy(NOW_MS, 1 << 20) {}
        say(&mut shards.from, NOW_MS, &format!("PEXPIREAT late {DUE_MS}"));
        say(&mut shards.from, NOW_MS, &format!("HPEXPIREAT late {DUE_MS} FIELDS 1 0"));
        let Said::Rest(rest) = shards.close(NOW_MS + from_lead_ms + 50) else { panic!("not closed") };
        while !shards.copy(NOW_MS, 1 << 20) {}
        assert_eq!(
            order(&mut shards.to, NOW_MS, &SlotMoveOrder::Open { version: 2, rest: &rest }),
            Said::Done
        );
        let mut ask = |line: &str| say(&mut shards.to, NOW_MS, line);
        for key in ["small", "large", "late"] {
            let context = format!("{key}, from {from_lead_ms} to {to_lead_ms}");
            assert_eq!(ask(&format!("PEXPIRETIME {key}")), format!(":{DUE_MS}\r\n"), "{context}");
            assert_eq!(
                ask(&format!("HPEXPIRETIME {key} FIELDS 1 0")),
                format!("*1\r\n:{DUE_MS}\r\n"),
                "{context}"
            );
        }
        assert_eq!(ask("EXISTS gone"), ":0\r\n");
        assert_eq!(run(&mut shards.to, NOW_MS, "TTL own"), ":60\r\n");
    }
}

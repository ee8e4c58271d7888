//! The digest and the rolling hash, by which replicas are compared.

use std::collections::BTreeSet;

use meridian_command::{EngineCommand, wire};
use meridian_engine::{Digest, DigestPart, RUN_SLOTS};
use meridian_topology::{DatabaseId, slot_of};

use crate::support::{Engine, apply, entry, restored, run};

fn filled() -> Engine {
    let mut engine = Engine::new(3);
    for number in 0..300 {
        run(&mut engine, 1, &format!("SET key:{number} {number} PX 100000"));
    }
    let members: String = (0..30_000).map(|member| format!(" member:{member}")).collect();
    run(&mut engine, 1, &format!("SADD large{members}"));
    run(&mut engine, 1, "SETRANGE long 3000000 x");
    engine
}

/// Walks the state in small parts, with sums for the keys near `key:7`.
fn walk(engine: &mut Engine, mut between: impl FnMut(&mut Engine)) -> Digest {
    let run = slot_of(b"key:7").number() / RUN_SLOTS * RUN_SLOTS;
    let (copying, mut digest) = engine
        .begin_digest(1, meridian_topology::all_slots(), BTreeSet::from([(DatabaseId::DEFAULT, run)]))
        .unwrap();
    while let Some(mut copied) = engine.copied(&copying, 500).unwrap() {
        while digest.add_next(&mut copied).unwrap().is_some() {
            between(engine);
        }
    }
    engine.end_copy(1);
    digest
}

#[test]
fn a_digest_is_of_the_entry_at_which_it_began() {
    let mut engine = filled();
    let wanted = engine.digest();
    let mut step = 0;
    assert_eq!(walk(&mut restored(&mut engine), |_| {}).total(), wanted);
    let digest = walk(&mut engine, |engine| {
        step += 1;
        for line in [format!("DEL key:{step}"), format!("SADD large new:{step}"), "APPEND long y".to_owned()]
        {
            run(engine, 2, &line);
        }
    });
    assert!(step > 5);
    assert_eq!(digest.total(), wanted);
    assert_ne!(engine.digest(), wanted);
}

#[test]
fn a_difference_is_narrowed_down_to_its_key() {
    let [one, other] = ["PEXPIRE key:7 5000", "PEXPIRE key:7 5001"].map(|line| {
        let mut engine = filled();
        run(&mut engine, 1, line);
        walk(&mut engine, |_| {}).sums
    });
    let differing: Vec<&DigestPart> = one.keys().filter(|part| one.get(part) != other.get(part)).collect();
    assert!(
        matches!(differing[..], [DigestPart::Slots { .. }, DigestPart::Key { key, .. }] if key == b"key:7"),
        "{differing:?}"
    );
}

#[test]
fn the_rolling_hash_keeps_a_difference_until_the_next_check() {
    let [mut one, mut other] = ["SET a 1", "SET b 1"].map(|line| {
        let mut engine = Engine::new(3);
        run(&mut engine, 1, line);
        run(&mut engine, 1, "FLUSHALL");
        restored(&mut engine)
    });
    assert_ne!(one.rolling_hash(), other.rolling_hash());
    let check = entry(2, 1, 0, &[wire::record(EngineCommand::Check, &[&9_u64.to_le_bytes()]).to_vec()]);
    assert_eq!([&mut one, &mut other].map(|engine| apply(engine, &check).check), [Some(9); 2]);
    assert_eq!((one.rolling_hash(), one.digest()), (other.rolling_hash(), other.digest()));
}

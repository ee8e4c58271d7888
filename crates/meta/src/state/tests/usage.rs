//! The usage ledger follows from the log alone, also while processes fall silent for days and return.

use std::collections::BTreeMap;

use super::*;

const DATABASES: u32 = 3;
const STEP_MS: u64 = 4 * 60_000;

fn billed(state: &MetaState, database: u32) -> u64 {
    state.usage().total(DatabaseId(database), &BTreeMap::new()).commands
}

mod long_running {
    use super::*;

    #[test]
    fn a_replica_that_restores_a_snapshot_at_any_step_bills_alike_and_never_twice() {
        let mut returns = 0;
        for seed in 0..4 {
            let mut count = seed << 32;
            let mut draw = |below: u64| {
                count += 1;
                meridian_rt::random::mix(count) % below
            };
            let mut state = three_nodes();
            state.apply(raise(Format::NEWEST.number(), state.map.epoch)).unwrap();
            for name in ["a", "b"] {
                let create = meta::CreateDatabase { name: name.into(), ..Default::default() };
                state.apply(command(Kind::CreateDatabase(create))).unwrap();
            }
            let silent_counters_max = [None, Some(0), Some(DATABASES), Some(3 * DATABASES)][seed as usize];
            let mut replica = state.clone();
            let mut used = [[0; DATABASES as usize]; 3];
            let mut silent_until = [0; 3];
            for step in 1..2500 {
                let mut processes = Vec::new();
                for (process, counters) in used.iter_mut().enumerate() {
                    if step < silent_until[process] {
                        continue;
                    }
                    // A process that returns repeats all its counters, in pages. They arrive within the next two records.
                    let page = (step - silent_until[process]) as usize;
                    let database = if page < counters.len() { page } else { draw(DATABASES.into()) as usize };
                    counters[database] += draw(5);
                    let commands = counters[database];
                    let usage =
                        meta::DatabaseUsage { database: database as u32, commands, ..Default::default() };
                    processes.push(meta::ProcessUsage { process: process as u64, databases: vec![usage] });
                    if page > counters.len() && draw(50) == 0 {
                        silent_until[process] = step + 600 + draw(300);
                    }
                }
                let record = meta::RecordUsage {
                    processes,
                    at_ms: step * STEP_MS,
                    silent_counters_max,
                    ..Default::default()
                };
                let command = command(Kind::RecordUsage(record));
                state.apply(command.clone()).unwrap();
                replica.apply(command).unwrap();
                assert_eq!(replica, state, "seed {seed}, step {step}");
                replica = MetaState::decode(&replica.encode()).unwrap();
                let seen = meta::Usage::from(state.usage()).seen;
                returns += seen.iter().filter(|seen| seen.baseline_until_ms > 0).count();
                for database in 0..DATABASES {
                    let all: u64 = used.iter().map(|counters| counters[database as usize]).sum();
                    assert!(billed(&state, database) <= all, "seed {seed}, step {step}");
                    let keeps_all = silent_counters_max == Some(3 * DATABASES);
                    assert!(!keeps_all || billed(&state, database) == all, "step {step}");
                }
            }
            assert!(billed(&state, 1) > 0);
        }
        assert!(returns > 10, "{returns}");
    }
}

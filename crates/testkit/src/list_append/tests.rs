use rand::{RngExt, SeedableRng, rngs::StdRng};

use super::{
    Dependency::{ReadWrite, RealTime, WriteRead, WriteWrite},
    TransactionOutcome::{Aborted, Committed, Unknown},
    *,
};

type Lists = BTreeMap<String, Vec<u64>>;

fn append(key: &str, element: u64) -> ListCommand {
    ListCommand::Append { key: key.to_owned(), element }
}

fn read(key: &str, elements: &[u64]) -> ListCommand {
    ListCommand::Read { key: key.to_owned(), elements: elements.to_vec() }
}

fn at(called: u64, outcome: TransactionOutcome, commands: &[ListCommand]) -> ListTransaction {
    ListTransaction { called, outcome, commands: commands.to_vec() }
}

/// Overlaps with every other of its kind.
fn concurrent(commands: &[ListCommand]) -> ListTransaction {
    at(0, Committed(10), commands)
}

#[test]
fn half_a_transaction_is_found() {
    let history =
        [concurrent(&[append("a", 1), append("b", 2)]), concurrent(&[read("a", &[1]), read("b", &[])])];
    assert_eq!(check_lists(&history), Err(Anomaly::Cycle(vec![(0, WriteRead), (1, ReadWrite)])));
}

#[test]
fn commits_in_opposite_orders_are_found() {
    let history = [
        concurrent(&[append("a", 1), append("b", 2)]),
        concurrent(&[append("a", 3), append("b", 4)]),
        at(20, Committed(30), &[read("a", &[1, 3]), read("b", &[4, 2])]),
    ];
    assert_eq!(check_lists(&history), Err(Anomaly::Cycle(vec![(0, WriteWrite), (1, WriteWrite)])));
}

#[test]
fn write_skew_is_found() {
    let history =
        [concurrent(&[read("a", &[]), append("b", 1)]), concurrent(&[read("b", &[]), append("a", 2)])];
    assert_eq!(check_lists(&history), Err(Anomaly::Cycle(vec![(0, ReadWrite), (1, ReadWrite)])));
}

#[test]
fn a_serializable_history_must_also_respect_real_time() {
    let history = |second_called| {
        [
            at(1, Committed(2), &[append("a", 1)]),
            at(second_called, Committed(4), &[append("b", 2)]),
            concurrent(&[read("a", &[]), read("b", &[2])]),
        ]
    };
    assert_eq!(check_lists(&history(2)), Ok(()));
    let cycle = vec![(0, RealTime), (1, WriteRead), (2, ReadWrite)];
    assert_eq!(check_lists(&history(3)), Err(Anomaly::Cycle(cycle)));
}

#[test]
fn an_unknown_outcome_is_all_or_nothing() {
    let history = |a: &[u64], b: &[u64]| {
        [
            at(0, Unknown, &[append("a", 1), append("b", 2)]),
            at(20, Committed(21), &[read("a", a)]),
            at(30, Committed(31), &[read("b", b)]),
        ]
    };
    for (a, b) in [(&[][..], &[][..]), (&[], &[2]), (&[1], &[2])] {
        assert_eq!(check_lists(&history(a, b)), Ok(()));
    }
    assert!(matches!(check_lists(&history(&[1], &[])), Err(Anomaly::Cycle(_))));
}

#[test]
fn lists_that_no_appends_explain_are_found() {
    let judge = |outcome, elements: &[u64]| {
        check_lists(&[at(0, outcome, &[append("a", 1), append("a", 2)]), concurrent(&[read("a", elements)])])
    };
    let key = || "a".to_owned();
    assert_eq!(judge(Aborted, &[1, 2]), Err(Anomaly::Uncommitted(key(), 1)));
    assert_eq!(judge(Unknown, &[1, 2, 3]), Err(Anomaly::Uncommitted(key(), 3)));
    assert_eq!(judge(Unknown, &[1, 2, 1, 2]), Err(Anomaly::Duplicate(key(), 1)));
    assert_eq!(judge(Unknown, &[2, 1]), Err(Anomaly::Internal(0, key())));
}

/// Whether the transactions `left` can follow `lists` in some order. Those with an unknown outcome may be left out.
fn has_serial_order(left: &[&ListTransaction], lists: &Lists) -> bool {
    let precedes = |one: &ListTransaction, other: &ListTransaction| matches!(one.outcome, Committed(at) if at < other.called);
    left.iter().all(|one| !matches!(one.outcome, Committed(_)))
        || left.iter().enumerate().any(|(index, next)| {
            let mut lists = lists.clone();
            let replies_match = next.commands.iter().all(|command| match command {
                ListCommand::Append { key, element } => {
                    lists.entry(key.clone()).or_default().push(*element);
                    true
                }
                ListCommand::Read { key, elements } => {
                    next.outcome == Unknown || lists.entry(key.clone()).or_default() == elements
                }
            });
            next.outcome != Aborted
                && replies_match
                && !left.iter().any(|other| precedes(other, next))
                && has_serial_order(&[&left[..index], &left[index + 1..]].concat(), &lists)
        })
}

/// A history of a store that now and then applies a command at another time than its transaction, or not at all.
fn faulty_history(random: &mut StdRng) -> Vec<ListTransaction> {
    let mut history = Vec::new();
    let mut effects = Vec::new();
    for index in 0..random.random_range(2..=5_usize) {
        let called = random.random_range(0..20);
        let applied = called + random.random_range(0..5);
        let outcome = match random.random_range(0..10) {
            0 => Aborted,
            1 | 2 => Unknown,
            _ => Committed(applied + random.random_range(0..5)),
        };
        let is_applied = outcome != Aborted && (outcome != Unknown || random.random_bool(0.5));
        let mut commands = Vec::new();
        for number in 0..random.random_range(1..=4_usize) {
            let key = ["a", "b"][random.random_range(0..2_usize)];
            let element = (index * 10 + number) as u64;
            commands.push(if random.random_bool(0.5) { append(key, element) } else { read(key, &[]) });
            let time: u64 = if random.random_bool(0.1) { random.random_range(0..25) } else { applied };
            effects.extend((is_applied != random.random_bool(0.02)).then_some((time, index, number)));
        }
        history.push(ListTransaction { called, outcome, commands });
    }
    effects.sort_unstable();
    let mut lists = Lists::new();
    for (_, index, number) in effects {
        match &mut history[index].commands[number] {
            ListCommand::Append { key, element } => lists.entry(key.clone()).or_default().push(*element),
            ListCommand::Read { key, elements } => elements.clone_from(lists.entry(key.clone()).or_default()),
        }
    }
    history
}

#[test]
fn the_verdict_is_that_of_trying_every_order() {
    let mut verdicts = BTreeMap::new();
    for seed in crate::seeds().unwrap_or(0..20_000) {
        let history = faulty_history(&mut StdRng::seed_from_u64(seed));
        let expected = has_serial_order(&history.iter().collect::<Vec<_>>(), &Lists::new());
        let verdict = check_lists(&history);
        assert_eq!(verdict.is_ok(), expected, "seed {seed}: {verdict:?} for {history:#?}");
        *verdicts.entry(expected).or_insert(0) += 1;
    }
    assert!(crate::seeds().is_some() || [true, false].iter().all(|one| verdicts[one] > 2000), "{verdicts:?}");
}

#[test]
fn a_long_history_needs_no_search() {
    let transaction = |number: u64| {
        let key = (number / 10).to_string();
        let elements: Vec<u64> = (number / 10 * 10..=number).collect();
        at(number, Committed(number + 50), &[append(&key, number), read(&key, &elements)])
    };
    let mut history: Vec<_> = (0..50_000).map(transaction).collect();
    assert_eq!(check_lists(&history), Ok(()));
    history.push(at(60_000, Committed(60_001), &[read("0", &[0, 1])]));
    assert!(check_lists(&history).unwrap_err().transactions().contains(&50_000));
}

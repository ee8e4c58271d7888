//! Tests crash recovery: after any operations and a crash at any point, the recovered state is that of a prefix of the
//! operations which includes every acknowledged one.

use std::collections::BTreeMap;

use meridian_cipher::MasterKeys;
use proptest::{collection::vec, prelude::*};

use super::*;

#[derive(Clone, Debug)]
enum Step {
    Append { group: u32, sizes: Vec<u16> },
    Truncate { group: u32, back: u8 },
    Purge { group: u32, part: u8 },
    Vote { group: u32 },
    Commit { group: u32 },
    Remove { group: u32, keep_vote: bool },
    Await,
}

#[derive(Clone, Debug)]
struct Life {
    steps: Vec<Step>,
    crash_after: Option<u64>,
    kill: bool,
}

fn step() -> impl Strategy<Value = Step> {
    let group = 0..4_u32;
    prop_oneof![
        8 => (group.clone(), vec(prop_oneof![5 => 0..200_u16, 1 => 0..5000_u16], 1..5))
            .prop_map(|(group, sizes)| Step::Append { group, sizes }),
        1 => (group.clone(), 0..8_u8).prop_map(|(group, back)| Step::Truncate { group, back }),
        2 => (group.clone(), any::<u8>()).prop_map(|(group, part)| Step::Purge { group, part }),
        2 => group.clone().prop_map(|group| Step::Vote { group }),
        2 => group.clone().prop_map(|group| Step::Commit { group }),
        1 => (0..40_u32, any::<bool>()).prop_map(|(group, keep_vote)| Step::Remove { group, keep_vote }),
        3 => Just(Step::Await),
    ]
}

fn life() -> impl Strategy<Value = Life> {
    (vec(step(), 0..60), proptest::option::of(0..150_u64), any::<bool>())
        .prop_map(|(steps, crash_after, kill)| Life { steps, crash_after, kill })
}

#[derive(Clone, Debug, Default, PartialEq, Eq)]
struct Group {
    vote: Option<Bytes>,
    committed: Option<Bytes>,
    purged: Option<LogPosition>,
    entries: Vec<LogEntry>,
}

type Model = BTreeMap<u32, Group>;

fn found(log: &Log) -> Model {
    let read = |id: u32| {
        let group = log.group(id);
        let GroupState { vote, committed, purged, .. } = group.state();
        (id, Group { vote, committed, purged, entries: everything(&group) })
    };
    log.groups().into_iter().map(read).collect()
}

/// Applies steps to a log and records the expected state after each.
struct Driver {
    log: Log,
    history: Vec<Model>,
    sender: mpsc::Sender<(usize, bool)>,
    receiver: mpsc::Receiver<(usize, bool)>,
    pending: usize,
    /// The number of steps that are known to be durable.
    acknowledged: usize,
    unique: u64,
}

impl Driver {
    fn done(&mut self) -> SyncCallback {
        let sender = self.sender.clone();
        let step = self.history.len() - 1;
        self.pending += 1;
        Box::new(move |result| sender.send((step, result.is_ok())).unwrap())
    }

    fn await_all(&mut self) {
        while self.pending > 0 {
            let (step, ok) = self.receiver.recv().expect("everyone is answered");
            self.pending -= 1;
            if ok {
                self.acknowledged = self.acknowledged.max(step);
            }
        }
    }

    /// Records the currently expected state. Empty groups are left out, as in the log.
    fn note(&mut self, mut model: Model) {
        model.retain(|_, group| *group != Group::default());
        self.history.push(model);
    }

    fn run(&mut self, step: &Step) {
        self.unique += 1;
        let text = Bytes::from(self.unique.to_string());
        let mut model = self.history.last().unwrap().clone();
        match step {
            Step::Await => self.await_all(),
            Step::Append { group, sizes } => {
                let state = model.entry(*group).or_default();
                let last = state.entries.last().map(|entry| entry.index);
                let next = last.or(state.purged.map(|purged| purged.index)).map_or(3, |last| last + 1);
                let new: Vec<LogEntry> = (next..)
                    .zip(sizes)
                    .map(|(index, size)| entry(index, self.unique, &vec![index as u8; *size as usize]))
                    .collect();
                state.entries.extend(new.iter().cloned());
                self.note(model);
                let done = self.done();
                let patience = Duration::from_millis(self.unique % 3);
                self.log.group(*group).append_within(new, patience, done);
            }
            Step::Truncate { group, back } => {
                let Some(state) = model.get_mut(group) else { return };
                let keep = state.entries.len().saturating_sub(usize::from(*back));
                state.entries.truncate(keep);
                let after = state.entries.last().map(|entry| entry.index);
                self.note(model);
                let done = self.done();
                self.log.group(*group).truncate_after(after, done);
            }
            Step::Purge { group, part } => {
                let Some(state) = model.get_mut(group) else { return };
                let Some(count) = (state.entries.len() * usize::from(*part) / 250).checked_sub(1) else {
                    return;
                };
                let upto = match state.entries.get(count) {
                    Some(entry) => LogPosition { term: entry.term, index: entry.index },
                    None => LogPosition { term: self.unique, index: state.entries.last().unwrap().index + 5 },
                };
                state.entries.retain(|entry| entry.index > upto.index);
                state.purged = Some(upto);
                self.note(model);
                let done = self.done();
                self.log.group(*group).purge(upto, done);
            }
            Step::Vote { group } => {
                model.entry(*group).or_default().vote = Some(text.clone());
                self.note(model);
                let done = self.done();
                self.log.group(*group).save_vote(text, done);
            }
            Step::Commit { group } => {
                model.entry(*group).or_default().committed = Some(text.clone());
                self.note(model);
                self.log.group(*group).save_committed(text);
            }
            Step::Remove { group, keep_vote } => {
                let vote = keep_vote.then_some(text);
                model.insert(*group, Group { vote: vote.clone(), ..Group::default() });
                self.note(model);
                let done = self.done();
                self.log.remove_group(*group, vote, done);
            }
        }
    }
}

/// Opens the log. An encrypted one gets a new data key each time, so that its segments have different ones.
fn reopen(disk: &SimDisk, is_encrypted: bool) -> Log {
    let keys = Keyring::new(is_encrypted.then(|| MasterKeys::parse(&[b'a'; 64]).unwrap()));
    if is_encrypted {
        disk.mount().create_dir_all(Path::new("/node")).unwrap();
        keys.unlock(disk.mount(), Path::new("/node")).unwrap();
        keys.rotate().unwrap();
    }
    // No crash may look like the loss of a segment or of the file `head`.
    let requires_head = disk.mount().list(Path::new(DIRECTORY)).is_ok();
    open_with(disk, LogOptions { keys, requires_head, ..small() }).unwrap()
}

fn live(disk: &SimDisk, model: Model, life: &Life, is_encrypted: bool, unique: &mut u64) -> Model {
    let log = reopen(disk, is_encrypted);
    assert_eq!(found(&log), model, "opening twice finds the same");
    let (sender, receiver) = mpsc::channel();
    let history = vec![model];
    let mut driver = Driver { log, history, sender, receiver, pending: 0, acknowledged: 0, unique: *unique };
    if let Some(changes) = life.crash_after {
        disk.crash_after(changes);
    }
    for step in &life.steps {
        driver.run(step);
    }
    *unique = driver.unique;
    if life.kill {
        disk.kill()
    } else {
        disk.crash()
    }
    driver.await_all();
    let Driver { log, history, acknowledged, .. } = driver;
    let durable = log.durable();
    drop(log);
    let log = reopen(disk, is_encrypted);
    assert!(log.durable() >= durable, "{:?} was durable, {:?} is", durable, log.durable());
    let found = found(&log);
    let moment = history[acknowledged..].iter().rposition(|model| *model == found);
    assert!(
        moment.is_some(),
        "acknowledged {acknowledged} of {}:\nfound {found:?}\nafter the acknowledged {:?}\nat the end {:?}",
        history.len() - 1,
        history[acknowledged],
        history.last()
    );
    disk.crash();
    found
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 150, failure_persistence: None, ..ProptestConfig::default() })]

    #[test]
    fn a_crash_anywhere_leaves_all_that_was_acknowledged_and_nothing_invented(
        seed in any::<u64>(),
        lives in vec(life(), 1..5),
        plain_lives in 0..6_usize,
    ) {
        let disk = SimDisk::new(seed);
        let mut model = Model::new();
        let mut unique = 0;
        for (number, life) in lives.iter().enumerate() {
            model = live(&disk, model, life, number >= plain_lives, &mut unique);
        }
    }
}

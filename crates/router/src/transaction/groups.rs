//! Lets the transactions of this process that write the same keys commit together: *group commit*.
//!
//! A lock lasts for a write through the log, which alone would allow a few hundred transactions per second on a key. So a
//! transaction that would meet the locks of one in flight waits here, and then leaves with the others that have waited. If their
//! joint attempt is refused, they are halved, and only the last few run alone.

use std::{
    collections::{BTreeMap, BTreeSet, VecDeque},
    hash::{DefaultHasher, Hash, Hasher},
    sync::Arc,
};

use meridian_command::{
    ReplyError, Route,
    wire::{self, Record, Records, Replies},
};
use meridian_rt::{clock::Instant, random};
use meridian_topology::DatabaseId;
use parking_lot::Mutex;
use tokio::sync::oneshot;

use super::{
    attempt::Setback,
    batch::{BatchCommands, BatchSetback, BatchSource, HALVED_REQUESTS_MIN},
    has_script,
};
use crate::{DEADLINE_PASSED, Router, plan::link_of};

/// A transaction with more keys or bytes runs alone, and so does one that finds so many waiting.
const KEYS_MAX: usize = 256;
const BYTES_MAX: usize = 16 << 10;
const WAITING_MAX: usize = 1024;
/// The most bytes of commands that leave together.
const GROUP_BYTES_MAX: usize = 256 << 10;

/// The queue of each database that has a transaction in flight.
#[derive(Debug, Default)]
pub(crate) struct TransactionGroups(Arc<Queues>);

type Queues = Mutex<BTreeMap<DatabaseId, Queue>>;

#[derive(Debug, Default)]
struct Queue {
    /// The hashes of the keys in flight.
    held: BTreeSet<u64>,
    waiting: VecDeque<Member>,
    /// How many of the waiting ones name each key.
    awaited: BTreeMap<u64, usize>,
}

#[derive(Debug)]
struct Member {
    /// Identifies it in the queue.
    number: u64,
    keys: BTreeSet<u64>,
    kind: GroupKind,
    records: Vec<u8>,
    deadline: Instant,
    notice: oneshot::Sender<Notice>,
}

/// Only members of one kind leave together.
#[derive(Debug, Default, PartialEq, Eq)]
struct GroupKind {
    /// The links of the named keys. A shard that is down must hold up no others.
    links: BTreeSet<usize>,
    /// Such a group runs as a program, which would slow down the others.
    has_script: bool,
}

#[derive(Debug)]
enum Notice {
    Admitted(Admission),
    /// The receiver is to start these others together with itself.
    Lead(Group),
}

/// The end of a transaction's wait.
#[derive(Debug)]
pub(super) enum Admission {
    /// It has not run. It keeps the guard until it has.
    Alone(Option<Arc<InFlight>>),
    /// Its length-prefixed replies, or the error after its deadline.
    Joined(Result<Vec<u8>, ReplyError>),
}

/// Members that have not started. If it is dropped, they run alone.
#[derive(Debug)]
struct Group {
    members: Vec<Member>,
    in_flight: Arc<InFlight>,
}

impl Group {
    /// Lets the members with less than half of the longest remaining time run alone. The earliest deadline applies to all others.
    fn release_urgent(&mut self, now: Instant) {
        let remaining = |member: &Member| member.deadline.saturating_duration_since(now);
        let longest = self.members.iter().map(remaining).max().unwrap_or_default();
        for member in self.members.extract_if(.., |member| remaining(member) < longest / 2) {
            member.admit(Admission::Alone(Some(Arc::clone(&self.in_flight))));
        }
    }
}

impl Drop for Group {
    fn drop(&mut self) {
        for member in self.members.drain(..) {
            member.admit(Admission::Alone(Some(Arc::clone(&self.in_flight))));
        }
    }
}

impl Member {
    fn admit(self, admission: Admission) {
        // Its client may have left.
        drop(self.notice.send(Notice::Admitted(admission)));
    }
}

/// Holds keys. Dropping it starts the members that have waited for them.
#[derive(Debug)]
pub(super) struct InFlight {
    queues: Arc<Queues>,
    database: DatabaseId,
    keys: BTreeSet<u64>,
}

impl Drop for InFlight {
    fn drop(&mut self) {
        let groups = {
            let mut queues = self.queues.lock();
            let Some(queue) = queues.get_mut(&self.database) else { return };
            self.keys.iter().for_each(|key| _ = queue.held.remove(key));
            let groups = queue.take_ready();
            if queue.held.is_empty() {
                queues.remove(&self.database);
            }
            groups
        };
        for (keys, mut members) in groups {
            let in_flight =
                Arc::new(InFlight { queues: Arc::clone(&self.queues), database: self.database, keys });
            let leader = members.remove(0);
            drop(leader.notice.send(Notice::Lead(Group { members, in_flight })));
        }
    }
}

impl Queue {
    /// Removes the members whose keys are free, in groups, and holds the keys of each group. None overtakes one that names a key
    /// of its own.
    fn take_ready(&mut self) -> Vec<(BTreeSet<u64>, Vec<Member>)> {
        let mut groups: Vec<(BTreeSet<u64>, Vec<Member>, usize)> = Vec::new();
        let mut passed = BTreeSet::<u64>::new();
        for member in std::mem::take(&mut self.waiting) {
            let fits = |(_, members, bytes): &(_, Vec<Member>, usize)| {
                *bytes < GROUP_BYTES_MAX && members[0].kind == member.kind
            };
            let at = groups.iter().position(fits);
            let is_free = |key: &u64| {
                !passed.contains(key)
                    && (!self.held.contains(key) || at.is_some_and(|at| groups[at].0.contains(key)))
            };
            let has_left = member.notice.is_closed();
            if !has_left && !member.keys.iter().all(is_free) {
                passed.extend(&member.keys);
                self.waiting.push_back(member);
                continue;
            }
            for key in &member.keys {
                self.awaited.entry(*key).and_modify(|count| *count -= 1);
            }
            if !has_left {
                let at = at.unwrap_or(groups.len());
                groups.resize_with(groups.len().max(at + 1), Default::default);
                let (keys, members, bytes) = &mut groups[at];
                self.held.extend(&member.keys);
                keys.extend(&member.keys);
                *bytes += member.records.len();
                members.push(member);
            }
        }
        self.awaited.retain(|_, count| *count > 0);
        groups.into_iter().map(|(keys, members, _)| (keys, members)).collect()
    }
}

impl TransactionGroups {
    /// Makes a member leave its queue, unless it has started. Returns whether it has left.
    fn withdraw(&self, database: DatabaseId, number: u64, noticed: &mut oneshot::Receiver<Notice>) -> bool {
        let queues = self.0.lock();
        let is_waiting = queues
            .get(&database)
            .is_some_and(|queue| queue.waiting.iter().any(|member| member.number == number));
        if is_waiting {
            noticed.close();
        }
        is_waiting
    }
}

fn hash_of(key: &[u8]) -> u64 {
    let mut hasher = DefaultHasher::new();
    key.hash(&mut hasher);
    hasher.finish()
}

impl Router {
    /// Waits until commands without conditions may run alone, or have run with others.
    pub(super) async fn join(&self, database: DatabaseId, records: &[u8], deadline: Instant) -> Admission {
        let Some((keys, kind)) = self.keys_to_join(database, records) else { return Admission::Alone(None) };
        let (notice, mut noticed) = oneshot::channel();
        let number = random::next_u64();
        {
            let mut queues = self.groups.0.lock();
            let queue = queues.entry(database).or_default();
            if !keys.iter().any(|key| queue.held.contains(key) || queue.awaited.contains_key(key)) {
                queue.held.extend(&keys);
                return Admission::Alone(Some(
                    InFlight { queues: Arc::clone(&self.groups.0), database, keys }.into(),
                ));
            }
            if queue.waiting.len() >= WAITING_MAX {
                return Admission::Alone(None);
            }
            for key in keys.iter() {
                *queue.awaited.entry(*key).or_default() += 1;
            }
            queue.waiting.push_back(Member {
                number,
                keys,
                kind,
                records: records.to_vec(),
                deadline,
                notice,
            });
        }
        let mut noticed = match tokio::time::timeout_at(deadline, &mut noticed).await {
            Ok(notice) => notice,
            Err(_) if self.groups.withdraw(database, number, &mut noticed) => {
                return Admission::Joined(Err(DEADLINE_PASSED));
            }
            // Its group has started, and has no later deadline.
            Err(_) => noticed.await,
        };
        if let Ok(Notice::Lead(mut group)) = noticed {
            if group.members.is_empty() {
                return Admission::Alone(Some(Arc::clone(&group.in_flight)));
            }
            let Some(router) = self.this() else {
                return Admission::Alone(Some(Arc::clone(&group.in_flight)));
            };
            let (notice, own) = oneshot::channel();
            let records = records.to_vec();
            group.members.insert(
                0,
                Member {
                    number,
                    keys: BTreeSet::new(),
                    kind: GroupKind::default(),
                    records,
                    deadline,
                    notice,
                },
            );
            // The others need the outcome even if this client leaves.
            tokio::spawn(async move { router.run_group(database, group).await });
            noticed = own.await;
        }
        match noticed {
            Ok(Notice::Admitted(admission)) => admission,
            _ => Admission::Joined(Err(ReplyError::OUTCOME_UNKNOWN)),
        }
    }

    /// The hashes of the keys of commands that may join others, and their kind.
    fn keys_to_join(&self, database: DatabaseId, records: &[u8]) -> Option<(BTreeSet<u64>, GroupKind)> {
        let may_join = records.len() <= BYTES_MAX
            && wire::commands(records).any(|command| command.spec().is_write())
            && wire::commands(records).all(|command| matches!(command.spec().route, Route::Keys | Route::SplitKeys | Route::Script))
            // A client-side cache must know which client has changed a key.
            && self.caches_of(database).is_none();
        let calls = Records::new(may_join.then_some(records)?).flatten();
        let names: Vec<&[u8]> = calls.flat_map(|call| call.keys()).filter(|key| !key.is_empty()).collect();
        let table = self.table();
        let links: BTreeSet<usize> =
            names.iter().filter_map(|key| table.owner_of_key(database, key)).collect();
        let keys: BTreeSet<u64> = names.into_iter().map(hash_of).collect();
        let has_script = has_script(records);
        let is_split = |call: Record<'_>| {
            call.head.command.spec().route == Route::SplitKeys || link_of(&call, &table, database).is_some()
        };
        let fits = (1..=KEYS_MAX).contains(&keys.len())
            && links.iter().all(|link| table.link(*link).leader().is_some())
            && (has_script || Records::new(records).flatten().all(is_split));
        fits.then_some((keys, GroupKind { links, has_script }))
    }

    async fn run_group(&self, database: DatabaseId, mut group: Group) {
        group.release_urgent(Instant::now());
        let mut pending = vec![std::mem::take(&mut group.members)];
        while let Some(mut members) = pending.pop() {
            let records: Vec<u8> = members.iter().flat_map(|member| &member.records).copied().collect();
            let deadline = members.iter().map(|member| member.deadline).fold(self.deadline(), Instant::min);
            let batch = BatchCommands::atomic(records);
            match self.run_batch((database, 0), &batch, deadline, BatchSource::Group).await {
                Ok(replies) => answer(members, &replies),
                Err(BatchSetback::Other(Setback::Error(error))) if error.is_outcome_unknown() => {
                    for member in members {
                        member.admit(Admission::Joined(Err(error.clone())));
                    }
                }
                Err(BatchSetback::Other(Setback::Failed(_) | Setback::Error(_)))
                    if members.len() >= HALVED_REQUESTS_MIN && Instant::now() < deadline =>
                {
                    pending.push(members.split_off(members.len() / 2));
                    pending.push(members);
                }
                Err(_) => group.members.append(&mut members),
            }
        }
    }
}

/// Gives each member its share of their length-prefixed replies.
fn answer(members: Vec<Member>, replies: &[u8]) {
    let mut frames = Replies::new(replies);
    for member in members {
        let mut own = Vec::new();
        for reply in frames.by_ref().take(wire::commands(&member.records).count()) {
            Replies::put(&mut own, reply);
        }
        member.admit(Admission::Joined(Ok(own)));
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    fn member(number: u64, deadline: Instant) -> (Member, oneshot::Receiver<Notice>) {
        let (notice, noticed) = oneshot::channel();
        (
            Member {
                number,
                keys: [1].into(),
                kind: GroupKind::default(),
                records: Vec::new(),
                deadline,
                notice,
            },
            noticed,
        )
    }

    #[tokio::test]
    async fn a_member_can_withdraw_only_before_it_has_started() {
        let groups = TransactionGroups::default();
        let database = DatabaseId::DEFAULT;
        let [(first, mut early), (second, mut late)] = [1, 2].map(|number| member(number, Instant::now()));
        groups.0.lock().insert(
            database,
            Queue { held: [1].into(), waiting: [first, second].into(), ..Queue::default() },
        );
        assert!(groups.withdraw(database, 1, &mut early));
        drop(InFlight { queues: Arc::clone(&groups.0), database, keys: [1].into() });
        assert!(!groups.withdraw(database, 2, &mut late));
        assert!(matches!(late.await, Ok(Notice::Lead(group)) if group.members.is_empty()));
    }

    #[tokio::test]
    async fn a_member_near_its_deadline_does_not_shorten_that_of_its_group() {
        let now = Instant::now();
        let (members, mut notices): (Vec<_>, Vec<_>) =
            [1, 8000, 9000].into_iter().map(|ms| member(ms, now + Duration::from_millis(ms))).unzip();
        let in_flight = InFlight { queues: Arc::default(), database: DatabaseId::DEFAULT, keys: [1].into() };
        let mut group = Group { members, in_flight: in_flight.into() };
        group.release_urgent(now);
        assert!(group.members.iter().map(|member| member.number).eq([8000, 9000]));
        assert!(matches!(notices[0].try_recv(), Ok(Notice::Admitted(Admission::Alone(_)))));
    }

    #[tokio::test]
    async fn waiting_transactions_leave_together_unless_they_would_overtake_or_have_other_shards() {
        let mut queue = Queue { held: [9].into(), ..Queue::default() };
        let waiting: [(&[u64], usize); 6] =
            [(&[1, 2], 0), (&[2, 3], 0), (&[1, 4], 1), (&[4, 5], 0), (&[6, 9], 0), (&[7], 1)];
        let mut receivers = Vec::new();
        for (number, (keys, link)) in (0..).zip(waiting) {
            let (notice, noticed) = oneshot::channel();
            receivers.push(noticed);
            let keys = keys.iter().copied().collect();
            queue.waiting.push_back(Member {
                number: number.into(),
                keys,
                kind: GroupKind { links: [link].into(), has_script: false },
                records: vec![number],
                deadline: Instant::now(),
                notice,
            });
        }
        let numbers =
            |members: Vec<Member>| members.into_iter().flat_map(|member| member.records).collect::<Vec<_>>();
        let groups: Vec<_> = queue.take_ready().into_iter().map(|(_, members)| numbers(members)).collect();
        assert_eq!(groups, [vec![0, 1], vec![5]]);
        assert_eq!(queue.held, [1, 2, 3, 7, 9].into());
        assert_eq!(numbers(queue.waiting.into()), [2, 3, 4]);
    }
}

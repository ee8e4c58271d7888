//! Collects the digests of all replicas, for each range of slots at one log index, and finds the parts in which they differ.

use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

use futures_util::future::{join, join_all};
use meridian_engine::{Digest, DigestPart};
use meridian_proto::{
    consistency::{DigestRequest, DigestResponse, Key, Part, Run, part::Kind},
    convert::{bytes_of_u128, u128_of_bytes},
};
use meridian_rt::{Retry, random};
use meridian_topology::{DatabaseId, NodeId, Slot, SlotRange, all_slots};
use tonic::{Status, Streaming};

use super::{BUSY_BACKOFF, Checker, RPC_TIMEOUT, members, not_proposed};
use crate::{Shard, grpc::peers::within, shard::consistency::DatabaseRuns};

/// Timeout between messages of a digest stream. A replica sends a keepalive every second while it computes.
const DIGEST_KEEPALIVE_TIMEOUT: Duration = Duration::from_secs(20);
/// How long a check waits between two ranges for replicas that compute other digests.
const BUSY_TIMEOUT: Duration = Duration::from_hours(1);

/// The digests of the replicas of a shard.
pub(super) struct ReplicaDigests {
    /// A log index at or after the entries at which the digests were taken.
    pub(super) index: u64,
    /// Each member's digest, or the reason why it is missing.
    pub(super) replicas: BTreeMap<NodeId, Result<Digest, String>>,
}

impl Checker {
    /// Has all members compute a digest, with per-key checksums for the slot runs in `detail`.
    ///
    /// # Errors
    /// If this node does not lead the shard. `RESOURCE_EXHAUSTED` if a member is busy with other routine checks; no
    /// replica has begun to scan then.
    pub(super) async fn digests(
        &self,
        shard: &Shard,
        detail: &DatabaseRuns,
        bytes_per_second: u64,
    ) -> Result<ReplicaDigests, Status> {
        let mut all: Option<ReplicaDigests> = None;
        for slots in shard.check_ranges() {
            let mut retry = Retry::within(BUSY_BACKOFF, BUSY_TIMEOUT);
            // Each range would wait for a replica that lags, and none can make up for what it has missed.
            let replicas = all.iter().flat_map(|all| &all.replicas);
            let failed: BTreeSet<NodeId> =
                replicas.filter(|(_, digest)| digest.is_err()).map(|(node, _)| *node).collect();
            let digests = loop {
                match self.digests_of(shard, slots, &failed, detail, bytes_per_second).await {
                    // Giving up would waste the earlier ranges.
                    Err(busy) if busy.code() == tonic::Code::ResourceExhausted && all.is_some() => {
                        retry.wait().await.map_err(|_| busy)?;
                    }
                    digests => break digests?,
                }
            };
            all = Some(match all {
                Some(all) => all.merged(digests),
                None => digests,
            });
        }
        Ok(all.expect("there is at least one range"))
    }

    /// Like [`Checker::digests`], for one range of slots, and without the members in `skipped`.
    async fn digests_of(
        &self,
        shard: &Shard,
        slots: SlotRange,
        skipped: &BTreeSet<NodeId>,
        detail: &DatabaseRuns,
        bytes_per_second: u64,
    ) -> Result<ReplicaDigests, Status> {
        let id = random::next_u64() | 1;
        let request = DigestRequest {
            cluster: bytes_of_u128(self.cluster.0),
            shard: shard.id().0,
            id,
            detail: detail.iter().map(|&(database, first)| run_to_wire(database, first)).collect(),
            bytes_per_second,
            first_slot: slots.first.number().into(),
            end_slot: u32::from(slots.last.number()) + 1,
        };
        let others: Vec<NodeId> = members(&shard.group().status())
            .into_iter()
            .filter(|node| *node != self.node && !skipped.contains(node))
            .collect();
        let streams = join_all(others.iter().map(|node| self.open_digest(*node, request.clone()))).await;
        let is_busy = |status: &&Status| status.code() == tonic::Code::ResourceExhausted;
        if let Some(busy) = streams.iter().filter_map(|stream| stream.as_ref().err()).find(is_busy) {
            return Err(busy.clone());
        }
        let own = shard.expect_check(id, slots, detail.clone());
        let index = shard.propose_check(id).await.map_err(not_proposed)?;
        let read = streams.into_iter().map(|stream| async move { read_digest(stream?).await });
        let (own, read) = join(own.finish(bytes_per_second), join_all(read)).await;
        let read = read.into_iter().map(|digest| digest.map_err(|status| reason(&status)));
        let mut replicas: BTreeMap<_, _> = others.into_iter().zip(read).collect();
        replicas.insert(self.node, own.map_err(|error| error.to_string()));
        Ok(ReplicaDigests { index, replicas })
    }

    /// Opens the digest stream of `node`. Returns once that replica is waiting for the check's log entry.
    async fn open_digest(
        &self,
        node: NodeId,
        request: DigestRequest,
    ) -> Result<Streaming<DigestResponse>, Status> {
        // The service registers the check before it answers.
        within(RPC_TIMEOUT, self.peers.consistency(node)?.digest(request)).await
    }
}

/// Explains to an administrator why a replica was not compared.
pub(super) fn reason(status: &Status) -> String {
    match status.code() {
        tonic::Code::FailedPrecondition => status.message().to_owned(),
        _ => "it does not answer".to_owned(),
    }
}

async fn read_digest(mut stream: Streaming<DigestResponse>) -> Result<Digest, Status> {
    let mut digest = Digest::default();
    let broken = || Status::unavailable("the digest stream ended early");
    loop {
        let message = tokio::time::timeout(DIGEST_KEEPALIVE_TIMEOUT, stream.message())
            .await
            .map_err(|_| broken())??
            .ok_or_else(broken)?;
        for sum in message.sums {
            let read = sum.part.and_then(part_from_wire).zip(u128_of_bytes(&sum.sum));
            digest
                .sums
                .extend([read.ok_or_else(|| Status::failed_precondition("its digest cannot be read"))?]);
        }
        if message.last {
            digest.is_cut = message.cut;
            return Ok(digest);
        }
    }
}

impl ReplicaDigests {
    /// Adds the digests of the next range. A replica is compared only if it has answered for both.
    fn merged(mut self, next: ReplicaDigests) -> ReplicaDigests {
        let replicas = next.replicas.into_iter().map(|(node, digest)| {
            let earlier = self
                .replicas
                .remove(&node)
                .unwrap_or_else(|| Err("it has joined during the check".to_owned()));
            let merged = earlier.and_then(|mut earlier| {
                earlier.merge(digest?);
                Ok(earlier)
            });
            (node, merged)
        });
        let mut replicas: BTreeMap<_, _> = replicas.collect();
        replicas.extend(self.replicas.into_iter().filter(|(_, digest)| digest.is_err()));
        ReplicaDigests { index: next.index, replicas }
    }

    /// The overall checksum of each replica that responded.
    pub(super) fn totals(&self) -> BTreeMap<NodeId, u128> {
        self.answered().map(|(node, digest)| (node, digest.total())).collect()
    }

    fn answered(&self) -> impl Iterator<Item = (NodeId, &Digest)> {
        self.replicas.iter().filter_map(|(node, digest)| Some((*node, digest.as_ref().ok()?)))
    }

    /// Whether any replica's digest was truncated and omits keys.
    pub(super) fn is_cut(&self) -> bool {
        self.answered().any(|(_, digest)| digest.is_cut)
    }

    /// Maps each part on which some replicas differ from `trusted` to those replicas.
    pub(super) fn differences(&self, trusted: NodeId) -> BTreeMap<&DigestPart, BTreeSet<NodeId>> {
        let mut differences: BTreeMap<&DigestPart, BTreeSet<NodeId>> = BTreeMap::new();
        let Some(Ok(right)) = self.replicas.get(&trusted) else { return differences };
        let has = |digest: &Digest, part| {
            !digest.is_cut || digest.sums.last_key_value().is_some_and(|(last, _)| part <= last)
        };
        for (node, other) in self.answered() {
            let parts = right.sums.keys().chain(other.sums.keys());
            for part in parts.filter(|part| right.sums.get(part) != other.sums.get(part)) {
                if has(right, part) && has(other, part) {
                    differences.entry(part).or_default().insert(node);
                }
            }
        }
        differences
    }

    /// The runs of slots among the [differences](ReplicaDigests::differences).
    pub(super) fn differing_runs(&self, trusted: NodeId) -> DatabaseRuns {
        let run = |part: &DigestPart| match part {
            DigestPart::Slots { database, first } => Some((*database, *first)),
            _ => None,
        };
        self.differences(trusted).into_keys().filter_map(run).collect()
    }
}

/// The slots of a [`DigestRequest`].
pub(super) fn slots_from_wire(first: u32, end: u32) -> Option<SlotRange> {
    let Some(last) = end.checked_sub(1) else { return Some(all_slots()) };
    let [first, last] = [first, last].map(|number| Slot::new(number.try_into().ok()?));
    Some(SlotRange { first: first?, last: last? })
}

pub(super) fn run_to_wire(database: DatabaseId, first: u16) -> Run {
    Run { database: database.0, first_slot: first.into() }
}

pub(super) fn run_from_wire(run: Run) -> Option<(DatabaseId, u16)> {
    Some((DatabaseId(run.database), run.first_slot.try_into().ok()?))
}

pub(super) fn part_to_wire(part: &DigestPart) -> Part {
    let kind = match part {
        DigestPart::Other(name) => Kind::Other(name.clone()),
        DigestPart::Slots { database, first } => Kind::Run(run_to_wire(*database, *first)),
        DigestPart::Key { database, db_index, key } => {
            Kind::Key(Key { database: database.0, db_index: (*db_index).into(), key: key.clone().into() })
        }
    };
    Part { kind: Some(kind) }
}

fn part_from_wire(part: Part) -> Option<DigestPart> {
    Some(match part.kind? {
        Kind::Other(name) => DigestPart::Other(name),
        Kind::Run(run) => {
            run_from_wire(run).map(|(database, first)| DigestPart::Slots { database, first })?
        }
        Kind::Key(Key { database, db_index, key }) => DigestPart::Key {
            database: DatabaseId(database),
            db_index: db_index.try_into().ok()?,
            key: key.into(),
        },
    })
}

//! The parts of a batch that a follower may answer.

use meridian_topology::DatabaseId;

use super::{BatchBuilder, OpenPart};
use crate::follower_read::level::ReadRequirement;

/// The reads for one shard that a follower may answer.
#[derive(Clone, Copy, Debug)]
pub(in crate::connection) struct FollowerReadPart<'b> {
    pub(in crate::connection) link: usize,
    pub(in crate::connection) database: DatabaseId,
    pub(in crate::connection) demand: ReadRequirement,
    pub(in crate::connection) count: u32,
    pub(in crate::connection) commands: &'b [u8],
    /// It has scripts or transactions.
    pub(in crate::connection) scripts: bool,
}

impl BatchBuilder {
    /// Whether a follower may answer some of the collected commands.
    pub(in crate::connection) fn has_follower_reads(&self) -> bool {
        self.parts.iter().any(|part| !part.of.logged && part.demand.allows_follower())
    }

    /// The parts that a follower may answer, with their indexes. The client has no other command in flight to these
    /// shards.
    pub(in crate::connection) fn follower_read_parts(
        &self,
    ) -> impl Iterator<Item = (usize, FollowerReadPart<'_>)> {
        let may_be = |part: &OpenPart| {
            !part.of.logged
                && !part.placed
                && part.demand.allows_follower()
                && self.in_flight.is_idle(part.of.link)
        };
        let parts = self.parts.iter().enumerate().filter(move |(_, part)| may_be(part));
        parts.map(|(at, part)| {
            let OpenPart { of, database, count, ref commands, demand, scripts, .. } = *part;
            (at, FollowerReadPart { link: of.link, database, demand, count, commands, scripts })
        })
    }
}

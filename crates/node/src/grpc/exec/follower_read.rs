//! Serves follower reads from this node's replicas to processes that have no replica, or only a slower one.

use std::{sync::Arc, time::Duration};

use bytes::Bytes;
use futures_util::{Stream, stream};
use meridian_proto::exec::{ExecRequest, ExecResponse, ExecStatus};
use meridian_router::{
    limits::PIECE_BYTES,
    local::{FollowerReadReply, ReadBound, ReadPoint, Replica},
};
use meridian_topology::{DatabaseId, ShardId};
use tonic::Status;

use crate::shard::Shards;

/// Executes a follower read and streams the response in pieces.
pub(super) async fn read(
    shards: &Shards,
    request: ExecRequest,
) -> impl Stream<Item = Result<ExecResponse, Status>> + Send + use<> {
    let head = ExecResponse { ticket: request.ticket, shard: request.shard, ..ExecResponse::default() };
    let behind = ExecResponse { status: ExecStatus::Behind.into(), ..head.clone() };
    let first = match (request.count, shards.get(ShardId(request.shard))) {
        // A request without commands is a ping that measures the round-trip time to this node.
        (0, _) => ExecResponse { status: ExecStatus::Done.into(), ..head },
        (_, None) => behind,
        (_, Some(shard)) => {
            let max_age = request.max_age_ms.map(Duration::from_millis);
            let wanted = ReadBound { index: request.min_index, max_age, slot_version: request.slot_version };
            match read_at(shard, DatabaseId(request.database), wanted, request.commands).await {
                Some((replies, shown)) => ExecResponse {
                    status: ExecStatus::Done.into(),
                    replies,
                    index: shown.index,
                    age_us: u64::try_from(shown.age.as_micros()).unwrap_or(u64::MAX),
                    ..head
                },
                None => behind,
            }
        }
    };
    stream::iter(pieces(first).map(Ok))
}

async fn read_at(
    shard: Arc<dyn Replica>,
    database: DatabaseId,
    wanted: ReadBound,
    commands: Bytes,
) -> Option<(Bytes, ReadPoint)> {
    let mut replies = Vec::with_capacity(commands.len() * 2 + 64);
    match shard.follower_read(database, wanted, &commands, &mut replies) {
        FollowerReadReply::Done(shown) => Some((replies.into(), shown)),
        FollowerReadReply::Later => shard.follower_read_soon(database, wanted, commands).await,
        FollowerReadReply::Behind => None,
    }
}

fn pieces(response: ExecResponse) -> impl Iterator<Item = ExecResponse> + Send {
    let mut left = Some(response);
    std::iter::from_fn(move || {
        let mut whole = left.take()?;
        if whole.replies.len() <= PIECE_BYTES {
            return Some(whole);
        }
        let replies = whole.replies.split_to(PIECE_BYTES);
        let piece = ExecResponse { replies, more: true, ..whole.clone() };
        left = Some(whole);
        Some(piece)
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_large_answer_comes_in_pieces() {
        let whole = |length| ExecResponse { replies: vec![7; length].into(), index: 5, ..Default::default() };
        for (length, count) in [(0, 1), (PIECE_BYTES, 1), (PIECE_BYTES + 1, 2), (3 * PIECE_BYTES, 3)] {
            let pieces: Vec<_> = pieces(whole(length)).collect();
            let more: Vec<bool> = pieces.iter().map(|piece| piece.more).collect();
            assert_eq!((more.len(), more.iter().filter(|more| !**more).count()), (count, 1));
            assert!(!more[count - 1] && pieces.iter().all(|piece| piece.index == 5));
            assert_eq!(pieces.iter().map(|piece| piece.replies.len()).sum::<usize>(), length);
        }
    }
}

//! Streams a database to one replica, from a full sync on.
//!
//! Feeds merge shards in no defined order, so offsets belong to one stream, and every full sync begins a new one. The stream
//! keeps only the bytes that the replica has not acknowledged. Later changes wait in the nodes' backlogs.

use std::{collections::VecDeque, io, sync::Arc, time::Duration};

use bytes::{Buf, Bytes};
use meridian_engine::{Dialect, FeedPosition};
use meridian_router::Router;
use meridian_rt::clock::Instant;
use meridian_topology::DatabaseId;
use tokio::time::{MissedTickBehavior, interval, sleep_until};

use crate::{
    Acks, Feed, FeedFailure, FullSync, LinkError, ReplicaSink, ReplicationPoint, StreamMemory,
    link::{GETACK, LINK_TIMEOUT, PING, PING_INTERVAL, loaded, random_id, send, timed_out},
    memory::MemoryPart,
};

/// No further changes are fetched while this many bytes are not acknowledged.
const UNACKNOWLEDGED_BYTES: u64 = 8 << 20;
/// A stream may always keep this many bytes. It keeps a larger log entry only while its [`StreamMemory`] has room, and only
/// while it is connected.
const ASSURED_BYTES: usize = 16 << 20;
/// The extension of the recording. It outlasts [`ReplicaStream::RESUME_TIMEOUT`].
const KEEP: Duration = Duration::from_secs(20 * 60);
/// A link ends when a shard has not delivered for this long, so that the replica reports it as down.
const FEED_TIMEOUT: Duration = Duration::from_secs(30);

/// The replication stream of one replica. It outlives the replica's connections.
pub struct ReplicaStream {
    id: String,
    router: Arc<Router>,
    database: DatabaseId,
    dialect: Dialect,
    /// The position at the end of the backlog.
    position: FeedPosition,
    /// The snapshot that the first connection has yet to send, with a feed that extends the recording meanwhile.
    full_sync: Option<(FullSync, Feed)>,
    backlog: Backlog,
    memory: MemoryPart,
}

/// The bytes of a stream between two offsets.
#[derive(Debug, Default)]
struct Backlog {
    start: u64,
    end: u64,
    pieces: VecDeque<Bytes>,
    /// The bytes that were discarded from the first piece, and are freed only with it.
    trimmed: usize,
}

impl Backlog {
    /// The memory of the pieces, in bytes.
    fn bytes(&self) -> usize {
        (self.end - self.start) as usize + self.trimmed
    }

    fn push(&mut self, piece: Bytes) {
        self.end += piece.len() as u64;
        self.pieces.push_back(piece);
    }

    /// Discards the bytes before `offset`.
    fn trim(&mut self, offset: u64) {
        while let Some(first) = self.pieces.front_mut()
            && self.start < offset
        {
            let bytes = usize::try_from(offset - self.start).unwrap_or(usize::MAX).min(first.len());
            first.advance(bytes);
            self.start += bytes as u64;
            self.trimmed += bytes;
            if first.is_empty() {
                self.pieces.pop_front();
                self.trimmed = 0;
            }
        }
    }
}

impl ReplicaStream {
    /// How long after its connection a stream can still be continued.
    pub const RESUME_TIMEOUT: Duration = Duration::from_secs(10 * 60);

    /// Begins a stream with a snapshot of the database.
    ///
    /// # Errors
    /// If the changes cannot be recorded, or the snapshot cannot begin.
    #[meridian_rt::boxed]
    pub async fn begin(
        router: Arc<Router>,
        database: DatabaseId,
        dialect: Dialect,
        memory: Box<dyn StreamMemory>,
    ) -> Result<ReplicaStream, FeedFailure> {
        let (snapshot, position) = FullSync::begin(&router, database, dialect, KEEP).await?;
        let mut memory = MemoryPart::new(memory);
        let feed =
            Feed::resume(Arc::clone(&router), database, position.clone(), dialect, KEEP).charging(&memory);
        let id = random_id();
        memory.hold(snapshot.buffer_bytes());
        let full_sync = Some((snapshot, feed));
        Ok(ReplicaStream {
            id,
            router,
            database,
            dialect,
            position,
            full_sync,
            backlog: Backlog::default(),
            memory,
        })
    }

    /// Prepares the stream to wait for another connection. `None` if it keeps too much for that.
    pub fn suspend(mut self) -> Option<ReplicaStream> {
        self.memory.hold(self.backlog.bytes());
        (self.full_sync.is_none() && self.backlog.bytes() <= ASSURED_BYTES).then_some(self)
    }

    /// A feed that continues at the end of the backlog.
    fn resume_feed(&self) -> Feed {
        Feed::resume(Arc::clone(&self.router), self.database, self.position.clone(), self.dialect, KEEP)
            .charging(&self.memory)
    }

    /// The replication id.
    pub fn id(&self) -> &str {
        &self.id
    }

    /// Makes the next connection continue at `point`. Returns false, and changes nothing, if the stream cannot.
    pub fn continue_at(&mut self, point: &ReplicationPoint) -> bool {
        let fits = point.id == self.id
            && self.full_sync.is_none()
            && (self.backlog.start..=self.backlog.end).contains(&point.offset);
        if fits {
            self.backlog.trim(point.offset);
        }
        fits
    }

    /// The reply to PSYNC.
    pub fn reply(&self) -> String {
        match &self.full_sync {
            Some((snapshot, _)) => format!("+FULLRESYNC {} 0\r\n{}", self.id, snapshot.head()),
            None => format!("+CONTINUE {}\r\n", self.id),
        }
    }

    /// Sends everything after the [reply](ReplicaStream::reply), until the link fails. After that, or after the future is
    /// dropped, another connection may continue the stream, except after a [`FeedFailure::Gap`].
    pub async fn serve(&mut self, sink: &mut impl ReplicaSink, acks: Acks) -> LinkError {
        let Err(error) = self.try_serve(sink, acks).await;
        error
    }

    async fn try_serve(
        &mut self,
        sink: &mut impl ReplicaSink,
        mut acks: Acks,
    ) -> Result<std::convert::Infallible, LinkError> {
        let mut feed = match self.full_sync.take() {
            Some((snapshot, feed)) => {
                snapshot.send(sink).await?;
                loaded(&mut acks).await?;
                feed
            }
            None => self.resume_feed(),
        };
        for piece in &self.backlog.pieces {
            send(sink, piece).await?;
        }
        let mut heard = Instant::now();
        let mut pings = interval(PING_INTERVAL);
        let mut asked_at = 0;
        let mut awaits_memory = false;
        pings.set_missed_tick_behavior(MissedTickBehavior::Delay);
        loop {
            self.memory.hold(self.backlog.bytes());
            awaits_memory = awaits_memory && !self.memory.has_room();
            let unacknowledged = self.backlog.end - self.backlog.start;
            let has_room = unacknowledged < UNACKNOWLEDGED_BYTES;
            let should_ask = unacknowledged >= UNACKNOWLEDGED_BYTES / 2 && self.backlog.start >= asked_at;
            let piece = tokio::select! {
                biased;
                acknowledged = acks.changed() => {
                    acknowledged.map_err(|_| io::Error::from(io::ErrorKind::UnexpectedEof))?;
                    self.backlog.trim(acks.borrow_and_update().unwrap_or(0));
                    heard = Instant::now();
                    continue;
                }
                () = sleep_until(heard + LINK_TIMEOUT) => return Err(timed_out("acknowledge").into()),
                // A replica acknowledges only once a second by itself.
                () = async {}, if should_ask => {
                    asked_at = self.backlog.end;
                    Bytes::from_static(GETACK)
                }
                _ = pings.tick(), if has_room => match feed.failure(FEED_TIMEOUT) {
                    Some(reason) => return Err(FeedFailure::Unavailable(reason.to_owned()).into()),
                    None => Bytes::from_static(PING),
                },
                commands = feed.next(), if has_room && !awaits_memory => {
                    let commands = commands?;
                    if self.backlog.bytes() + commands.len() > ASSURED_BYTES && !self.memory.has_room() {
                        // The nodes keep the changes, once for all replicas.
                        (feed, awaits_memory) = (self.resume_feed(), true);
                        continue;
                    }
                    self.position = feed.position().clone();
                    commands
                }
            };
            if !piece.is_empty() {
                self.backlog.push(piece.clone());
                self.memory.hold(self.backlog.bytes());
                send(sink, &piece).await?;
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_backlog_is_trimmed_to_the_byte_and_never_beyond_its_end() {
        let mut backlog = Backlog::default();
        for piece in ["abc", "defg"].into_iter() {
            backlog.push(piece.into());
        }
        for offset in [4, 2] {
            backlog.trim(offset);
            assert_eq!((backlog.start, Vec::from(backlog.pieces.clone()).concat()), (4, b"efg".to_vec()));
        }
        backlog.trim(u64::MAX);
        assert_eq!((backlog.start, backlog.end, backlog.pieces.len()), (7, 7, 0));
    }
}

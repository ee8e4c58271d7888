//! The messages between a proxy and the indexes of a shard.

use std::time::Duration;

use bytes::Bytes;
use meridian_command::{EngineCommand, ReplyError, search::CatalogStamp, wire};

use crate::{Request, Stage, Value, WordCounts};

/// Lists in a reply nest at most this deep.
const DEPTH_MAX: usize = 16;

/// A question to a shard. The numbers are sent, so they are never reused.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Operation {
    /// The encoded catalog. The arguments are JSON paths to check.
    Catalog = 0,
    /// These five have the arguments of their commands.
    Search = 1,
    Aggregate = 2,
    Hybrid = 3,
    TagValues = 4,
    Info = 5,
    /// Like `Info`, without waiting for the index.
    Status = 6,
    /// Some keys of an index's documents, and then whether there are more.
    Keys = 7,
    /// Only the [`IndexPoint`], without waiting for the index.
    Version = 8,
    /// The [`WordCounts`] of a query. The number of its operation follows its arguments.
    CountWords = 9,
}

/// How a shard runs a request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct QueryOptions {
    /// How long the shard may work on it.
    pub time_max: Duration,
    /// If it is not 0, [`Operation::CountWords`] begins to watch the documents, and its [`IndexPoint::version`] names that watch.
    /// An operation that names one fails with [`ShardReply::CHANGED`] if its result may have differed at any time since.
    pub watch: u64,
    pub stage: Stage,
}

impl QueryOptions {
    fn encode(self, out: &mut Vec<u8>) {
        let numbers = [self.time_max.as_millis() as u64, self.watch, self.stage as u64];
        out.extend_from_slice(numbers.map(u64::to_le_bytes).as_flattened());
    }

    fn decode(bytes: &[u8]) -> Option<QueryOptions> {
        let [time_ms, watch, stage] = bytes.as_chunks::<8>().0.first_chunk()?.map(u64::from_le_bytes);
        let stage = [Stage::Whole, Stage::Keys, Stage::Page].into_iter().find(|one| *one as u64 == stage)?;
        Some(QueryOptions { time_max: Duration::from_millis(time_ms), watch, stage })
    }
}

/// The arguments of `QUERY-INDEX`: `operation u8` with the word counts, the number of prefixes (u32, little endian) with the
/// options, those prefixes, and the arguments.
#[derive(Clone, Copy, Debug)]
pub struct ShardRequest<'a> {
    pub operation: Operation,
    /// The user may access all keys under these prefixes.
    pub permitted: &'a [&'a [u8]],
    pub args: &'a [&'a [u8]],
    pub word_counts: WordCounts<'a>,
    pub options: QueryOptions,
}

impl<'a> ShardRequest<'a> {
    /// Encodes it as a record.
    pub fn record(&self) -> Bytes {
        let first = [&[self.operation as u8], self.word_counts.0.as_flattened()].concat();
        let mut second = (self.permitted.len() as u32).to_le_bytes().to_vec();
        self.options.encode(&mut second);
        let head: [&[u8]; 2] = [&first, &second];
        wire::record(EngineCommand::QueryIndex, &[&head, self.permitted, self.args].concat())
    }

    pub fn decode(args: &'a [&'a [u8]]) -> Option<ShardRequest<'a>> {
        use Operation as O;
        let [[number, sums @ ..], second, rest @ ..] = args else { return None };
        let all = [
            O::Catalog,
            O::Search,
            O::Aggregate,
            O::Hybrid,
            O::TagValues,
            O::Info,
            O::Status,
            O::Keys,
            O::Version,
            O::CountWords,
        ];
        let (count, options) = second.split_first_chunk()?;
        let (permitted, args) = rest.split_at_checked(u32::from_le_bytes(*count) as usize)?;
        Some(ShardRequest {
            operation: *all.get(usize::from(*number))?,
            permitted,
            args,
            word_counts: WordCounts(sums.as_chunks().0),
            options: QueryOptions::decode(options)?,
        })
    }

    /// Parses its query, if its operation has one.
    ///
    /// # Errors
    /// The reply to the command.
    pub fn query(&self) -> Result<Option<Request<'a>>, ReplyError> {
        let (number, args) = match (self.operation, self.args) {
            (Operation::CountWords, [args @ .., [number]]) => (*number, args),
            (operation, args) => (operation as u8, args),
        };
        let operation = [Operation::Search, Operation::Aggregate, Operation::Hybrid]
            .into_iter()
            .find(|one| *one as u8 == number);
        let stage = self.options.stage;
        operation
            .map(|operation| {
                Ok(Request { word_counts: self.word_counts, ..Request::parse(operation, args)?.at(stage) })
            })
            .transpose()
    }
}

/// The state of an index's documents from which a shard has answered.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct IndexPoint {
    /// It differs after any write to a document, and between replicas.
    pub version: u64,
    /// The shard's time, in Unix milliseconds.
    pub now_ms: u64,
    /// The next expiry of a document or a field, in Unix milliseconds.
    pub due_ms: u64,
    /// The [name](IndexPoint::name_of) of the database's oldest prepared transaction just after that state; zeros for none.
    pub lock: [u64; 2],
}

impl IndexPoint {
    /// Tells an attempt of a transaction from all others.
    pub fn name_of(id: wire::TransactionId) -> [u64; 2] {
        [id.number, id.expires_ms]
    }

    fn encode(self, out: &mut Vec<u8>) {
        let numbers = [self.version, self.now_ms, self.due_ms, self.lock[0], self.lock[1]];
        out.extend_from_slice(numbers.map(u64::to_le_bytes).as_flattened());
    }

    fn decode(bytes: &[u8]) -> Option<(IndexPoint, &[u8])> {
        let numbers: &[[u8; 8]; 5] = bytes.as_chunks().0.first_chunk()?;
        let [version, now_ms, due_ms, lock @ ..] = numbers.map(u64::from_le_bytes);
        Some((IndexPoint { version, now_ms, due_ms, lock }, &bytes[size_of_val(numbers)..]))
    }
}

/// A shard's answer. It counts only if all shards name the same catalog.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ShardReply {
    /// The result, and the units of work and the bytes that merging may take.
    Done(Value, (u64, usize)),
    NoIndex,
    Refused(ReplyError),
    /// The proxy asks again until its deadline, and then reports this error.
    Later(ReplyError),
}

impl ShardReply {
    /// The error of [`ShardReply::Later`] after a [watched](QueryOptions::watch) change.
    pub const CHANGED: ReplyError = ReplyError::new("TRYAGAIN The result of the query keeps changing");

    /// Encodes it as one reply of a batch. Links take it for a bulk string.
    pub fn encode(self, stamp: CatalogStamp, point: IndexPoint) -> Vec<u8> {
        let (kind, value) = match self {
            ShardReply::Done(value, (work, bytes)) => {
                (0, Value::List(vec![value, Value::Number(work as f64), bytes.into()]))
            }
            ShardReply::NoIndex => (1, Value::Null),
            ShardReply::Refused(error) => (2, error.line().into()),
            ShardReply::Later(error) => (3, error.line().into()),
        };
        let mut out = Vec::with_capacity(256);
        out.extend([b'$', kind].iter().chain(&stamp));
        point.encode(&mut out);
        value.encode(&mut out);
        out
    }

    /// # Errors
    /// The error that a link has put in its place.
    pub fn decode(reply: &[u8]) -> Result<(CatalogStamp, IndexPoint, ShardReply), ReplyError> {
        let decode = |kind: u8, rest: &[u8]| {
            let (stamp, rest) = rest.split_first_chunk()?;
            let (point, rest) = IndexPoint::decode(rest)?;
            let reply = match (kind, Value::decode(&mut Bytes::copy_from_slice(rest), DEPTH_MAX)?) {
                (0, value) => {
                    let [value, work, bytes] = value.into_array()?;
                    ShardReply::Done(value, (work.number()? as u64, bytes.number()? as usize))
                }
                (1, _) => ShardReply::NoIndex,
                (2, Value::Text(line)) => ShardReply::Refused(ReplyError::from_bytes(line.into())),
                (3, Value::Text(line)) => ShardReply::Later(ReplyError::from_bytes(line.into())),
                _ => return None,
            };
            Some((*stamp, point, reply))
        };
        match reply {
            [b'$', kind, rest @ ..] => decode(*kind, rest).ok_or(ReplyError::INTERNAL_MALFORMED),
            [b'-', line @ ..] => Err(ReplyError::from_bytes(line.to_vec())),
            _ => Err(ReplyError::INTERNAL_MALFORMED),
        }
    }
}

//! Defines the master's side of a replication link, apart from the source of its stream: the replica's requests, its
//! acknowledgements, and the timeouts.

use std::{io, time::Duration};

use meridian_command::{ReplyError, number::parse_i64};
use meridian_engine::Dialect;
use meridian_rt::random;
use tokio::{sync::watch, time::timeout};

use crate::FeedFailure;

/// How often an idle link carries a PING. A replica gives up after its `repl-timeout`.
pub const PING_INTERVAL: Duration = Duration::from_secs(1);
/// How long a replica may neither read nor acknowledge, like `repl-timeout` in Redis.
pub const LINK_TIMEOUT: Duration = Duration::from_secs(60);
/// How long a replica may take to load a snapshot.
const LOAD_TIMEOUT: Duration = Duration::from_secs(3600);
/// The most bytes that are handed to a sink at once.
const WRITE_BYTES: usize = 256 << 10;
/// The longest address that a replica may announce.
const ADDRESS_BYTES_MAX: usize = 255;

/// The command that keeps an idle link alive.
pub const PING: &[u8] = b"*1\r\n$4\r\nPING\r\n";
/// The command that asks a replica for its offset.
pub const GETACK: &[u8] = b"*3\r\n$8\r\nREPLCONF\r\n$6\r\nGETACK\r\n$1\r\n*\r\n";

/// Why a link has ended.
#[derive(Debug, thiserror::Error)]
pub enum LinkError {
    /// The connection has failed or timed out. The replica may continue on another.
    #[error(transparent)]
    Connection(#[from] io::Error),
    /// The changes or the snapshot cannot be read.
    #[error(transparent)]
    Feed(#[from] FeedFailure),
}

/// The sending half of a replica's connection.
pub trait ReplicaSink: Send {
    /// Writes all of `bytes`, and waits while the replica does not read.
    fn write(&mut self, bytes: &[u8]) -> impl Future<Output = io::Result<()>> + Send;
}

/// The offset that a replica has acknowledged last; `None` before the first acknowledgement on this connection.
pub type Acks = watch::Receiver<Option<u64>>;

/// A point in the history of a Redis: `master_replid` and `master_repl_offset` of its INFO.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ReplicationPoint {
    /// 40 hexadecimal digits.
    pub id: String,
    /// The bytes of the replication stream so far.
    pub offset: u64,
}

impl ReplicationPoint {
    /// Reads the arguments of PSYNC. `None` if they ask for a full sync.
    ///
    /// # Errors
    /// If the offset is not a number, or there are other arguments.
    pub fn of_psync(args: &[&[u8]]) -> Result<Option<ReplicationPoint>, ReplyError> {
        let [id, next] = args else { return Err(ReplyError::SYNTAX) };
        // The argument names the first byte that the replica lacks, counted from 1.
        let next = parse_i64(next).ok_or(ReplyError::NOT_AN_INTEGER)?;
        let offset =
            if id.len() == 40 { u64::try_from(next).ok().and_then(|next| next.checked_sub(1)) } else { None };
        Ok(offset.map(|offset| ReplicationPoint { id: String::from_utf8_lossy(id).into_owned(), offset }))
    }
}

/// The options that a replica, or a program that fetches a snapshot, has set with REPLCONF.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ReplicaConfig {
    /// It accepts a snapshot that ends with a mark instead of starting with its length.
    pub takes_mark: bool,
    /// It wants only functions, no keys.
    pub wants_only_functions: bool,
    /// The port of its own clients; 0 if it has named none.
    pub port: u16,
    /// The host that it announces instead of its connection's.
    pub host: Option<String>,
    /// Only Valkey states its version.
    is_valkey: bool,
}

impl ReplicaConfig {
    /// Applies the arguments of REPLCONF. Returns the offset of an acknowledgement, which gets no reply.
    ///
    /// # Errors
    /// The reply for a malformed or unknown option.
    pub fn apply(&mut self, args: &[&[u8]]) -> Result<Option<u64>, ReplyError> {
        if !args.len().is_multiple_of(2) {
            return Err(ReplyError::SYNTAX);
        }
        for pair in args.as_chunks::<2>().0 {
            let number = || parse_i64(pair[1]).and_then(|number| u64::try_from(number).ok());
            match (pair[0].to_ascii_lowercase().as_slice(), pair[1]) {
                (b"ack", _) => return number().map(Some).ok_or(ReplyError::NOT_AN_INTEGER),
                (b"listening-port", _) => {
                    self.port =
                        number().and_then(|port| port.try_into().ok()).ok_or(ReplyError::NOT_AN_INTEGER)?;
                }
                (b"ip-address", host) => {
                    // INFO prints it.
                    let is_part = |byte: &u8| byte.is_ascii_alphanumeric() || b".:-_".contains(byte);
                    if host.len() > ADDRESS_BYTES_MAX || !host.iter().all(is_part) {
                        return Err(ReplyError::new(
                            "ERR REPLCONF ip-address is not a host name or an address",
                        ));
                    }
                    self.host = Some(String::from_utf8_lossy(host).into_owned());
                }
                (b"capa", capability) => self.takes_mark |= capability.eq_ignore_ascii_case(b"eof"),
                (b"rdb-filter-only", kind) => self.wants_only_functions = kind == b"functions",
                (b"version", _) => self.is_valkey = true,
                (b"rdb-only" | b"rdb-no-compress" | b"rdb-no-checksum", _) => {}
                _ => return Err(ReplyError::new("ERR Unrecognized REPLCONF option")),
            }
        }
        Ok(None)
    }

    /// The kind of server that the replica is.
    pub fn dialect(&self) -> Dialect {
        if self.is_valkey { Dialect::Valkey } else { Dialect::Redis }
    }
}

/// 40 random hexadecimal digits: a replication id, or the mark at the end of a snapshot.
pub fn random_id() -> String {
    format!("{:032x}{:08x}", random::next_u128(), random::next_u64() as u32)
}

/// The error for a replica that has not done `activity` in time.
pub fn timed_out(activity: &str) -> io::Error {
    io::Error::new(io::ErrorKind::TimedOut, format!("timed out waiting for the replica to {activity}"))
}

/// Writes in pieces, each within the link's timeout.
pub async fn send(sink: &mut impl ReplicaSink, bytes: &[u8]) -> io::Result<()> {
    for piece in bytes.chunks(WRITE_BYTES) {
        timeout(LINK_TIMEOUT, sink.write(piece)).await.map_err(|_| timed_out("read"))??;
    }
    Ok(())
}

/// Waits until a replica has loaded its snapshot. It finds the mark only at the end of a read, so nothing may follow earlier.
pub async fn loaded(acks: &mut Acks) -> io::Result<()> {
    let first = timeout(LOAD_TIMEOUT, acks.wait_for(Option::is_some)).await;
    first
        .map_err(|_| timed_out("load the snapshot"))?
        .map(drop)
        .map_err(|_| io::ErrorKind::UnexpectedEof.into())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn words(text: &str) -> Vec<&[u8]> {
        text.split(' ').map(str::as_bytes).collect()
    }

    #[test]
    fn the_handshakes_of_redis_and_valkey_are_understood_and_bad_options_are_refused() {
        let mut config = ReplicaConfig::default();
        for option in
            ["listening-port 6380", "ip-address db-1.example", "capa eof capa psync2 capa rdb-channel-repl"]
        {
            assert_eq!(config.apply(&words(option)), Ok(None));
        }
        assert_eq!((config.port, config.takes_mark, config.dialect()), (6380, true, Dialect::Redis));
        assert_eq!(config.apply(&words("ACK 17 FACK 0")), Ok(Some(17)));
        assert_eq!((config.apply(&words("version 9.1.0")), config.dialect()), (Ok(None), Dialect::Valkey));
        for wrong in ["capa", "listening-port 70000", "ack -1", "ip-address a\r\nrole:slave", "nope 1"] {
            assert!(config.apply(&words(wrong)).is_err(), "{wrong}");
        }
        assert_eq!(config.host.as_deref(), Some("db-1.example"));
    }

    #[test]
    fn psync_names_the_byte_after_the_replicas_offset() {
        let id = random_id();
        let point = |text: &str| ReplicationPoint::of_psync(&words(text));
        assert_eq!(point(&format!("{id} 1")), Ok(Some(ReplicationPoint { id: id.clone(), offset: 0 })));
        assert_eq!((point("? -1"), point(&format!("{id} 0"))), (Ok(None), Ok(None)));
        assert!(point("? x").is_err() && point(&format!("{id} 1 FAILOVER")).is_err());
    }
}

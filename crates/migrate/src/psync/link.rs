//! The replica's side of PSYNC: copies one server's snapshot and stream from the socket into the spool.
//!
//! The link reads all the time, also while the database loads the snapshot, so that the source's buffer limit does not
//! end it.

use std::{
    io,
    sync::atomic::Ordering::Relaxed,
    time::{Duration, Instant},
};

use bytes::{Buf, Bytes, BytesMut};
use meridian_client::ServerAddress;
use meridian_resp::write_command;
use meridian_rt::{Backoff, Retry};

use super::{Stream, spool::StreamSpool};
use crate::{
    MigrateEvent, MigrateReporter,
    error::{MigrateError, Result},
    loss::check_no_loss,
    source::{Source, SourceNode, StreamPoint},
    target::TargetKeys,
    worker::StopSignal,
};

/// A master sends a PING every 10 seconds by default, and its replicas give up after this long.
const SILENCE_TIMEOUT: Duration = Duration::from_secs(60);
/// How long a read waits before the link turns to its other duties.
const READ_SLICE: Duration = Duration::from_millis(50);
/// The link acknowledges a new offset after the shorter interval, and repeats it after the longer.
const ACK_INTERVALS: [Duration; 2] = [Duration::from_millis(50), Duration::from_secs(1)];
const RECONNECT_BACKOFF: Backoff = Backoff::new(Duration::from_millis(10), Duration::from_secs(1));
const LINE_BYTES_MAX: usize = 1024;
/// The length of a replication id, and of the mark that ends a snapshot of unknown length.
const ID_BYTES: usize = 40;
/// The version whose snapshots can be read. Valkey sends no expiring hash fields to a replica that names none.
const VALKEY_VERSION: &str = "9.0.0";

/// Decides whether a new copy may replace the keys that the database has.
#[derive(Clone)]
pub(crate) struct CopyGuard {
    pub(crate) target: TargetKeys,
    pub(crate) reporter: MigrateReporter,
    /// The operator has asked for the first copy of each stream.
    pub(crate) is_asked: bool,
}

impl CopyGuard {
    fn check(&self, stream: &Stream, source: &Source, server: &ServerAddress) -> Result<()> {
        let is_first = stream.copies.load(Relaxed) == 0;
        let copied = self.target.key_counts()?.iter().sum();
        if copied == 0 || self.is_asked && is_first {
            return Ok(());
        }
        check_no_loss(&mut source.client()?, copied, |master| master == server)?;
        if stream.applied.lock().is_some() {
            (self.reporter)(MigrateEvent::Note(format!(
                "{server} cannot continue its stream: a new copy replaces its keys"
            )));
        }
        Ok(())
    }
}

/// Keeps the link up until it is stopped, or the spool fails.
pub(super) fn keep(stream: &Stream, source: &Source, guard: &CopyGuard, stop: &StopSignal) -> Result<()> {
    let mut retry = Retry::forever(RECONNECT_BACKOFF);
    loop {
        let begun = Instant::now();
        match connect(stream, source).and_then(|node| Link::new(node, stream, stop).run(source, guard)) {
            Ok(()) => {}
            Err(error) if error.is_transient() => stream.link_problem.set(&error),
            Err(error) => return Err(error),
        }
        if begun.elapsed() > ACK_INTERVALS[1] {
            retry.reset();
        }
        stop.wait(&mut retry)?;
    }
}

/// Connects to the server that has the stream's slots now.
fn connect(stream: &Stream, source: &Source) -> Result<SourceNode> {
    let server = source.servers()?.into_iter().find(|server| server.slots == stream.slots);
    let server = server.ok_or_else(|| MigrateError::server(source.name(), "its slots have moved"))?;
    stream.address.lock().clone_from(&server.address);
    let mut node = source.node(&server.address)?;
    // As for a Redis, a master that refuses these options can still serve a replica.
    drop(node.try_call(&["REPLCONF", "capa", "eof", "capa", "psync2"])?);
    if source.version.is_valkey {
        drop(node.try_call(&["REPLCONF", "version", VALKEY_VERSION])?);
    }
    Ok(node)
}

struct Link<'l> {
    node: SourceNode,
    stream: &'l Stream,
    spool: &'l StreamSpool,
    stop: &'l StopSignal,
    unread: BytesMut,
    heard: Instant,
}

impl<'l> Link<'l> {
    fn new(node: SourceNode, stream: &'l Stream, stop: &'l StopSignal) -> Link<'l> {
        Link { node, stream, spool: &stream.spool, stop, unread: BytesMut::new(), heard: Instant::now() }
    }

    /// Returns `Ok` if the spool was cleared, so that a full sync is needed.
    fn run(mut self, source: &Source, guard: &CopyGuard) -> Result<()> {
        let (mut generation, end) = self.spool.end();
        match &end {
            Some(end) => self.send(&["PSYNC", &end.replication_id, &(end.offset + 1).to_string()])?,
            None => self.send(&["PSYNC", "?", "-1"])?,
        }
        let line = self.line()?;
        match line.split(' ').collect::<Vec<_>>()[..] {
            ["+CONTINUE"] if end.is_some() => {}
            ["+CONTINUE", replication_id] if end.is_some() && replication_id.len() == ID_BYTES => {
                self.spool.continue_as(generation, replication_id).map_err(self.on_disk())?;
            }
            ["+FULLRESYNC", replication_id, offset] if replication_id.len() == ID_BYTES => {
                let offset = offset.parse().map_err(|_| self.refused(&line))?;
                guard.check(self.stream, source, &self.node.address)?;
                self.stream.link_problem.clear();
                generation = self.spool.clear().map_err(self.on_disk())?;
                self.receive_snapshot()?;
                let point = StreamPoint { replication_id: replication_id.to_owned(), offset };
                self.spool.begin(generation, &point, true).map_err(self.on_disk())?;
            }
            _ => return Err(self.refused(&line)),
        }
        self.stream.link_problem.clear();
        self.receive_stream(generation)
    }

    fn receive_snapshot(&mut self) -> Result<()> {
        let line = self.line()?;
        let mut file = self.spool.create_snapshot().map_err(self.on_disk())?;
        if let Some(mark) = line.strip_prefix("$EOF:").filter(|mark| mark.len() == ID_BYTES) {
            // The master sends nothing after the mark until the replica has acknowledged.
            while !self.unread.ends_with(mark.as_bytes()) {
                if self.unread.len() > ID_BYTES {
                    file.append(&self.unread.split_to(self.unread.len() - ID_BYTES))
                        .map_err(self.on_disk())?;
                }
                self.fill()?;
            }
            let rest = self.unread.split();
            file.append(&rest[..rest.len() - ID_BYTES]).map_err(self.on_disk())?;
        } else {
            let length = line.strip_prefix('$').and_then(|length| length.parse::<usize>().ok());
            let mut left = length.ok_or_else(|| self.refused(&line))?;
            while left > 0 {
                if self.unread.is_empty() {
                    self.fill()?;
                }
                let bytes = self.unread.split_to(self.unread.len().min(left));
                file.append(&bytes).map_err(self.on_disk())?;
                left -= bytes.len();
            }
        }
        file.sync().map_err(self.on_disk())
    }

    fn receive_stream(&mut self, generation: u64) -> Result<()> {
        let mut acknowledged: Option<(u64, Instant)> = None;
        let mut bytes = self.unread.split().freeze();
        loop {
            if !bytes.is_empty() && !self.spool.append(generation, &bytes).map_err(self.on_disk())? {
                return Ok(());
            }
            // The link counts for WAIT at the source, so it acknowledges only writes that the database has committed.
            // FAILOVER would promote a link that has acknowledged the last byte, and WAIT adds bytes after its write. Only a
            // shutdown waits for the last one.
            let withheld = u64::from(!self.stream.is_shutting_down.load(Relaxed));
            let applied = self.stream.applied_offset().unwrap_or(0).saturating_sub(withheld);
            if acknowledged
                .is_none_or(|(offset, at)| at.elapsed() >= ACK_INTERVALS[usize::from(offset == applied)])
            {
                self.send(&["REPLCONF", "ACK", &applied.to_string()])?;
                acknowledged = Some((applied, Instant::now()));
            }
            if self.spool.end().0 != generation {
                return Ok(());
            }
            bytes = if self.spool.is_full() {
                self.stream
                    .link_problem
                    .set(&"the migration's spool is full: the source may end the link; raise --spool");
                self.stop.sleep(READ_SLICE)?;
                self.stream.link_problem.clear();
                self.heard = Instant::now();
                Bytes::new()
            } else {
                self.receive()?
            };
        }
    }

    /// The next line that is not empty. A master sends empty ones while it prepares a snapshot.
    fn line(&mut self) -> Result<String> {
        loop {
            let Some(end) = self.unread.iter().position(|byte| *byte == b'\n') else {
                if self.unread.len() > LINE_BYTES_MAX {
                    return Err(self.refused("a line is too long"));
                }
                self.fill()?;
                continue;
            };
            let line = String::from_utf8_lossy(self.unread[..end].trim_ascii_end()).into_owned();
            self.unread.advance(end + 1);
            if !line.is_empty() {
                return Ok(line);
            }
        }
    }

    fn fill(&mut self) -> Result<()> {
        let bytes = self.receive()?;
        self.unread.extend_from_slice(&bytes);
        Ok(())
    }

    /// The bytes that arrive within a short time.
    fn receive(&mut self) -> Result<Bytes> {
        self.stop.check()?;
        match self.node.connection.read_raw(READ_SLICE).map_err(|error| self.node.broken(&error))? {
            Some(bytes) => {
                self.heard = Instant::now();
                Ok(bytes)
            }
            None if self.heard.elapsed() < SILENCE_TIMEOUT => Ok(Bytes::new()),
            None => Err(MigrateError::server(&self.node.address, "it has sent nothing for a minute")),
        }
    }

    fn send(&mut self, words: &[&str]) -> Result<()> {
        let mut command = Vec::new();
        write_command(&mut command, words.iter().map(|word| word.as_bytes()));
        self.node.connection.write(&command).map_err(|error| self.node.broken(&error))
    }

    fn refused(&self, line: &str) -> MigrateError {
        MigrateError::server(&self.node.address, format!("PSYNC: {}", line.trim_start_matches('-')))
    }

    fn on_disk(&self) -> impl Fn(io::Error) -> MigrateError + use<'l> {
        MigrateError::file(self.spool.folder())
    }
}

//! `meridian import`: brings data in from a snapshot file, or from a server that runs.
//!
//! Both give keys as payloads of DUMP, which RESTORE takes: nothing of a value is lost or understood on the way. A server is read
//! with SCAN, so keys that change meanwhile may arrive as they were before or after.

mod client;
mod source;

use std::time::{SystemTime, UNIX_EPOCH};

use meridian_command::ReplyError;
use meridian_engine::RdbItem;
use meridian_resp::Value;

use crate::{failure::Failure, output, progress::Progress};
use client::{Client, Url};
use source::Source;

/// What is sent before replies are read.
const BATCH_BYTES: usize = 1 << 20;
const BATCH_COMMANDS: usize = 500;

/// How a server refuses a payload, which is no reason to leave out the keys behind it.
const UNKNOWN_VALUE: [ReplyError; 2] = [ReplyError::PAYLOAD, ReplyError::PAYLOAD_FOOTER];

#[derive(Debug, clap::Args)]
pub(crate) struct Arguments {
    /// Snapshot file (.rdb) of Redis or Valkey 4 to 9, or the address of a server: redis://user:password@host:port
    #[arg(value_name = "FILE|URL")]
    from: String,
    /// Where the data goes. With user and password of a database, it goes to that one
    #[arg(
        long,
        value_name = "URL",
        default_value = "redis://127.0.0.1:6379",
        env = "REDIS_URL",
        hide_env_values = true
    )]
    to: Url,
    /// Overwrite keys that exist. Without it, they stay as they are
    #[arg(long)]
    replace: bool,
    /// File with the certificates of authorities (CA) that are trusted with rediss://
    #[arg(long, value_name = "FILE", default_value = "/etc/ssl/certs/ca-certificates.crt")]
    ca: std::path::PathBuf,
}

pub(crate) fn run(arguments: &Arguments) -> Result<(), Failure> {
    let mut source = Source::open(&arguments.from, &arguments.ca)?;
    let target = Client::connect(&arguments.to, &arguments.ca)?;
    let mut import = Import {
        target,
        replace: arguments.replace,
        batch: Vec::new(),
        bytes: 0,
        counts: Counts::default(),
        refused: None,
        progress: Progress::new(),
    };
    let result = import.take_all(&mut source);
    let Import { counts: Counts { keys, existing, expired, libraries }, refused, progress, .. } = import;
    drop(progress);
    let mut said = format!("{keys} keys imported");
    for (count, what) in [(libraries, "libraries of functions"), (expired, "had expired")] {
        if count > 0 {
            said += &format!(", {count} {what}");
        }
    }
    if existing > 0 {
        said += &format!(", {existing} exist already and stay as they are (--replace overwrites them)");
    }
    output::print(&(said + "\n"))?;
    result?;
    match refused {
        None => Ok(()),
        Some(Refused { count, first, why }) => {
            let first = first.escape_ascii();
            Err(Failure::running(format!("{count} keys are not taken. The first is \"{first}\": {why}")))
        }
    }
}

#[derive(Debug, Default)]
struct Counts {
    keys: u64,
    existing: u64,
    expired: u64,
    libraries: u64,
}

/// Keys with values that the target does not know.
#[derive(Debug)]
struct Refused {
    count: u64,
    first: Vec<u8>,
    why: String,
}

struct Import {
    target: Client,
    replace: bool,
    /// Names of what was sent and is not answered yet.
    batch: Vec<Vec<u8>>,
    bytes: usize,
    counts: Counts,
    refused: Option<Refused>,
    progress: Progress,
}

impl Import {
    fn take_all(&mut self, source: &mut Source) -> Result<(), Failure> {
        while let Some(item) = source.next_item()? {
            match item {
                RdbItem::Database(number) => {
                    self.settle()?;
                    self.target.ask(&[b"SELECT", number.to_string().as_bytes()])?;
                }
                RdbItem::Library(text) => {
                    self.settle()?;
                    self.target.ask(&[b"FUNCTION", b"LOAD", b"REPLACE", &text])?;
                    self.counts.libraries += 1;
                }
                RdbItem::Key { key, payload, expires_at } => self.restore(key, &payload, expires_at)?,
                RdbItem::Piece { .. } => unreachable!("a source reads whole keys"),
            }
            let keys = self.counts.keys;
            self.progress.show(|| {
                let part = source.part().map(|part| format!("{:.0} %, ", part * 100.0)).unwrap_or_default();
                format!("{part}{keys} keys")
            });
        }
        self.settle()
    }

    fn restore(&mut self, key: Vec<u8>, payload: &[u8], expires_at: Option<u64>) -> Result<(), Failure> {
        if expires_at.is_some_and(|at| at <= now_ms()) {
            self.counts.expired += 1;
            return Ok(());
        }
        let time = expires_at.unwrap_or(0).to_string();
        let mut words: Vec<&[u8]> = vec![b"RESTORE", &key, time.as_bytes(), payload, b"ABSTTL"];
        if self.replace {
            words.push(b"REPLACE");
        }
        self.target.send(&words)?;
        self.bytes += payload.len();
        self.batch.push(key);
        if self.bytes >= BATCH_BYTES || self.batch.len() >= BATCH_COMMANDS { self.settle() } else { Ok(()) }
    }

    /// Reads the replies to what was sent.
    fn settle(&mut self) -> Result<(), Failure> {
        self.bytes = 0;
        for key in std::mem::take(&mut self.batch) {
            match self.target.read()? {
                Value::Error(text) if text.starts_with("BUSYKEY") => self.counts.existing += 1,
                Value::Error(why) if UNKNOWN_VALUE.iter().any(|known| known.text() == why) => {
                    self.refused.get_or_insert(Refused { count: 0, first: key, why }).count += 1;
                }
                Value::Error(text) => {
                    let key = key.escape_ascii();
                    return Err(Failure::running(format!("the key \"{key}\" is not taken: {text}")));
                }
                _ => self.counts.keys += 1,
            }
        }
        Ok(())
    }
}

fn now_ms() -> u64 {
    let now = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
    u64::try_from(now.as_millis()).unwrap_or(u64::MAX)
}

//! An application that writes to both sides of a migration all the time, and keeps every acknowledgement.
//!
//! Both writers increment the same counters. If both sides took writes at once, or a switch lost or repeated one, a number
//! would be acknowledged twice or never.

use std::{
    net::SocketAddr,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering::Relaxed},
    },
    thread::{self, JoinHandle},
    time::Duration,
};

use anyhow::{Context, Result, anyhow, ensure};
use meridian_testkit::{CallError, Client, Value, until, within};
use parking_lot::{Mutex, RwLock};

use super::{contents, rig::application};
use crate::WITHIN;

/// Hash tags in the first, the second and the last third of the slots.
pub(super) const TAGS: [&str; 3] = ["{b}", "{c}", "{a}"];
/// Paces a writer at about 50 rounds a second, which an unoptimised cluster follows on a busy machine.
const POLLS_PER_ROUND: usize = 4;
const SOURCE: usize = 0;
const MERIDIAN: usize = 1;

/// Counts, appends the count to a list and a stream, and extends a lease.
const SCRIPT: &str = r"
local n = redis.call('INCR', KEYS[1])
redis.call('RPUSH', KEYS[2], n)
if n == 1 then redis.call('XGROUP', 'CREATE', KEYS[3], 'workers', '0', 'MKSTREAM') redis.call('SET', KEYS[4], 'mine') end
redis.call('XADD', KEYS[3], 'MAXLEN', '~', 100, '*', 'n', n)
redis.call('PEXPIRE', KEYS[4], 3600000)
return n
";

#[derive(Default)]
struct Tally {
    /// For each side and tag, the numbers that were acknowledged.
    acknowledged: [[Vec<i64>; TAGS.len()]; 2],
    /// For each tag, the calls of the script whose outcome is unknown.
    unknown: [usize; TAGS.len()],
}

#[derive(Default)]
struct Shared {
    tally: Mutex<Tally>,
    /// The writers hold this for reading during a round.
    turn: RwLock<()>,
    is_stopped: AtomicBool,
}

pub(super) struct Traffic {
    pub(super) source: SocketAddr,
    meridian: SocketAddr,
    shared: Arc<Shared>,
    writers: Vec<JoinHandle<()>>,
}

impl Traffic {
    pub(super) fn start(source: SocketAddr, meridian: SocketAddr) -> Traffic {
        let shared = Arc::<Shared>::default();
        let writers = [(SOURCE, source), (MERIDIAN, meridian)].map(|(side, address)| {
            let shared = Arc::clone(&shared);
            thread::spawn(move || {
                let mut writers = [(); TAGS.len()].map(|()| Writer { address, client: None });
                let mut round = 0;
                let written = until(Duration::from_secs(3600), "the end of the test", || {
                    let _turn = shared.turn.read();
                    let tag = round / POLLS_PER_ROUND % TAGS.len();
                    if round % POLLS_PER_ROUND == 0 {
                        writers[tag].round(side, tag, &shared.tally);
                    }
                    round += 1;
                    shared.is_stopped.load(Relaxed)
                });
                written.expect("a test is shorter");
            })
        });
        Traffic { source, meridian, shared, writers: writers.into() }
    }

    /// Waits for more writes on all tags that the source acknowledges.
    pub(super) fn wait_for_source(&self) -> Result<()> {
        self.wait_for(SOURCE)
    }

    pub(super) fn wait_for_meridian(&self) -> Result<()> {
        self.wait_for(MERIDIAN)
    }

    fn wait_for(&self, side: usize) -> Result<()> {
        let counts = || self.shared.tally.lock().acknowledged[side].each_ref().map(Vec::len);
        let before = counts();
        until(WITHIN, "acknowledged writes", || {
            counts().iter().zip(before).all(|(now, before)| *now >= before + 4)
        })
    }

    /// Stops the writers until the following side has the same contents as the other, and checks the counts.
    pub(super) fn check(&self, sources: &[SocketAddr]) -> Result<()> {
        let _turn = self.shared.turn.write();
        let mut last = anyhow!("nothing was read");
        let compare = || -> Result<()> {
            let difference =
                contents::difference(&contents::read(sources)?, &contents::read(&[self.meridian])?);
            difference.map_or(Ok(()), |difference| Err(anyhow!(difference)))
        };
        within(WITHIN, "equal contents", || compare().map_err(|error| last = error).ok())
            .map_err(|error| error.context(last))?;
        self.check_counts(sources)?;
        // Redis 7.0 does not replicate this count, so only the cutover makes it exact.
        if !self.shared.tally.lock().acknowledged[MERIDIAN][0].is_empty() {
            let stream = format!("{}events", TAGS[0]);
            let read = |address| contents::entries_read(&mut application(address)?, &stream);
            ensure!(
                read(sources[0])? == read(self.meridian)?,
                "the groups have read different numbers of entries"
            );
        }
        Ok(())
    }

    /// Checks the counts at the source, and that it differs from meridian only in the keys that it has written since.
    pub(super) fn check_after_rollback(&self, sources: &[SocketAddr]) -> Result<()> {
        let _turn = self.shared.turn.write();
        let [mut source, mut meridian] = [contents::read(sources)?, contents::read(&[self.meridian])?];
        for tag in TAGS {
            let list = (0, format!("{tag}numbers"));
            ensure!(source[&list].starts_with(&meridian[&list]), "the source lacks numbers of {tag}");
        }
        for contents in [&mut source, &mut meridian] {
            contents.retain(|(_, key), _| !WRITTEN.iter().any(|name| key.contains(name)));
        }
        contents::difference(&source, &meridian).map_or(Ok(()), |difference| Err(anyhow!(difference)))?;
        self.check_counts(sources)
    }

    fn check_counts(&self, sources: &[SocketAddr]) -> Result<()> {
        let tally = self.shared.tally.lock();
        for (at, tag) in TAGS.iter().enumerate() {
            let mut client = application(sources[at % sources.len()])?;
            let count = client.call(&["GET", &format!("{tag}count")])?;
            let count: i64 = count.as_str().context("no counter")?.parse()?;
            let list = client.call(&["LRANGE", &format!("{tag}numbers"), "0", "-1"])?;
            let listed =
                list.as_array().context("no list")?.iter().map(|number| number.as_str()?.parse().ok());
            ensure!(listed.eq((1..=count).map(Some)), "the list of {tag} is not 1 to {count}");
            let mut numbers =
                [&tally.acknowledged[SOURCE][at][..], &tally.acknowledged[MERIDIAN][at]].concat();
            numbers.sort_unstable();
            let twice = numbers.windows(2).find(|pair| pair[0] == pair[1]);
            ensure!(twice.is_none(), "{twice:?} of {tag} was acknowledged twice");
            ensure!(
                numbers.last() <= Some(&count),
                "{tag}: {:?} was acknowledged, and the count is {count}",
                numbers.last()
            );
            let unacknowledged = count as usize - numbers.len();
            ensure!(
                unacknowledged <= tally.unknown[at],
                "{unacknowledged} increments of {tag} came from no client"
            );
        }
        Ok(())
    }
}

impl Drop for Traffic {
    fn drop(&mut self) {
        self.shared.is_stopped.store(true, Relaxed);
        for writer in self.writers.drain(..) {
            // A panic has printed its message, and has stopped the writes that the test waits for.
            drop(writer.join());
        }
    }
}

/// The names of the keys that the writers change, behind their tags.
const WRITTEN: [&str; 8] = ["count", "numbers", "events", "held", "totals", "recent", "bag", "brief"];

/// The connection for one tag at one side.
struct Writer {
    address: SocketAddr,
    client: Option<Client>,
}

impl Writer {
    fn round(&mut self, side: usize, tag: usize, tally: &Mutex<Tally>) {
        let Some(mut client) = self.client.take().or_else(|| application(self.address).ok()) else { return };
        let [count, numbers, events, held, ..] = &WRITTEN.map(|name| format!("{}{name}", TAGS[tag]));
        match client.call(&["EVAL", SCRIPT, "4", count, numbers, events, held]) {
            Ok(Value::Integer(number)) => {
                tally.lock().acknowledged[side][tag].push(number);
                self.client = write_more(&mut client, tag, number).is_ok().then_some(client);
            }
            Err(CallError::Refused(text)) if text.starts_with("MOVED ") => {
                self.address =
                    text.rsplit(' ').next().and_then(|address| address.parse().ok()).expect("an address");
            }
            Err(error) if error.may_be_applied() => tally.lock().unknown[tag] += 1,
            _ => self.client = Some(client),
        }
    }
}

/// Reads as a consumer, and writes in a transaction. Only the comparison checks these writes, so any of them may be refused.
fn write_more(client: &mut Client, tag: usize, number: i64) -> Result<()> {
    let [_, _, events, _, totals, recent, bag, brief] = &WRITTEN.map(|name| format!("{}{name}", TAGS[tag]));
    let text = &number.to_string();
    let brief = &format!("{brief}:{}", number % 4);
    let replies = client.pipeline(&[
        vec!["XREADGROUP", "GROUP", "workers", "one", "COUNT", "1", "STREAMS", events, ">"],
        vec!["MULTI"],
        vec!["HINCRBYFLOAT", totals, "sum", "0.5"],
        vec!["LPUSH", recent, text],
        vec!["LTRIM", recent, "0", "9"],
        vec!["SADD", bag, text, "a", "b"],
        vec!["SPOP", bag],
        vec!["EXEC"],
        vec!["SET", brief, text, "PX", "30"],
    ])?;
    let id = || {
        replies[0].as_array()?.first()?.as_array()?.get(1)?.as_array()?.first()?.as_array()?.first()?.as_str()
    };
    if let Some(id) = id()
        && number % 8 > 0
    {
        client.pipeline(&[vec!["XACK", events, "workers", id]])?;
    }
    Ok(())
}

//! `meridian import`: copies the keys and functions of a file or a server to a server.
//!
//! The source is read twice: once to write its keys, and once to compare each with the target. Exit code 0 follows from that
//! comparison, not from the replies to the writes.

mod compare;
mod connection;
mod guard;
mod pieces;
mod request;
mod scan;
mod server;
mod source;
mod tls;
mod url;
mod write;

use bytes::Bytes;
use meridian_resp::Value;

use crate::{
    failure::Failure,
    output,
    progress::Progress,
    transfer::{Key, Omissions, snapshot::Contents},
};
use compare::{Clock, Difference};
use guard::SourceState;
use request::Request;
use server::Server;
use source::Source;
use tls::TlsOptions;
use url::Url;
use write::{Outcome, Writer};

const DEFAULT_TARGET: &str = "redis://127.0.0.1:6379";

#[derive(Debug, clap::Args)]
pub(crate) struct Arguments {
    /// A server, any node of a cluster, or a sentinel: redis://user:password@host:port/number. Or a snapshot file (.rdb), an
    /// append-only file or folder, or JSON Lines, which may be compressed with gzip; - is standard input
    #[arg(value_name = "FILE|URL")]
    from: String,
    /// The target; with user and password of a database, that database. Default: REDIS_URL, or redis://127.0.0.1:6379, if
    /// that is a meridian
    #[arg(long, value_name = "URL")]
    to: Option<String>,
    /// Overwrite keys and functions that exist. Without it, they stay as they are
    #[arg(long)]
    replace: bool,
    /// Import only this numbered database of the source
    #[arg(long, value_name = "NUMBER")]
    source_db: Option<u64>,
    #[command(flatten)]
    tls: TlsOptions,
}

pub(crate) fn run(arguments: &Arguments) -> Result<(), Failure> {
    let parse = |name: &str, text: &str| {
        text.parse::<Url>().map_err(|error| Failure::usage(format!("{name}: {error}")))
    };
    let from = arguments.from.contains("://").then(|| parse("the source", &arguments.from)).transpose()?;
    let variable = std::env::var("REDIS_URL").ok().filter(|url| !url.trim().is_empty());
    let (origin, to) = match (&arguments.to, &variable) {
        (Some(to), _) => ("--to", to.as_str()),
        (None, Some(to)) => ("REDIS_URL", to.as_str()),
        (None, None) => ("the default of --to", DEFAULT_TARGET),
    };
    let to = parse(origin, to)?;
    let numbered = from.as_ref().and_then(|from| from.db);
    if numbered.zip(arguments.source_db).is_some_and(|(one, other)| one != other) {
        return Err(Failure::usage("--source-db and the URL of the source name different databases"));
    }
    let (only, into) = (arguments.source_db.or(numbered), to.db);
    let mut source = Source::open(from, &arguments.from, &arguments.tls)?;
    let mut target = Server::connect(to, &arguments.tls)?;
    output::note(&format!("target: {target}"));
    if arguments.to.is_none() && !target.is_meridian() {
        return Err(Failure::usage(format!(
            "{origin} names {}, which is no meridian: nothing was written. Name the target with --to",
            target.entry
        )));
    }
    let mut omissions = Omissions::default();
    let contents = source.contents(&mut omissions)?;
    check_databases(&mut target, &contents, only, into)?;
    let mut before = None;
    if let Source::Server(server) = &mut source {
        let databases = (only.unwrap_or(0), into.or(only).unwrap_or(0));
        guard::check_distinct(server, &mut target, databases, arguments.replace)?;
        before = Some(SourceState::read(server, only)?);
    }
    let clock = Clock::of(&target);
    let total = contents
        .databases
        .iter()
        .filter(|(db, _)| only.is_none_or(|only| only == **db))
        .map(|(_, keys)| keys)
        .sum();
    let writer = Writer::new(&target, arguments.replace);
    let mut import = Import {
        target,
        writer,
        replace: arguments.replace,
        only,
        into,
        clock,
        total,
        counts: Counts::default(),
    };
    let result =
        import.all(&mut source, &contents, &mut omissions).and_then(|()| match (&mut source, before) {
            (Source::Server(server), Some(before)) => before.check_kept(server, only),
            _ => Ok(()),
        });
    output::print(&import.counts.summary())?;
    let advice =
        "the import is incomplete; more keys than counted may have arrived, and a second run continues it";
    result.map_err(|failure| failure.with_advice(advice))?;
    output::note(&format!("compared: {} keys of the source are equal in the target", import.counts.equal));
    omissions.into_result()
}

/// Checks that every numbered database of the source has a place of its own at the target.
fn check_databases(
    target: &mut Server,
    contents: &Contents,
    only: Option<u64>,
    into: Option<u64>,
) -> Result<(), Failure> {
    let (wanted, others): (Vec<u64>, Vec<u64>) =
        contents.databases.keys().partition(|db| only.is_none_or(|only| only == **db));
    if !others.is_empty() {
        output::note(&format!(
            "only database {} is imported; the source also has keys in {others:?}",
            only.unwrap_or(0)
        ));
    }
    if let (Some(into), [_, _, ..]) = (into, &wanted[..]) {
        return Err(Failure::usage(format!(
            "the source has the databases {wanted:?}, and the target's URL names only {into}: remove that number, or choose one with --source-db"
        )));
    }
    for db in wanted {
        let selected = target.call(into.unwrap_or(db), Request::at(&target.entry, &[b"PING"]));
        selected.map_err(|failure| failure.with_advice("nothing was written. Choose a database with --source-db, and its place with a number in --to"))?;
    }
    Ok(())
}

#[derive(Debug, Default)]
struct Counts {
    written: u64,
    existing: u64,
    expired: u64,
    libraries: u64,
    equal: u64,
}

impl Counts {
    fn summary(&self) -> String {
        let mut line = format!("{} keys imported", self.written);
        for (count, text) in [
            (self.libraries, "libraries of functions"),
            (self.expired, "had expired"),
            (self.existing, "exist already and stay as they are (--replace overwrites them)"),
        ] {
            if count > 0 {
                line += &format!(", {count} {text}");
            }
        }
        line + "\n"
    }
}

struct Import {
    target: Server,
    writer: Writer,
    replace: bool,
    /// The one numbered database of the source to import, and the one of the target that gets it.
    only: Option<u64>,
    into: Option<u64>,
    clock: Clock,
    /// Keys in the source at the beginning.
    total: u64,
    counts: Counts,
}

impl Import {
    fn all(
        &mut self,
        source: &mut Source,
        contents: &Contents,
        omissions: &mut Omissions,
    ) -> Result<(), Failure> {
        for module in &contents.modules {
            omissions.other(format!("the data that the module {module} keeps besides keys, such as indexes"));
        }
        self.libraries(&contents.libraries, omissions)?;
        // With --replace, the keys of the target may go.
        let evicted = if self.replace { None } else { guard::evicted(&mut self.target)? };
        let (mut progress, mut done) = (Progress::new(), 0);
        source.each_batch(self.only, self.clock, omissions, |keys, omissions| {
            done += keys.len();
            progress.show(|| format!("{done} of {} keys", self.total));
            self.write(keys, omissions)?;
            if evicted.is_some() && guard::evicted(&mut self.target)? > evicted {
                return Err(self.target.failed(
                    "the target is full, and has begun to evict its keys: raise its limit of memory",
                ));
            }
            Ok(())
        })?;
        let mut slots = server::SlotMap::new();
        if let Source::Server(server) = source
            && !server.slots.is_empty()
        {
            slots = server.read_slots()?;
            server.slots.clone_from(&slots);
            guard::check_slots_at_rest(server, &slots)?;
        }
        let is_live = matches!(source, Source::Server(_));
        source.each_batch(self.only, self.clock, omissions, |keys, omissions| {
            progress.show(|| format!("{} of {} keys compared", self.counts.equal, self.total));
            self.compare(keys, is_live, omissions)
        })?;
        if let Source::Server(server) = source { guard::check_slots_at_rest(server, &slots) } else { Ok(()) }
    }

    fn libraries(&mut self, libraries: &[Bytes], omissions: &mut Omissions) -> Result<(), Failure> {
        'libraries: for code in libraries {
            for node in self.target.masters() {
                let words: &[&[u8]] = if self.replace {
                    &[b"FUNCTION", b"LOAD", b"REPLACE", code]
                } else {
                    &[b"FUNCTION", b"LOAD", code]
                };
                let Value::Error(error) = self.target.call(0, Request::at(&node, words))? else { continue };
                if !scan::libraries(&mut self.target, &node)?.is_ok_and(|there| there.contains(code)) {
                    let head = code.split(|byte| *byte == b'\n').next().unwrap_or_default();
                    omissions.other(format!("the library of functions \"{}\": {error}", head.escape_ascii()));
                    continue 'libraries;
                }
            }
            self.counts.libraries += 1;
        }
        Ok(())
    }

    fn write(&mut self, keys: &[Key], omissions: &mut Omissions) -> Result<(), Failure> {
        let (db, live) = (self.into.unwrap_or(keys[0].db), self.unexpired(keys));
        self.counts.expired += (keys.len() - live.len()) as u64;
        for (key, outcome) in live.iter().zip(self.writer.write(&mut self.target, db, &live)?) {
            match outcome {
                Outcome::Written => self.counts.written += 1,
                Outcome::Exists => self.counts.existing += 1,
                Outcome::Refused(reason) => omissions.key(key.db, &key.name, reason),
            }
        }
        Ok(())
    }

    fn compare(&mut self, keys: &[Key], is_live: bool, omissions: &mut Omissions) -> Result<(), Failure> {
        let (db, live) = (self.into.unwrap_or(keys[0].db), self.unexpired(keys));
        let cause = match (self.replace, is_live) {
            (false, false) => "; --replace overwrites it",
            (false, true) => "; it was there before or has changed meanwhile, and --replace overwrites it",
            (true, _) => "; it has changed meanwhile",
        };
        for (key, difference) in
            live.iter().zip(compare::compare(&mut self.target, db, &live, self.clock, self.writer.piece)?)
        {
            let reason = match difference {
                None => {
                    self.counts.equal += 1;
                    continue;
                }
                Some(Difference::Missing) => {
                    "the target lacks it: it is new at the source, or was evicted or deleted".to_owned()
                }
                Some(Difference::Value) => format!("the target has another value{cause}"),
                Some(Difference::Expiry) => format!("the target has another expiry{cause}"),
                Some(Difference::Unknown(refusal)) => format!("it cannot be compared: {refusal}"),
            };
            omissions.key(key.db, &key.name, reason);
        }
        Ok(())
    }

    fn unexpired(&self, keys: &[Key]) -> Vec<Key> {
        let now = self.clock.now_ms();
        keys.iter().filter(|key| key.expires_at.is_none_or(|at| at > now)).cloned().collect()
    }
}

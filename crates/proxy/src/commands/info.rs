//! The INFO command. Sections are rows of a table, each rendered by a small function from one [`InfoReport`].
//!
//! Fields have Redis' names and order. Dashboards read fields of features that do not exist here (RDB files, forks,
//! Redis replication), so those are shown as by a Redis that has never used the feature. A value that does exist here
//! is always the real one. Figures about keys describe the cluster. Those about clients and commands cover all
//! processes for some clients ([`spans_processes`]), and all others describe this process.

mod process;
mod room;
mod sections;

use std::{collections::BTreeSet, sync::Arc};

use futures_util::future::join;
use meridian_command::{Args, ReplyWriter};
use meridian_rt::clock::Instant;

use super::{HandlerContext, HandlerOutcome};
use crate::{
    DatabaseState,
    clients::survey::spans_processes,
    cluster::{
        nodes::ClusterNodes,
        view::{ClusterSummary, KeyspaceContents},
    },
    stats::gathering::GatheredStats,
};
pub use process::ProcessStats;
pub(super) use sections::Excess;
use sections::SECTIONS;

/// The data from which the sections are rendered.
struct InfoReport {
    db: Arc<DatabaseState>,
    summary: ClusterSummary,
    process: ProcessStats,
    contents: KeyspaceContents,
    clients: GatheredStats,
    now: Instant,
    /// The port that the client connected to.
    port: u16,
    /// The advertised topology, unless the listener always answers as a master.
    advertised: Option<ClusterNodes>,
}

/// The sections that are shown only by name, or with `all`.
const ON_REQUEST: [&str; 3] = ["Commandstats", "Latencystats", "Search"];
/// The sections that need statistics from the shards.
const ASKS_SHARDS: [&str; 7] =
    ["Memory", "Persistence", "Stats", "Replication", "Commandstats", "Keyspace", "Search"];
/// The sections that need the statistics of clients.
const COUNTS_CLIENTS: [&str; 4] = ["Clients", "Stats", "Commandstats", "Errorstats"];

struct InfoSection {
    /// Clients request the section by it, in any case.
    title: &'static str,
    write: fn(&InfoReport, &mut String),
}

pub(super) fn info(
    context: &HandlerContext<'_>,
    args: &Args<'_>,
    reply: &mut ReplyWriter<'_>,
) -> HandlerOutcome {
    if args.len() == 1 && args[0].eq_ignore_ascii_case(b"room") {
        return room::room(context);
    }
    let wanted = wanted(args);
    let db = Arc::clone(context.db);
    let advertised = ClusterNodes::with_roles(&db, context.session);
    let port = match advertised {
        Some(_) => context.session.client().local_address.port(),
        None => db.process.identity.address.port(),
    };
    let asks_shards = ASKS_SHARDS.iter().any(|section| wanted.contains(section))
        || !db.is_first() && wanted.contains("CPU");
    let counts_clients = COUNTS_CLIENTS.iter().any(|section| wanted.contains(section));
    let asks_processes = counts_clients && spans_processes(context.session);
    let own_clients = move |db: &DatabaseState| {
        if counts_clients { GatheredStats::here(db) } else { GatheredStats::default() }
    };
    if !asks_shards && !asks_processes {
        let clients = own_clients(&db);
        let report = report(db, KeyspaceContents::default(), clients, port, advertised);
        reply.verbatim("txt", render(&report, &wanted).as_bytes());
        return HandlerOutcome::Done;
    }
    let protocol = context.session.protocol();
    HandlerOutcome::Async(Box::pin(async move {
        let contents = async {
            if asks_shards {
                db.cluster.contents(advertised.as_ref().map(ClusterNodes::own_shards)).await
            } else {
                KeyspaceContents::default()
            }
        };
        let (contents, clients) = if asks_processes {
            join(contents, GatheredStats::everywhere(&db)).await
        } else {
            (contents.await, own_clients(&db))
        };
        let mut bytes = Vec::new();
        let text = render(&report(db, contents, clients, port, advertised), &wanted);
        ReplyWriter::new(&mut bytes, protocol).verbatim("txt", text.as_bytes());
        bytes
    }))
}

fn report(
    db: Arc<DatabaseState>,
    mut contents: KeyspaceContents,
    clients: GatheredStats,
    port: u16,
    advertised: Option<ClusterNodes>,
) -> InfoReport {
    contents.replication.list_for(advertised.as_ref(), &db);
    db.stats.since_reset(&mut contents.counted);
    let summary = db.cluster.summary();
    let process = if db.is_first() { ProcessStats::read() } else { ProcessStats::of_tenant(&contents) };
    InfoReport { db, summary, process, contents, clients, now: Instant::now(), port, advertised }
}

/// The titles of the sections that the arguments request. Unknown names are ignored.
fn wanted(args: &Args<'_>) -> BTreeSet<&'static str> {
    let is_given = |word: &str| args.iter().any(|arg| arg.eq_ignore_ascii_case(word.as_bytes()));
    let wants_all = is_given("all") || is_given("everything");
    let wants_default = args.is_empty() || is_given("default");
    let titles = SECTIONS.iter().map(|section| section.title);
    titles
        .filter(|title| wants_all || is_given(title) || wants_default && !ON_REQUEST.contains(title))
        .collect()
}

fn render(report: &InfoReport, wanted: &BTreeSet<&str>) -> String {
    let mut text = String::with_capacity(4096);
    for section in SECTIONS.iter().filter(|section| wanted.contains(section.title)) {
        if !text.is_empty() {
            text.push_str("\r\n");
        }
        text.push_str("# ");
        text.push_str(section.title);
        text.push_str("\r\n");
        (section.write)(report, &mut text);
    }
    text
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn sections_are_chosen_by_name_in_any_case() {
        let chosen = |names: &[&[u8]]| wanted(&Args::new(names));
        assert!(chosen(&[]).contains("Keyspace"));
        assert!(!chosen(&[]).contains("Commandstats"));
        assert_eq!(chosen(&[b"everything"]).len(), SECTIONS.len());
        assert_eq!(chosen(&[b"CPU", b"Clients", b"nope"]).len(), 2);
        assert!(chosen(&[b"default", b"commandstats"]).contains("Commandstats"));
        assert!(chosen(&[b"nope"]).is_empty());
    }
}

//! Derives independent requests from the command table.

use meridian_command::{
    CommandSpec, EngineCommand, Flags, Group, ProxyCommand, Route,
    doc::{Arg, ArgFlags, ArgKind},
};

/// On four shards, each of these hash tags has its own.
const TAGS: [&str; 4] = ["{a}", "{b}", "{c}", "{d}"];
pub(super) const SCRIPT: &str = "return(redis.call('INCR',KEYS[1]))";
pub(super) const LIBRARY: &str = "#!lua name=library\n\
    redis.register_function('count', function(keys) return redis.call('INCR', keys[1]) end)";

/// Requests that the table does not describe well enough. `@` stands for a new key on the next shard, `$` for the script's SHA-1,
/// `%` for a stream with a group, and `#` for a new number.
const WRITTEN: [&str; 26] = [
    "EVAL return(redis.call('INCR',KEYS[1])) 1 @",
    "EVAL return(redis.call('MSET',KEYS[1],1,KEYS[2],2)) 2 @ @",
    "EVAL return(redis.call('INCR',ARGV[1])) 1 @ @",
    "EVAL_RO return(redis.call('GET',KEYS[1])) 1 @",
    "EVALSHA $ 1 @",
    "EVALSHA_RO $ 1 @",
    "FCALL count 1 @",
    "FCALL_RO count 1 @",
    "MULTI; INCR @; EXEC",
    "MULTI; INCR @; INCR @; EXEC",
    "MULTI; EVALSHA $ 1 @; EXEC",
    "MULTI; SET @ 1; PUBLISH news 1; EXEC",
    "SET @ 1; PUBLISH news 1",
    "SET @ 1; GET @; EVALSHA $ 1 @; PUBLISH news 1; MULTI; INCR @; EXEC; MSET @ 1 @ 1",
    "PUBLISH news 1",
    "PUBSUB NUMSUB news",
    "FT.SEARCH index *",
    "FT.AGGREGATE index *",
    "FT.INFO index",
    "FT.CURSOR READ index #",
    "FT.CURSOR DEL index #",
    "WATCH @ @",
    "UNWATCH",
    "XREAD STREAMS @ @ 0 0",
    "XREADGROUP GROUP group me STREAMS % % > >",
    "JSON.MSET @ $.a 1 @ $.a 1",
];

/// A kind of request: the words of its commands.
pub(super) struct Request(Vec<Vec<String>>);

/// Whether a hundred calls of a command are independent of each other, and may run at once.
fn is_independent(spec: &CommandSpec) -> bool {
    let locks_database = spec.route == Route::AllShards
        && (spec.is_write() || matches!(spec.name, "KEYS" | "DBSIZE"))
        || spec.group == Group::Search && spec.is_write();
    // Each changes how the next is read, checked or answered: the mode of the connection, the users or the settings.
    let changes_state = matches!(spec.group, Group::Connection | Group::Transactions)
        || spec.flags.contains(Flags::ADMIN)
        || matches!(spec.name, "SUBSCRIBE" | "PSUBSCRIBE" | "SSUBSCRIBE");
    let blocks = spec.flags.contains(Flags::BLOCKING) || spec.name.starts_with("WAIT");
    // They wait for nothing, and their CPU time would delay the requests that are measured beside them.
    let describes_table = spec.name.starts_with("COMMAND");
    !(spec.is_internal()
        || describes_table
        || spec.flags.contains(Flags::CONTAINER)
        || locks_database
        || changes_state
        || blocks)
}

/// Appends the words of the required arguments. One that may be repeated is given twice.
fn put_words(args: &[Arg], words: &mut Vec<String>) {
    for arg in args.iter().filter(|arg| !arg.flags.contains(ArgFlags::OPTIONAL)) {
        words.extend(arg.token.map(str::to_owned));
        for _ in 0..=usize::from(arg.flags.contains(ArgFlags::MULTIPLE)) {
            match arg.kind {
                ArgKind::PureToken => {}
                ArgKind::Block => put_words(arg.parts, words),
                ArgKind::OneOf => put_words(&arg.parts[..1], words),
                ArgKind::Key(_) => words.push("@".to_owned()),
                _ if arg.name.starts_with("num") => words.push("2".to_owned()),
                _ => words.push("1".to_owned()),
            }
        }
    }
}

pub(super) fn all() -> Vec<Request> {
    let written =
        WRITTEN.map(|line| line.split("; ").map(|one| one.split(' ').map(str::to_owned).collect()).collect());
    let mut requests: Vec<Request> = written.into_iter().map(Request).collect();
    let engine = EngineCommand::ALL.iter().map(|command| command.spec());
    for spec in engine
        .chain(ProxyCommand::ALL.iter().map(|command| command.spec()))
        .filter(|spec| is_independent(spec))
    {
        let mut words: Vec<String> = spec.name.split('|').map(str::to_owned).collect();
        if !requests.iter().any(|request| request.0[0].starts_with(&words)) || spec.name == "SET" {
            put_words(spec.docs.args, &mut words);
            requests.push(Request(vec![words]));
        }
    }
    requests
}

impl Request {
    pub(super) fn name(&self) -> String {
        self.0.iter().map(|words| words.join(" ")).collect::<Vec<_>>().join("; ")
    }

    /// Whether the proxy computes a long report for it, so that a hundred take their CPU time.
    pub(super) fn is_report(&self) -> bool {
        matches!(&self.0[0][0][..], "INFO" | "CLUSTER" | "SENTINEL")
    }

    /// Whether it is a pop. Those of this test find nothing.
    pub(super) fn is_pop(&self) -> bool {
        EngineCommand::ALL.iter().any(|command| command.is_pop() && command.spec().name == self.0[0][0])
    }

    /// Whether an HTTP pipeline may have it.
    pub(super) fn suits_http(&self) -> bool {
        let needs_connection =
            |name: &str| name == "MULTI" || name.ends_with("WATCH") || name.ends_with("SUBSCRIBE");
        !self.0.iter().any(|words| needs_connection(&words[0]))
    }

    /// The commands of `count` requests. `next` numbers the keys.
    pub(super) fn commands(&self, count: usize, sha: &str, next: &mut usize) -> Vec<Vec<String>> {
        let mut fill_in = |word: &String| match word.as_str() {
            "@" | "%" => {
                *next += 1;
                let tag = TAGS[*next % TAGS.len()];
                if word == "@" { format!("{tag}{next}") } else { format!("{tag}stream") }
            }
            "#" => {
                *next += 1;
                next.to_string()
            }
            "$" => sha.to_owned(),
            _ => word.clone(),
        };
        (0..count).flat_map(|_| &self.0).map(|words| words.iter().map(&mut fill_in).collect()).collect()
    }
}

//! Compares the CPU time of the commands that a proxy serves itself with their price. The engine's metering test cannot see them.
//!
//! The calls come from the grammar in the command table. Each command with a repeatable argument first gets many new values,
//! on a connection that stays open, so subscriptions and the like pile up. Then each command that a script may call runs in
//! a loop until the script's budget is spent. A request may take a multiple of the time of the cheapest loop, and of an
//! `ECHO` of as many bytes. Messages that are delivered after the reply take turns with other work, and count against the rate.

use std::{
    io::{Read, Write},
    net::TcpStream,
    time::{Duration, Instant},
};

use anyhow::{Context, Result, ensure};
use meridian_command::{
    CommandSpec, EngineCommand, Flags,
    doc::{Arg, ArgFlags, ArgKind},
    rows,
};
use meridian_testkit::{Cluster, Setup, cpu_time, within, write_command};

use crate::{
    WITHIN,
    databases::{Application, db},
};

const RATIO_MAX: u32 = 16;
const MANY: usize = 4000;
/// The values of a repeatable argument in each of a command's calls. The short ones stay below the limits on arguments.
const COUNTS: [usize; 8] = [800, 800, 800, 800, MANY, MANY, MANY, MANY];
const BUDGET: &str = "1000000";
const LOOP: &str = "while true do redis.pcall(unpack(ARGV)) end";
/// The reply that ends an exchange.
const END: &str = "end-of-the-exchange";
/// The process has finished the work that follows a reply once it takes less than a quarter of this time.
const IDLE_WINDOW: Duration = Duration::from_millis(80);
/// The kernel counts CPU time in ticks, and an idle node has some work too.
const NOISE: Duration = Duration::from_millis(100);

type Call = Vec<String>;

/// One way to choose among a command's arguments.
#[derive(Clone, Copy)]
struct Form {
    /// Of the optional words without a value, the one that is given.
    option: Option<&'static str>,
    /// The values of a repeatable argument, and the number of the first.
    count: usize,
    first: usize,
}

fn is_repeatable(arg: &Arg) -> bool {
    arg.flags.contains(ArgFlags::MULTIPLE) || arg.parts.iter().any(is_repeatable)
}

fn add_words(args: &[Arg], form: Form, call: &mut Call) {
    for arg in args {
        let is_chosen = is_repeatable(arg) || arg.kind == ArgKind::PureToken && arg.token == form.option;
        if arg.flags.contains(ArgFlags::OPTIONAL) && !is_chosen {
            continue;
        }
        let count = if arg.flags.contains(ArgFlags::MULTIPLE) { form.count } else { 1 };
        for number in form.first..form.first + count {
            if number == form.first || arg.flags.contains(ArgFlags::MULTIPLE_TOKEN) {
                call.extend(arg.token.map(str::to_owned));
            }
            let inner = Form { count: form.count / count, first: number, ..form };
            match arg.kind {
                ArgKind::PureToken => {}
                ArgKind::Block => add_words(arg.parts, inner, call),
                ArgKind::OneOf => add_words(&arg.parts[..1], inner, call),
                ArgKind::Integer | ArgKind::UnixTime | ArgKind::Double => call.push("1".to_owned()),
                // No index over prefixes helps with these.
                ArgKind::Pattern => call.push(format!("*:{number:07}:*")),
                _ => call.push(format!("{{tag}}{number:07}")),
            }
        }
    }
}

fn call(spec: &CommandSpec, form: Form) -> Call {
    let mut call = spec.name.split('|').map(str::to_owned).collect();
    add_words(spec.docs.args, form, &mut call);
    call
}

fn options(spec: &CommandSpec) -> impl Iterator<Item = Option<&'static str>> {
    let is_option = |arg: &&Arg| arg.kind == ArgKind::PureToken && arg.flags.contains(ArgFlags::OPTIONAL);
    [None].into_iter().chain(spec.docs.args.iter().filter(is_option).map(|arg| arg.token))
}

fn proxy_commands() -> impl Iterator<Item = &'static CommandSpec> {
    let is_of_engine = |spec: &CommandSpec| EngineCommand::ALL.iter().any(|one| one.spec().name == spec.name);
    rows().filter(move |spec| !spec.is_container() && !spec.is_internal() && !is_of_engine(spec))
}

fn words(words: &[&str]) -> Call {
    words.iter().map(|word| (*word).to_owned()).collect()
}

struct Judge<'c> {
    cluster: &'c Cluster,
    tenant: Application,
    /// They keep the state that their commands have left.
    connections: Vec<TcpStream>,
}

impl Judge<'_> {
    /// Sends calls on a new connection. Returns the node's CPU time, and the bytes in both directions.
    fn measure(&mut self, calls: &[Call]) -> Result<(Duration, u32)> {
        let mut request = Vec::new();
        let login = words(&["AUTH", &self.tenant.name, &self.tenant.password]);
        for call in [&login].into_iter().chain(calls).chain([&words(&["PING", END])]) {
            write_command(&mut request, call.iter().map(String::as_bytes));
        }
        let cpu = || cpu_time(&self.cluster.process_ids());
        let before = cpu()?;
        let mut stream = TcpStream::connect(self.cluster.nodes()[0].client_listen())?;
        stream.set_read_timeout(Some(WITHIN))?;
        let mut sender = stream.try_clone()?;
        let mut answer = Vec::new();
        std::thread::scope(|scope| {
            // A limit may close the connection.
            scope.spawn(|| drop(sender.write_all(&request)));
            let mut buffer = vec![0; 1 << 16];
            while !answer.ends_with(format!("{END}\r\n").as_bytes()) {
                let Ok(length @ 1..) = stream.read(&mut buffer) else { break };
                answer.extend_from_slice(&buffer[..length]);
            }
        });
        let after = cpu()?;
        let first = &calls[0][..calls[0].len().min(5)];
        eprintln!("{first:?}: {:?}, {}", after - before, answer[..answer.len().min(100)].escape_ascii());
        let mut last = (Instant::now(), after);
        within(WITHIN, "an idle node", || {
            let now = (Instant::now(), cpu().ok()?);
            let (began, used) = (now.0 - last.0 >= IDLE_WINDOW).then(|| std::mem::replace(&mut last, now))?;
            (now.1 - used < (now.0 - began) / 4).then_some(())
        })?;
        self.connections.push(stream);
        Ok((after - before, u32::try_from(request.len() + answer.len())?))
    }
}

fn in_loop(call: Call) -> Call {
    [words(&["EVAL", LOOP, "0"]), call].concat()
}

#[test]
fn no_command_of_a_proxy_takes_much_longer_than_its_price() {
    Setup::new(1).run(|cluster| {
        cluster.client(0)?.call(&["CONFIG", "SET", "command-max-work", BUDGET])?;
        // Its pools have room for all that piles up, so that no later command is refused.
        db(cluster, &["create", "shop", "--memory", "1gb"])?;
        let mut judge =
            Judge { cluster, tenant: Application::new(cluster, "shop")?, connections: Vec::new() };
        let loop_time = judge.measure(&vec![in_loop(words(&["EXISTS", "absent"])); 10])?.0 / 10;
        let (echo_time, echo_bytes) = judge.measure(&vec![words(&["ECHO", "0123456"]); 100_000])?;
        let mut findings = Vec::new();
        let mut highest = (0.0, String::new());
        let mut check = |judge: &mut Judge<'_>, calls: &[Call]| -> Result<()> {
            let title = calls[0].iter().take(6).cloned().collect::<Vec<_>>().join(" ");
            let (took, bytes) = judge.measure(calls).context(title.clone())?;
            let price = loop_time + echo_time.mul_f64(f64::from(bytes) / f64::from(echo_bytes));
            let ratio = took.saturating_sub(NOISE).div_duration_f64(price);
            let line = format!("{title}: {took:?}, {ratio:.1} times its price");
            findings.extend((ratio > f64::from(RATIO_MAX)).then(|| line.clone()));
            if ratio >= highest.0 {
                highest = (ratio, line);
            }
            Ok(())
        };
        let mut first = 0;
        for spec in proxy_commands().filter(|spec| spec.docs.args.iter().any(is_repeatable)) {
            for option in options(spec) {
                let calls = COUNTS.map(|count| {
                    first += MANY;
                    call(spec, Form { option, count, first })
                });
                check(&mut judge, &calls)?;
            }
        }
        let patterns = judge.tenant.client(cluster, 0)?.call(&["PUBSUB", "NUMPAT"])?.as_integer();
        ensure!(patterns >= Some(MANY as i64), "no state has piled up: {patterns:?} patterns");
        for spec in proxy_commands().filter(|spec| !spec.flags.contains(Flags::NOSCRIPT)) {
            check(&mut judge, &[in_loop(call(spec, Form { option: None, count: 1, first }))])?;
        }
        eprintln!("{} requests; the highest ratio: {}", judge.connections.len(), highest.1);
        ensure!(findings.is_empty(), "{}", findings.join("\n"));
        Ok(())
    });
}

#[test]
fn matching_patterns_counts_against_the_rate() {
    Setup::new(1).run(|cluster| {
        db(cluster, &["create", "shop", "--commands-per-second", "20"])?;
        let tenant = Application::new(cluster, "shop")?;
        let mut client = tenant.client(cluster, 0)?;
        let mut judge = Judge { cluster, tenant, connections: Vec::new() };
        let publish =
            ["EVAL", "for i = 1, 2000 do redis.call('PUBLISH', ARGV[1], 'x') end", "0", "user:1234567:a"];
        let subscribe = |head: &str| {
            let patterns = (0..MANY).map(|number| format!("{head}:{number:07}:*"));
            ["PSUBSCRIBE".to_owned()].into_iter().chain(patterns).collect::<Call>()
        };
        judge.measure(&[subscribe("user")])?;
        client.call(&publish)?;
        client.call(&["GET", "key"]).context("indexed patterns cost next to nothing")?;
        judge.measure(&[subscribe("*")])?;
        client.call(&publish)?;
        // It waits for the queued messages, unless it is refused already.
        drop(client.call(&["PUBLISH", "last", "x"]));
        let refused = client.call(&["GET", "key"]);
        ensure!(refused.as_ref().is_err_and(|error| error.to_string().contains("Limit: 20")), "{refused:?}");
        Ok(())
    });
}

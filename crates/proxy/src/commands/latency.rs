//! The LATENCY subcommands.

use std::{fmt::Write, sync::Arc};

use meridian_command::{Args, Command, ReplyError, ReplyWriter, lookup};
use meridian_rt::Histogram;
use meridian_rt::clock::wall_micros;

use super::{HandlerContext, HandlerOutcome, HandlerResult};
use crate::stats::latency::LatencySeries;

pub(super) fn latest(context: &HandlerContext<'_>, reply: &mut ReplyWriter<'_>) -> HandlerResult {
    let events = context.db.diagnostics.latency.all();
    reply.array(events.len());
    for (event, series) in events {
        let (at, millis) = series.samples.back().copied().unwrap_or_default();
        reply.array(4);
        reply.bulk(event.as_bytes());
        reply.integer(at as i64);
        reply.integer(millis as i64);
        reply.integer(series.longest as i64);
    }
    Ok(())
}

pub(super) fn history(
    context: &HandlerContext<'_>,
    args: &Args<'_>,
    reply: &mut ReplyWriter<'_>,
) -> HandlerResult {
    let series = context.db.diagnostics.latency.of(&args[0]).unwrap_or_default();
    reply.array(series.samples.len());
    for (at, millis) in series.samples {
        reply.array(2);
        reply.integer(at as i64);
        reply.integer(millis as i64);
    }
    Ok(())
}

pub(super) fn reset(
    context: &HandlerContext<'_>,
    args: &Args<'_>,
    reply: &mut ReplyWriter<'_>,
) -> HandlerResult {
    reply.integer(context.db.diagnostics.latency.reset(args.as_slice()) as i64);
    Ok(())
}

pub(super) fn graph(
    context: &HandlerContext<'_>,
    args: &Args<'_>,
    reply: &mut ReplyWriter<'_>,
) -> HandlerResult {
    let Some(series) = context.db.diagnostics.latency.of(&args[0]) else {
        let text = [b"ERR No samples available for event '", &args[0][..], b"'"].concat();
        return Err(ReplyError::from_bytes(text));
    };
    let event = String::from_utf8_lossy(&args[0]).into_owned();
    reply.verbatim("txt", draw(&event, &series).as_bytes());
    Ok(())
}

/// Height of the graph, in rows.
const GRAPH_ROWS: u64 = 4;

/// Draws one column per sample. Its height is the latency, and its age is printed below.
fn draw(event: &str, series: &LatencySeries) -> String {
    let latencies = series.samples.iter().map(|(_, millis)| *millis);
    let low = latencies.clone().min().unwrap_or(0);
    let high = latencies.max().unwrap_or(0);
    let mut text = format!("{event} - high {high} ms, low {low} ms (all time high {} ms)\n", series.longest);
    text.push_str(&"-".repeat(80));
    text.push('\n');
    let level = |millis: u64| (millis - low) * (GRAPH_ROWS - 1) / (high - low).max(1);
    for row in (0..GRAPH_ROWS).rev() {
        for (_, millis) in &series.samples {
            text.push(match level(*millis) {
                top if top == row => '#',
                top if top > row => '|',
                _ if row == 0 => '_',
                _ => ' ',
            });
        }
        text.push('\n');
    }
    let now = wall_micros() / 1_000_000;
    let ages: Vec<String> = series.samples.iter().map(|(at, _)| age(now.saturating_sub(*at))).collect();
    text.push('\n');
    for row in 0..ages.iter().map(String::len).max().unwrap_or(0) {
        text.extend(ages.iter().map(|age| age.chars().nth(row).unwrap_or(' ')));
        text.push('\n');
    }
    text
}

fn age(seconds: u64) -> String {
    match seconds {
        0..60 => format!("{seconds}s"),
        60..3600 => format!("{}m", seconds / 60),
        3600..86_400 => format!("{}h", seconds / 3600),
        _ => format!("{}d", seconds / 86_400),
    }
}

/// Replies with the findings of `meridian doctor`, followed by the latency spikes of this process. A client that does
/// not administer the cluster gets only the findings about its database.
pub(super) fn doctor(context: &HandlerContext<'_>, reply: &ReplyWriter<'_>) -> HandlerOutcome {
    let db = Arc::clone(context.db);
    let protocol = reply.protocol();
    let spikes = spikes(context);
    let only = (!db.is_administrator(context.session)).then(|| db.name.clone());
    let shows_keys = context.session.may_call(&[b"SLOWLOG", b"GET"]);
    HandlerOutcome::Async(Box::pin(async move {
        let findings = match db.process.diagnosis().await {
            Ok(diagnosis) => match &only {
                Some(name) => diagnosis.tenant_report(name, shows_keys).to_string(),
                None => diagnosis.report(None, shows_keys).to_string(),
            },
            Err(error) => format!("The cluster cannot be checked: {error}\n"),
        };
        let mut bytes = Vec::new();
        ReplyWriter::new(&mut bytes, protocol).verbatim("txt", format!("{findings}\n{spikes}").as_bytes());
        bytes
    }))
}

fn spikes(context: &HandlerContext<'_>) -> String {
    let events = context.db.diagnostics.latency.all();
    let threshold = context.db.process.config.load().latency_threshold_ms;
    let mut text = String::new();
    if threshold == 0 {
        text.push_str(
            "Latency monitoring is off: CONFIG SET latency-monitor-threshold <milliseconds> makes this process record \
             commands that take as long or longer.\n",
        );
    } else if events.is_empty() {
        let _ = writeln!(text, "No command has taken {threshold} milliseconds or more.");
    }
    for (number, (event, series)) in events.iter().enumerate() {
        let count = series.samples.len() as u64;
        let sum: u64 = series.samples.iter().map(|(_, millis)| millis).sum();
        let _ = writeln!(
            text,
            "{}. {event}: {count} latency spikes (average {} ms). Worst all time event {} ms.",
            number + 1,
            sum / count.max(1),
            series.longest
        );
    }
    if !events.is_empty() {
        text.push_str(
            "SLOWLOG GET shows which commands they were. The time includes replication to a quorum.\n",
        );
    }
    text
}

pub(super) fn histogram(
    context: &HandlerContext<'_>,
    args: &Args<'_>,
    reply: &mut ReplyWriter<'_>,
) -> HandlerResult {
    let all = context.db.stats.histograms();
    let wanted: Vec<(Command, &Histogram)> = if args.is_empty() {
        all
    } else {
        let named = |command: &Command| {
            args.iter().any(|name| {
                let parent = command
                    .spec()
                    .parent()
                    .is_some_and(|parent| parent.as_bytes().eq_ignore_ascii_case(name));
                parent || lookup(name) == Some(*command)
            })
        };
        all.into_iter().filter(|(command, _)| named(command)).collect()
    };
    reply.map(wanted.len());
    for (command, histogram) in wanted {
        reply.bulk(command.spec().name.to_ascii_lowercase().as_bytes());
        reply.map(2);
        reply.bulk(b"calls");
        reply.integer(histogram.calls() as i64);
        reply.bulk(b"histogram_usec");
        let steps = histogram.cumulative();
        reply.map(steps.len());
        for (micros, calls) in steps {
            reply.integer(micros as i64);
            reply.integer(calls as i64);
        }
    }
    Ok(())
}

//! The client-side caching commands: CLIENT TRACKING, CACHING, GETREDIR and TRACKINGINFO.

use std::sync::Arc;

use bytes::Bytes;
use meridian_command::{Args, ReplyError, ReplyWriter, number::parse_i64};

use super::{HandlerContext, HandlerOutcome, HandlerResult, limits::at_most, on_or_off};
use crate::{
    BufferLease,
    admission::quota::QuotaRole,
    clients::ClientFlags,
    tracking::{TrackingGuard, TrackingMode},
};

/// The most prefixes of one client.
const PREFIXES_MAX: usize = 10_000;
/// The bytes that are charged for a prefix besides its text.
const PREFIX_BYTES: usize = 384;

const SWITCHES_BCAST: ReplyError = ReplyError::new(
    "ERR You can't switch BCAST mode on/off before disabling tracking for this client, and then re-enabling it with a \
     different mode.",
);
const SWITCHES_OPT: ReplyError = ReplyError::new(
    "ERR You can't switch OPTIN/OPTOUT mode before disabling tracking for this client, and then re-enabling it with a \
     different mode.",
);
const NO_SUCH_TARGET: ReplyError = ReplyError::new("ERR The client ID you want redirect to does not exist");

/// The options that follow ON or OFF.
#[derive(Debug)]
struct TrackingOptions {
    mode: TrackingMode,
    /// The id of the client that receives the invalidations; 0 for the client itself.
    redirect: u64,
    prefixes: Vec<Bytes>,
}

/// Parses the options. If the redirect target belongs to another process, its id is stored in `remote_target`, even if
/// parsing fails later: a missing target must be reported before any error in the options after it.
fn parse(
    context: &HandlerContext<'_>,
    words: &[&[u8]],
    remote_target: &mut Option<u64>,
) -> Result<TrackingOptions, ReplyError> {
    let mut asked = TrackingOptions { mode: TrackingMode::empty(), redirect: 0, prefixes: Vec::new() };
    let mut rest = words;
    loop {
        rest = match rest {
            [] => return Ok(asked),
            [option, id, tail @ ..] if option.eq_ignore_ascii_case(b"redirect") => {
                if asked.redirect != 0 {
                    return Err(ReplyError::new("ERR A client can only redirect to a single other client"));
                }
                let id = parse_i64(id).ok_or(ReplyError::NOT_AN_INTEGER)?;
                asked.redirect = u64::try_from(id).ok().filter(|id| *id > 0).ok_or(NO_SUCH_TARGET)?;
                if !context.db.clients.has_given_out(asked.redirect) {
                    *remote_target = Some(asked.redirect);
                } else if context.db.clients.get(asked.redirect).is_none() {
                    return Err(NO_SUCH_TARGET);
                }
                tail
            }
            [option, prefix, tail @ ..] if option.eq_ignore_ascii_case(b"prefix") => {
                asked.prefixes.push(Bytes::copy_from_slice(prefix));
                tail
            }
            [option, tail @ ..] => {
                let known = [
                    (&b"bcast"[..], TrackingMode::BCAST),
                    (b"optin", TrackingMode::OPTIN),
                    (b"optout", TrackingMode::OPTOUT),
                    (b"noloop", TrackingMode::NOLOOP),
                ];
                let mode = known.iter().find(|(name, _)| option.eq_ignore_ascii_case(name));
                asked.mode |= mode.ok_or(ReplyError::SYNTAX)?.1;
                tail
            }
        }
    }
}

/// Checks that the options are consistent with each other and with the current mode (`now`).
fn check(asked: &TrackingOptions, now: TrackingMode) -> Result<(), ReplyError> {
    let has = |mode: TrackingMode| asked.mode.contains(mode);
    let refusals = [
        (
            !has(TrackingMode::BCAST) && !asked.prefixes.is_empty(),
            ReplyError::new("ERR PREFIX option requires BCAST mode to be enabled"),
        ),
        (
            now.contains(TrackingMode::ON) && has(TrackingMode::BCAST) != now.contains(TrackingMode::BCAST),
            SWITCHES_BCAST,
        ),
        (
            has(TrackingMode::BCAST) && asked.mode.intersects(TrackingMode::OPTIN | TrackingMode::OPTOUT),
            ReplyError::new("ERR OPTIN and OPTOUT are not compatible with BCAST"),
        ),
        (
            has(TrackingMode::OPTIN | TrackingMode::OPTOUT),
            ReplyError::new("ERR You can't specify both OPTIN mode and OPTOUT mode"),
        ),
        (
            has(TrackingMode::OPTIN) && now.contains(TrackingMode::OPTOUT)
                || has(TrackingMode::OPTOUT) && now.contains(TrackingMode::OPTIN),
            SWITCHES_OPT,
        ),
    ];
    refusals.into_iter().find(|(refused, _)| *refused).map_or(Ok(()), |(_, error)| Err(error))
}

/// Checks that no key can match two prefixes; `known` are the client's existing prefixes.
fn check_overlaps(prefixes: &[Bytes], known: &[Bytes]) -> Result<(), ReplyError> {
    let Some(at) = first_overlapping(prefixes, known) else { return Ok(()) };
    let prefix = &prefixes[at];
    let overlap = |other: &&Bytes| prefix.starts_with(other) || other.starts_with(prefix);
    let existing = known.iter().find(overlap).map(|other| overlaps(prefix, b"an existing prefix", other));
    let provided = || {
        prefixes[at + 1..]
            .iter()
            .find(overlap)
            .map(|other| overlaps(prefix, b"another provided prefix", other))
    };
    existing.or_else(provided).map_or(Ok(()), Err)
}

/// The index of the first of `prefixes` that overlaps another, or a known one.
fn first_overlapping(prefixes: &[Bytes], known: &[Bytes]) -> Option<usize> {
    let mut sorted: Vec<(&Bytes, usize)> = prefixes.iter().chain(known).zip(0..).collect();
    sorted.sort_unstable();
    // In this order, a prefix is followed directly by all that extend it.
    let mut shortest: Option<(&Bytes, usize)> = None;
    let mut first = usize::MAX;
    for (prefix, at) in sorted {
        match shortest {
            Some((start, start_at)) if prefix.starts_with(start) => first = first.min(at).min(start_at),
            _ => shortest = Some((prefix, at)),
        }
    }
    (first < prefixes.len()).then_some(first)
}

fn overlaps(prefix: &[u8], which: &[u8], other: &[u8]) -> ReplyError {
    let end = b"'. Prefixes for a single client must not overlap.";
    ReplyError::from_bytes([b"ERR Prefix '", prefix, b"' overlaps with ", which, b" '", other, end].concat())
}

/// Parses and validates a CLIENT TRACKING call, and reserves memory for each prefix. `None` means OFF.
fn parse_mode(
    context: &HandlerContext<'_>,
    args: &Args<'_>,
    remote_target: &mut Option<u64>,
) -> Result<Option<(TrackingOptions, Vec<BufferLease>)>, ReplyError> {
    let mut asked = parse(context, args.from(1).as_slice(), remote_target)?;
    if !on_or_off(&args[0])? {
        return Ok(None);
    }
    let now = context.session.tracked();
    check(&asked, now.map_or(TrackingMode::empty(), |tracked| tracked.mode()))?;
    if asked.mode.contains(TrackingMode::BCAST) {
        // Admission lets the command pass the rate limit, as one that only sets a mode. A transaction has paid already.
        if !asked.prefixes.is_empty() && context.db.limiter.is_on() && !context.session.executes() {
            context.db.limiter.charge(QuotaRole::Alone)?;
        }
        let known = now.map(|tracked| tracked.prefixes()).unwrap_or_default();
        at_most("prefixes", known.len() + asked.prefixes.len(), PREFIXES_MAX)?;
        check_overlaps(&asked.prefixes, &known)?;
        if asked.prefixes.is_empty() {
            asked.prefixes.push(Bytes::new());
        }
    }
    let reserve = |prefix: &Bytes| context.db.stats.pools.requests.reserve(prefix.len() + PREFIX_BYTES);
    let leases = asked.prefixes.iter().map(reserve).collect::<Result<_, _>>()?;
    Ok(Some((asked, leases)))
}

/// CLIENT TRACKING. ON is confirmed only once no invalidation can be missed.
pub(super) fn tracking(
    context: &mut HandlerContext<'_>,
    args: &Args<'_>,
) -> Result<HandlerOutcome, ReplyError> {
    let mut remote_target = None;
    let asked = parse_mode(context, args, &mut remote_target);
    if remote_target.is_none()
        && let Err(error) = asked
    {
        return Err(error);
    }
    let target =
        remote_target.map(|id| context.db.remote_clients.inquire(id, &[b"LIST", id.to_string().as_bytes()]));
    let tracking = Arc::clone(&context.db.tracking);
    let own = Arc::clone(&tracking);
    let output = Arc::clone(context.output);
    let tracked =
        Arc::clone(context.session.begin_tracking(|client| TrackingGuard::new(own, client, output)));
    let switched = async move {
        if let Some(target) = target {
            target.await?.ok_or(NO_SUCH_TARGET)?;
        }
        let Some((asked, leases)) = asked? else {
            tracking.disable(&tracked);
            return Ok(());
        };
        tracking.enable(
            &tracked,
            asked.mode,
            asked.redirect,
            asked.prefixes.into_iter().zip(leases).collect(),
        );
        let begun = tracking.router().tracked().await;
        begun.inspect_err(|_| tracking.disable(&tracked))
    };
    Ok(HandlerOutcome::Async(Box::pin(async move {
        let mut reply = Vec::new();
        match switched.await {
            Ok(()) => reply.extend_from_slice(b"+OK\r\n"),
            Err(error) => error.write(&mut reply),
        }
        reply
    })))
}

pub(super) fn caching(
    context: &HandlerContext<'_>,
    args: &Args<'_>,
    reply: &mut ReplyWriter<'_>,
) -> HandlerResult {
    let tracked = context.session.tracked().ok_or(ReplyError::new(
        "ERR CLIENT CACHING can be called only when the client is in tracking mode with OPTIN or OPTOUT mode enabled",
    ))?;
    let (mode, error) = match args[0].to_ascii_lowercase().as_slice() {
        b"yes" => (
            TrackingMode::OPTIN,
            "ERR CLIENT CACHING YES is only valid when tracking is enabled in OPTIN mode.",
        ),
        b"no" => (
            TrackingMode::OPTOUT,
            "ERR CLIENT CACHING NO is only valid when tracking is enabled in OPTOUT mode.",
        ),
        _ => return Err(ReplyError::SYNTAX),
    };
    if !tracked.mode().contains(mode) {
        return Err(ReplyError::new(error));
    }
    tracked.set_caching(true);
    reply.ok();
    Ok(())
}

/// CLIENT GETREDIR.
pub(super) fn redirection(context: &HandlerContext<'_>, reply: &mut ReplyWriter<'_>) -> HandlerResult {
    reply.integer(context.session.client().redirect());
    Ok(())
}

/// CLIENT TRACKINGINFO.
pub(super) fn info(context: &HandlerContext<'_>, reply: &mut ReplyWriter<'_>) -> HandlerResult {
    let tracked = context.session.tracked();
    let mode = tracked.map_or(TrackingMode::empty(), |tracked| tracked.mode());
    let client = context.session.client();
    let has = |what: TrackingMode| mode.contains(what);
    let flags = [
        (true, if has(TrackingMode::ON) { "on" } else { "off" }),
        (has(TrackingMode::BCAST), "bcast"),
        (has(TrackingMode::OPTIN), "optin"),
        (has(TrackingMode::OPTIN | TrackingMode::CACHING), "caching-yes"),
        (has(TrackingMode::OPTOUT), "optout"),
        (has(TrackingMode::OPTOUT | TrackingMode::CACHING), "caching-no"),
        (has(TrackingMode::NOLOOP), "noloop"),
        (client.flags().contains(ClientFlags::BROKEN_REDIRECT), "broken_redirect"),
    ];
    let flags: Vec<&str> = flags.into_iter().filter(|(set, _)| *set).map(|(_, name)| name).collect();
    reply.map(3);
    reply.bulk(b"flags");
    reply.set(flags.len());
    for flag in flags.iter() {
        reply.bulk(flag.as_bytes());
    }
    reply.bulk(b"redirect");
    reply.integer(client.redirect());
    reply.bulk(b"prefixes");
    let prefixes = tracked.map(|tracked| tracked.prefixes()).unwrap_or_default();
    reply.array(prefixes.len());
    for prefix in prefixes.iter() {
        reply.bulk(prefix);
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn bytes(names: &[&'static str]) -> Vec<Bytes> {
        names.iter().map(|name| Bytes::from_static(name.as_bytes())).collect()
    }

    #[test]
    fn prefixes_of_one_client_must_not_overlap() {
        let refused = |prefixes: &[&'static str], known: &[&'static str]| {
            check_overlaps(&bytes(prefixes), &bytes(known)).err().map(|error| error.text().into_owned())
        };
        assert_eq!(refused(&["a", "b"], &["c"]), None);
        assert_eq!(
            refused(&["foo"], &["fo"]).as_deref(),
            Some(
                "ERR Prefix 'foo' overlaps with an existing prefix 'fo'. Prefixes for a single client must not overlap."
            )
        );
        assert_eq!(
            refused(&["x", "fo", "foo"], &[]).as_deref(),
            Some(
                "ERR Prefix 'fo' overlaps with another provided prefix 'foo'. Prefixes for a single client must not overlap."
            )
        );
    }

    #[test]
    fn the_first_overlap_is_that_of_a_comparison_of_all_pairs() {
        let names = bytes(&["", "a", "ab", "abc", "ac", "b", "ba"]);
        for number in 0..names.len().pow(4) {
            let all: Vec<Bytes> =
                (0..4).map(|place| names[number / names.len().pow(place) % names.len()].clone()).collect();
            let overlaps = |at: &usize| {
                (0..4).any(|other| {
                    other != *at && (all[other].starts_with(&all[*at]) || all[*at].starts_with(&all[other]))
                })
            };
            assert_eq!(first_overlapping(&all[..3], &all[3..]), (0..3).find(overlaps), "{all:?}");
        }
    }

    #[test]
    fn a_mode_is_left_by_off_only() {
        let asked = |mode| TrackingOptions { mode, redirect: 0, prefixes: Vec::new() };
        assert!(check(&asked(TrackingMode::OPTIN), TrackingMode::ON).is_ok());
        assert!(check(&asked(TrackingMode::OPTIN), TrackingMode::ON | TrackingMode::OPTOUT).is_err());
        assert!(check(&asked(TrackingMode::BCAST), TrackingMode::ON).is_err());
        assert!(check(&asked(TrackingMode::BCAST), TrackingMode::empty()).is_ok());
        assert!(check(&asked(TrackingMode::BCAST | TrackingMode::OPTIN), TrackingMode::empty()).is_err());
        assert!(check(&asked(TrackingMode::OPTIN | TrackingMode::OPTOUT), TrackingMode::empty()).is_err());
    }
}

//! Makes the members of a set [`Expirable`], and adds members with an expiry: SADDEX.

use meridian_command::{Args, EngineCommand, ReplyError, ReplyWriter};
use smallvec::SmallVec;

use crate::{
    budget::tally,
    changes::ShortForm,
    effect::EventClass,
    family::{
        Outcome,
        expiring::{Expirable, Measure, Terms, in_order, tell_removed},
    },
    keyspace::{Key, Writer},
    real_time::ShardTime,
    settings::EngineSettings,
    value::{Collection, FieldExpiry, Set},
};

impl Expirable for Set {
    const TERMS: Terms = Terms {
        keyword: b"MEMBERS",
        class: EventClass::Set,
        expire_event: "sexpire",
        persist_event: "spersist",
        remove_event: "srem",
        conditions: [b"MNX", b"MXX"],
        keyword_twice: ReplyError::MEMBERS_TWICE,
        keyword_absent: ReplyError::MEMBERS_ABSENT,
        keyword_alone: ReplyError::MEMBERS_EMPTY,
        keyword_misplaced: ReplyError::MEMBERS_MISSING,
        count_mismatch: ReplyError::NUMMEMBERS_MISMATCH,
        count_of_expire: ReplyError::NUMMEMBERS_NOT_POSITIVE,
        count_of_ttl: ReplyError::MEMBER_COUNT_NOT_POSITIVE,
        count_of_exchange: ReplyError::INVALID_MEMBER_COUNT,
    };

    fn expiry_of(&self, name: &[u8], at_ms: u64) -> Option<Option<u64>> {
        Set::expiry_of(self, name, at_ms)
    }

    fn set_expiry(&mut self, name: &[u8], expiry: Option<u64>, settings: &EngineSettings) {
        Set::set_expiry(self, name, expiry, settings);
    }

    fn remove(&mut self, name: &[u8]) {
        Set::remove(self, name);
    }

    fn record_expiries(&self, form: &mut ShortForm<'_>, names: Args<'_>) {
        record_members(form, self, names.iter(), false);
    }

    fn afford_expiries(writer: &mut Writer<'_>, key: Key<'_>, names: Args<'_>) {
        /// Units of work for a member's lookups and its entry in the expiry index, apart from those that grow with the set.
        const EXPIRY: usize = 100;
        writer.afford(key, |set: &Set| {
            // A small set becomes a small hash, which each change walks several times.
            let walks = if set.is_large() { 0 } else { 4 * (set.amount().elements + names.len()).min(512) };
            names.iter().map(|name| EXPIRY + walks + 4 * tally::hashing(name.len())).sum()
        });
    }
}

/// Records the state of the named members: their absence or expiry, and if `adds`, their presence.
pub(crate) fn record_members<'n>(
    form: &mut ShortForm<'_>,
    set: &Set,
    names: impl Iterator<Item = &'n [u8]>,
    adds: bool,
) {
    let members: SmallVec<_, 4> = names.map(|name| (name, set.expiry_of(name, 0))).collect();
    let mut present = members.iter().filter_map(|(name, expiry)| expiry.map(|_| *name)).peekable();
    if adds && present.peek().is_some() {
        form.command(EngineCommand::Sadd).args(present);
    }
    for run in members.chunk_by(|(_, one), (_, other)| one == other) {
        let form = match run[0].1 {
            None => form.command(EngineCommand::Srem),
            // An older Redis can follow a set that has never had an expiry.
            Some(None) if set.expiring().is_none() => continue,
            Some(None) => form.command(EngineCommand::Spersist).arg(b"MEMBERS").number(run.len()),
            Some(Some(at_ms)) => {
                form.command(EngineCommand::Spexpireat).expiry(at_ms).arg(b"MEMBERS").number(run.len())
            }
        };
        form.args(run.iter().map(|(name, _)| *name));
    }
}

/// The options and members of SADDEX.
#[derive(Debug)]
struct SaddexOptions<'a> {
    /// Whether all members must exist (MXX), or none (MNX).
    must_exist: Option<bool>,
    expiry: FieldExpiry,
    members: Args<'a>,
}

impl<'a> SaddexOptions<'a> {
    /// Parses arguments that are [`in_order`].
    fn read(mut rest: &'a [&'a [u8]], now: ShardTime) -> Result<SaddexOptions<'a>, ReplyError> {
        let mut must_exist = None;
        let mut expiry = FieldExpiry::Clear;
        loop {
            let [option, after @ ..] = rest else { return Err(ReplyError::MEMBERS_ABSENT) };
            let is = |name: &[u8]| option.eq_ignore_ascii_case(name);
            rest = match after {
                [_, members @ ..] if is(b"MEMBERS") => {
                    return Ok(SaddexOptions { must_exist, expiry, members: Args::new(members) });
                }
                [time, after @ ..] if let Some(measure) = Measure::of(option) => {
                    expiry = FieldExpiry::At(measure.at_ms(time, now, EngineCommand::Saddex)?);
                    after
                }
                _ if is(b"KEEPTTL") => {
                    expiry = FieldExpiry::Keep;
                    after
                }
                _ if must_exist.replace(is(b"MXX")).is_some() => return Err(ReplyError::SADDEX_CONDITIONS),
                _ => after,
            };
        }
    }
}

pub(crate) fn saddex(writer: &mut Writer<'_>, args: Args<'_>, reply: &mut ReplyWriter<'_>) -> Outcome {
    let ordered = in_order(args.from(1), EngineCommand::Saddex, Set::TERMS, writer.format(), reply)?;
    let SaddexOptions { must_exist, expiry, members } = SaddexOptions::read(&ordered, writer.time())?;
    let key = writer.key(&args[0]);
    let now_ms = writer.expired_ms();
    let set = writer.collection::<Set>(key)?;
    let exists = |member| set.as_deref().is_some_and(|set| set.contains(member, 0));
    if must_exist.is_some_and(|wanted| members.iter().any(|member| exists(member) != wanted)) {
        reply.integer(0);
        return Ok(());
    }
    drop(set);
    Set::afford_expiries(writer, key, members);
    let removes = matches!(expiry, FieldExpiry::At(at_ms) if at_ms <= now_ms);
    let changed = writer.change_or_make_if(key, |set: &mut Set, settings| {
        if !removes {
            set.expect(members.len(), settings);
        }
        let changes =
            |member: &&[u8]| if removes { set.remove(member) } else { add(set, member, expiry, settings) };
        let changed: Vec<&[u8]> = members.iter().filter(changes).collect();
        let any = !changed.is_empty();
        (changed, any)
    })?;
    let names = changed.iter().copied();
    writer.record_from(key, |form, set| record_members(form, set, names.clone(), true));
    if removes && !changed.is_empty() {
        tell_removed::<Set>(writer, key, names)?;
    } else if !changed.is_empty() {
        writer.event_of(EventClass::Set, "sadd", key, names.clone());
        if matches!(expiry, FieldExpiry::At(_)) {
            writer.event_of(EventClass::Set, "sexpire", key, names);
        }
    }
    reply.integer(i64::from(!changed.is_empty()));
    Ok(())
}

/// Adds a member with an expiry, and returns whether that has changed the set.
fn add(set: &mut Set, member: &[u8], expiry: FieldExpiry, settings: &EngineSettings) -> bool {
    let old = set.expiry_of(member, 0);
    let new = expiry.after(old.flatten());
    if old.is_none() {
        set.add(member, settings);
    }
    if old.flatten() != new {
        set.set_expiry(member, new, settings);
    }
    old != Some(new)
}

//! XNACK: releases pending entries without acknowledging them, so that other consumers can claim them.

use meridian_command::{Args, ReplyError, ReplyWriter, number::parse_i64};

use super::{change_beside, claim::need_group, syntax};
use crate::{
    family::{Outcome, integer},
    keyspace::Writer,
    value::stream::{Pending, References, Stream, StreamId},
};

/// How XNACK changes an entry's delivery count.
#[derive(Clone, Copy, Debug)]
enum Count {
    /// Decrement the count, so that the last delivery does not count (SILENT).
    Undone,
    Kept,
    Set(u64),
}

#[derive(Debug)]
struct XnackOptions {
    count: Count,
    ids: Vec<StreamId>,
    /// FORCE: also release entries that exist in the stream but are not pending.
    force: bool,
}

impl XnackOptions {
    fn read(mode: &[u8], mut rest: &[&[u8]]) -> Result<XnackOptions, ReplyError> {
        let modes =
            [(&b"SILENT"[..], Count::Undone), (b"FAIL", Count::Kept), (b"FATAL", Count::Set(Pending::FATAL))];
        let (_, mut count) = modes
            .into_iter()
            .find(|(name, _)| name.eq_ignore_ascii_case(mode))
            .ok_or(ReplyError::XNACK_MODE)?;
        let mut ids = None;
        let mut force = false;
        while let [option, after @ ..] = rest {
            let is = |name: &[u8]| option.eq_ignore_ascii_case(name);
            rest = match after {
                [number, after @ ..] if is(b"IDS") => {
                    let number =
                        parse_i64(number).filter(|number| (1..=i64::from(i32::MAX)).contains(number));
                    let number = number.ok_or(ReplyError::XNACK_COUNT)? as usize;
                    let (listed, after) = after.split_at_checked(number).ok_or(ReplyError::XNACK_TOO_FEW)?;
                    ids = Some(listed);
                    after
                }
                [number, after @ ..] if is(b"RETRYCOUNT") => {
                    count = Count::Set(
                        u64::try_from(integer(number)?).map_err(|_| ReplyError::XNACK_RETRY_COUNT)?,
                    );
                    after
                }
                after if is(b"FORCE") => {
                    force = true;
                    after
                }
                _ => return Err(ReplyError::xnack_option(option)),
            };
        }
        Ok(XnackOptions { count, ids: syntax::ids(Args::new(ids.ok_or(ReplyError::XNACK_NO_IDS)?))?, force })
    }
}

pub(crate) fn xnack(writer: &mut Writer<'_>, args: Args<'_>, reply: &mut ReplyWriter<'_>) -> Outcome {
    let key = writer.key(&args[0]);
    let group = &args[1];
    need_group(writer, key, group)?;
    let XnackOptions { count, ids, force } = XnackOptions::read(&args[2], args.from(3).as_slice())?;
    writer.afford::<Box<Stream>>(key, |stream| {
        let looked_up = if force { &ids[..] } else { &[] };
        stream.price_of_removing(looked_up, References::Keep) + Stream::price_of_lookups(group, ids.len())
    });
    let released = change_beside(writer, key, |stream| {
        let mut release = |id: &&StreamId| {
            let may_force = force && stream.get(**id).is_some();
            let released = stream.change_group(group, |group| {
                let before =
                    group.pending(**id).map(|pending| pending.deliveries).or(may_force.then_some(0))?;
                let deliveries = match count {
                    Count::Undone => before.saturating_sub(1),
                    Count::Kept => before,
                    Count::Set(deliveries) => deliveries,
                };
                group.release(**id, deliveries);
                Some(())
            });
            released.flatten().is_some()
        };
        let released = ids.iter().filter(&mut release).count();
        (released, released > 0)
    })?;
    reply.integer(released.unwrap_or(0) as i64);
    Ok(())
}

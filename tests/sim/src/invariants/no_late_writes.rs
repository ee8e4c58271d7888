//! A write is never applied after one that began later than its deadline, whatever its client was told.

use std::{collections::BTreeMap, time::Duration};

use super::Violation;
use crate::history::Appended;

/// How long a command may take from its client to the proxy on the same host.
const LOOPBACK_TIME: Duration = Duration::from_millis(5);

/// Judges the order of the tokens in one journal.
pub(crate) fn judge(
    key: &str,
    journal: &str,
    appended: &[Appended],
    timeout: Duration,
) -> Result<(), Violation> {
    let called: BTreeMap<&str, u64> = appended.iter().map(|append| (&*append.token, append.called)).collect();
    let allowed = (timeout + LOOPBACK_TIME).as_micros() as u64;
    let mut newest = (0, "");
    for (token, at) in journal.split_terminator(';').filter_map(|token| Some((token, *called.get(token)?))) {
        if newest.0 > at + allowed {
            let what = format!("{key}: {token} of {at} was applied after {} of {}", newest.1, newest.0);
            return Err(Violation::new("no write is applied after its deadline", what));
        }
        newest = newest.max((at, token));
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::history::Fate;

    #[test]
    fn a_write_may_be_overtaken_only_until_its_deadline() {
        let all = [("old", 0), ("soon", 900_000), ("new", 1_100_000)].map(|(token, called)| Appended {
            token: token.to_owned(),
            called,
            fate: Fate::Unknown,
        });
        let holds = |journal| judge("k", journal, &all, Duration::from_secs(1)).is_ok();
        assert_eq!(["soon;old;new;", "new;soon;", "new;soon;old;"].map(holds), [true, true, false]);
    }
}

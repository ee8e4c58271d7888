//! Looks at the commands of a feed before they are spooled: notes their keys, and drops those of the numbered databases that
//! the other server lacks. A replica would apply these to another.

use bytes::Bytes;
use meridian_command::number::parse_u64;
use meridian_resp::{Progress, RequestLimits, RequestParser};
use meridian_transfer::DB_INDEX_COUNT;

use super::WayBackError;
use crate::written::WrittenKeys;

/// The commands that are kept, and whether a change was dropped.
pub(super) fn screen(
    commands: Bytes,
    db_count: u8,
    written: &WrittenKeys,
) -> Result<(Bytes, bool), WayBackError> {
    if db_count >= DB_INDEX_COUNT && !written.is_collecting() {
        return Ok((commands, false));
    }
    let limits =
        RequestLimits { bulk: u32::MAX as usize, args: i32::MAX as usize, ..RequestLimits::default() };
    let is_lacking = |db: u64| db >= db_count.into();
    let mut parser = RequestParser::new();
    let mut kept = Vec::with_capacity(commands.len());
    let mut has_dropped = false;
    let mut db = 0;
    let mut start = 0;
    let malformed = |error| WayBackError::Gap(format!("a command is malformed: {error}"));
    while parser.parse(&commands, &limits).map_err(malformed)? == Progress::Command {
        let words: Vec<&[u8]> = parser.args(&commands).collect();
        let numbers = || words[1..].iter().filter_map(|word| parse_u64(word));
        let is_dropped = match words[0] {
            b"SELECT" => {
                db = numbers().next().unwrap_or(0);
                is_lacking(db)
            }
            b"SWAPDB" => numbers().any(is_lacking),
            b"MULTI" | b"EXEC" | b"FUNCTION" | b"FLUSHALL" => false,
            _ => is_lacking(db),
        };
        written.add(db, &words);
        let end = parser.span().end;
        if !is_dropped {
            kept.extend_from_slice(&commands[start..end]);
        }
        has_dropped |= is_dropped;
        start = end;
    }
    Ok((kept.into(), has_dropped))
}

#[cfg(test)]
mod tests {
    use meridian_resp::write_command;

    use super::*;

    fn encoded(lines: &str) -> Bytes {
        let mut bytes = Vec::new();
        for line in lines.split(", ") {
            write_command(&mut bytes, line.split(' ').map(str::as_bytes).collect::<Vec<_>>().into_iter());
        }
        bytes.into()
    }

    #[test]
    fn only_the_changes_of_lacking_databases_are_dropped() {
        let all = encoded(
            "SELECT 4, MULTI, SET a 1, FLUSHDB, FLUSHALL, SELECT 3, SET b 1, EXEC, SWAPDB 0 4, SWAPDB 0 1",
        );
        let kept = encoded("MULTI, FLUSHALL, SELECT 3, SET b 1, EXEC, SWAPDB 0 1");
        assert_eq!(screen(all.clone(), 4, &WrittenKeys::default()), Ok((kept, true)));
        assert_eq!(screen(all.clone(), 5, &WrittenKeys::default()), Ok((all, false)));
    }
}

//! Splits the reply that the engine has written for one part of a command.

use meridian_command::number::parse_u64;

/// The elements of an array, or the keys and values of a map. `None` for any other reply, also for null.
pub(super) fn elements(reply: &[u8]) -> Option<Vec<&[u8]>> {
    let (kind, count, mut rest) = first_line(reply)?;
    let count = match kind {
        b'*' => count?,
        b'%' => 2 * count?,
        _ => return None,
    };
    (0..count).map(|_| rest.split_off(..length(rest)?)).collect()
}

/// The bytes of the reply at the start.
fn length(replies: &[u8]) -> Option<usize> {
    let (kind, count, rest) = first_line(replies)?;
    let content = match (kind, count) {
        (b'$', Some(bytes)) => bytes + 2,
        (b'*' | b'%', Some(_)) => elements(replies)?.iter().map(|element| element.len()).sum(),
        _ => 0,
    };
    Some(replies.len() - rest.len() + content)
}

/// The type of a reply, the number in its first line unless that is negative, and the bytes after that line.
fn first_line(reply: &[u8]) -> Option<(u8, Option<usize>, &[u8])> {
    let end = reply.iter().position(|byte| *byte == b'\n')?;
    let count = parse_u64(reply.get(1..end)?.trim_ascii()).and_then(|count| usize::try_from(count).ok());
    Some((reply[0], count, &reply[end + 1..]))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn nested_elements_stay_whole() {
        let parts: [&[u8]; 4] = [b"$3\r\na\nb\r\n", b"$-1\r\n", b"%1\r\n:7\r\n*1\r\n_\r\n", b"*-1\r\n"];
        assert_eq!(elements(&[b"*4\r\n", &parts.concat()[..]].concat()), Some(parts.to_vec()));
        assert_eq!(elements(b"*-1\r\n"), None);
        assert_eq!(elements(b"*2\r\n:1\r\n"), None);
    }
}

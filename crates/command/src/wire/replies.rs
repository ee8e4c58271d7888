//! The replies to a batch of commands: each is `length u32 | bytes`, little endian, in the order of the commands.

/// Iterates over the replies of a batch without copying them.
///
/// Iteration ends at a truncated frame; [`Replies::rest`] is then not empty.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Replies<'a> {
    rest: &'a [u8],
}

impl<'a> Replies<'a> {
    /// Starts at the first reply of `frames`.
    pub fn new(frames: &'a [u8]) -> Replies<'a> {
        Replies { rest: frames }
    }

    /// The frames that have not been read yet.
    pub fn rest(&self) -> &'a [u8] {
        self.rest
    }

    /// Appends one reply, which must be shorter than 4 GiB, to `frames`.
    pub fn put(frames: &mut Vec<u8>, reply: &[u8]) {
        frames.extend_from_slice(&(reply.len() as u32).to_le_bytes());
        frames.extend_from_slice(reply);
    }
}

impl<'a> Iterator for Replies<'a> {
    type Item = &'a [u8];

    #[inline]
    fn next(&mut self) -> Option<&'a [u8]> {
        let (length, behind) = self.rest.split_first_chunk::<4>()?;
        let (reply, rest) = behind.split_at_checked(u32::from_le_bytes(*length) as usize)?;
        self.rest = rest;
        Some(reply)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn replies_read_back_and_a_truncated_frame_stays_unread() {
        let written = [&b"+OK\r\n"[..], b"", b":1\r\n"];
        let mut frames = Vec::new();
        for reply in written.iter() {
            Replies::put(&mut frames, reply);
        }
        assert_eq!(Replies::new(&frames).collect::<Vec<_>>(), written);
        for cut in 14..frames.len() {
            let mut replies = Replies::new(&frames[..cut]);
            assert_eq!(replies.by_ref().collect::<Vec<_>>(), written[..2]);
            assert_eq!(replies.rest(), &frames[13..cut]);
        }
    }
}

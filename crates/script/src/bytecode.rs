//! Strips debug information from compiled Lua code, which Lua 5.1 cannot do itself.
//!
//! The format is that of `ldump.c`. Numbers have the native size and byte order, because the code was compiled on this
//! machine.

const HEADER: usize = 12;
const NUMBER: u8 = 3;
const TEXT: u8 = 4;

/// Removes line numbers and the names of sources, variables and upvalues. Returns `None` if `code` is not valid
/// bytecode.
pub(crate) fn stripped(code: &[u8]) -> Option<Vec<u8>> {
    let mut copy = Copy { rest: code, out: Vec::with_capacity(code.len()) };
    copy.keep(HEADER)?;
    copy.function()?;
    copy.rest.is_empty().then_some(copy.out)
}

struct Copy<'a> {
    rest: &'a [u8],
    out: Vec<u8>,
}

impl<'a> Copy<'a> {
    fn take(&mut self, bytes: usize) -> Option<&'a [u8]> {
        let (taken, rest) = self.rest.split_at_checked(bytes)?;
        self.rest = rest;
        Some(taken)
    }

    fn keep(&mut self, bytes: usize) -> Option<&'a [u8]> {
        let kept = self.take(bytes)?;
        self.out.extend_from_slice(kept);
        Some(kept)
    }

    /// Copies a length-prefixed list whose elements have `bytes` bytes each.
    fn keep_list(&mut self, bytes: usize) -> Option<()> {
        let count = int(self.keep(size_of::<i32>())?)?;
        self.keep(count.checked_mul(bytes)?).map(drop)
    }

    fn drop_list(&mut self, mut entry: impl FnMut(&mut Self) -> Option<()>) -> Option<()> {
        let count = int(self.take(size_of::<i32>())?)?;
        self.out.extend_from_slice(&0_i32.to_ne_bytes());
        (0..count).try_for_each(|_| entry(self))
    }

    fn drop_text(&mut self) -> Option<()> {
        let length = usize::from_ne_bytes(self.take(size_of::<usize>())?.try_into().ok()?);
        self.take(length).map(drop)
    }

    fn function(&mut self) -> Option<()> {
        self.drop_text()?;
        self.out.extend_from_slice(&0_usize.to_ne_bytes());
        // The first and last line numbers, then four bytes: the upvalue count, parameter count, vararg flag and
        // register count.
        self.keep(2 * size_of::<i32>() + 4)?;
        self.keep_list(size_of::<u32>())?;
        for _ in 0..int(self.keep(size_of::<i32>())?)? {
            match self.keep(1)? {
                [NUMBER] => drop(self.keep(size_of::<f64>())?),
                [TEXT] => {
                    let length = usize::from_ne_bytes(self.keep(size_of::<usize>())?.try_into().ok()?);
                    self.keep(length)?;
                }
                [1] => drop(self.keep(1)?),
                _ => {}
            }
        }
        for _ in 0..int(self.keep(size_of::<i32>())?)? {
            self.function()?;
        }
        self.drop_list(|code| code.take(size_of::<i32>()).map(drop))?;
        self.drop_list(|code| {
            code.drop_text()?;
            code.take(2 * size_of::<i32>()).map(drop)
        })?;
        self.drop_list(Self::drop_text)
    }
}

fn int(bytes: &[u8]) -> Option<usize> {
    usize::try_from(i32::from_ne_bytes(bytes.try_into().ok()?)).ok()
}

//! A borrowed view of one command's arguments.

use std::ops::Index;

/// The arguments after the command name, or after the subcommand name for commands such as `OBJECT ENCODING`.
#[derive(Clone, Copy, Debug)]
pub struct Args<'a> {
    parts: &'a [&'a [u8]],
}

impl<'a> Args<'a> {
    /// Wraps the arguments, which must not include the command name.
    pub fn new(parts: &'a [&'a [u8]]) -> Args<'a> {
        Args { parts }
    }

    /// The number of arguments.
    pub fn len(&self) -> usize {
        self.parts.len()
    }

    /// Whether there are no arguments.
    pub fn is_empty(&self) -> bool {
        self.parts.is_empty()
    }

    /// The argument at `index`, if there is one.
    pub fn get(&self, index: usize) -> Option<&'a [u8]> {
        self.parts.get(index).copied()
    }

    /// Iterates over the arguments in order.
    pub fn iter(&self) -> impl ExactSizeIterator<Item = &'a [u8]> + Clone + use<'a> {
        self.parts.iter().copied()
    }

    /// The arguments from `index` on; empty if `index` is past the end.
    pub fn from(&self, index: usize) -> Args<'a> {
        Args { parts: self.parts.get(index..).unwrap_or_default() }
    }

    /// The underlying slice.
    pub fn as_slice(&self) -> &'a [&'a [u8]] {
        self.parts
    }
}

impl Index<usize> for Args<'_> {
    type Output = [u8];

    fn index(&self, index: usize) -> &[u8] {
        self.parts[index]
    }
}

//! Defines the format version, which limits all nodes to writing data that every node of the cluster can read.

mod feature;

use std::sync::{
    Arc,
    atomic::{AtomicU32, Ordering},
};

pub use feature::Feature;

/// The version of everything that nodes write to disk or send to each other.
///
/// Every node announces the newest format that its build can read. The cluster's format rises once all nodes have
/// announced a newer one, and never falls. Until then all nodes write the format that the oldest build reads, so that
/// a node can be rolled back to that build.
///
/// Formats have no ordering operators: code that depends on the format asks for a [`Feature`] with [`Format::has`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, derive_more::Display)]
pub struct Format(u32);

impl Format {
    /// The format assumed for clusters and nodes that do not state one.
    pub const FIRST: Format = Format(1);
    /// The newest format that this build reads and writes. New clusters start with it.
    pub const NEWEST: Format = Format(8);
    /// The format of the previous release. Older processes cannot share a cluster with this build, although it opens their
    /// data. It is the oldest format that this build writes.
    pub const PREVIOUS: Format = Format(7);

    /// The format with this number, or `None` if this build cannot read it. No format has the number 0.
    #[inline]
    pub const fn known(number: u32) -> Option<Format> {
        if Format::FIRST.0 <= number && number <= Format::NEWEST.0 { Some(Format(number)) } else { None }
    }

    /// The number that stands for this format on disk, on the wire and in reports.
    #[inline]
    pub const fn number(self) -> u32 {
        self.0
    }

    /// Whether this format has `feature`.
    #[inline]
    pub const fn has(self, feature: Feature) -> bool {
        self.includes(feature.format())
    }

    /// Checks that a cluster of this format has `feature`.
    ///
    /// # Errors
    /// If it does not.
    pub const fn require(self, feature: Feature) -> Result<(), UpgradeIncomplete> {
        self.require_format(feature.format())
    }

    /// Checks that a cluster of this format can store what needs `other`.
    ///
    /// # Errors
    /// If it cannot.
    pub const fn require_format(self, other: Format) -> Result<(), UpgradeIncomplete> {
        if self.includes(other) { Ok(()) } else { Err(UpgradeIncomplete) }
    }

    /// Whether a node that reads this format can read `other` too. For a format that is known only at run time, such
    /// as that of a peer or of a command; a fixed threshold is a [`Feature`].
    #[inline]
    pub const fn includes(self, other: Format) -> bool {
        self.0 >= other.0
    }

    /// The newer of the two formats.
    #[inline]
    #[must_use]
    pub const fn raised_to(self, other: Format) -> Format {
        if self.includes(other) { self } else { other }
    }

    /// The older of the two formats: the newest that nodes of both can read.
    #[must_use]
    pub const fn common_with(self, other: Format) -> Format {
        if self.includes(other) { other } else { self }
    }
}

/// The cluster's format lacks a feature that a request needs.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("this needs all nodes to run this version: `meridian status` names the others")]
pub struct UpgradeIncomplete;

/// A process of a release before that of [`Format::PREVIOUS`]. The field names it, as the subject of a sentence.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error(
    "{0} runs a release before 0.7, which cannot work with 0.8: upgrade the cluster to 0.7 first, or stop all nodes and \
     install 0.8 everywhere"
)]
pub struct TooOld<T>(pub T);

impl Default for Format {
    fn default() -> Format {
        Format::FIRST
    }
}

impl From<u32> for Format {
    /// Converts from the wire representation, in which 0 means unset.
    #[inline]
    fn from(number: u32) -> Format {
        Format(number).raised_to(Format::FIRST)
    }
}

/// The format that a process writes now: at least [`Format::PREVIOUS`]. Clones share it.
#[derive(Clone, Debug)]
pub struct WrittenFormat(Arc<AtomicU32>);

impl Default for WrittenFormat {
    fn default() -> WrittenFormat {
        WrittenFormat(Arc::new(AtomicU32::new(Format::PREVIOUS.0)))
    }
}

impl WrittenFormat {
    /// The format to write. Costs one atomic load.
    pub fn get(&self) -> Format {
        Format(self.0.load(Ordering::Relaxed))
    }

    /// Raises the written format to `format`. Never lowers it.
    pub fn raise(&self, format: Format) {
        self.0.fetch_max(format.0, Ordering::Relaxed);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_unset_format_defaults_to_the_first() {
        assert_eq!((Format::from(0), Format::from(7)), (Format::FIRST, Format(7)));
    }

    #[test]
    fn only_the_formats_of_this_build_are_known() {
        assert_eq!(Format::known(0), None);
        assert_eq!(Format::known(1), Some(Format::FIRST));
        assert_eq!(Format::known(Format::NEWEST.0), Some(Format::NEWEST));
        assert_eq!(Format::known(Format::NEWEST.0 + 1), None);
    }

    #[test]
    fn two_formats_combine_in_either_order() {
        for (one, other) in [(Format(2), Format(4)), (Format(4), Format(2))] {
            assert_eq!(one.raised_to(other), Format(4));
            assert_eq!(one.common_with(other), Format(2));
        }
    }

    #[test]
    fn the_written_format_never_falls() {
        let written = WrittenFormat::default();
        assert_eq!(written.get(), Format::PREVIOUS);
        written.clone().raise(Format::NEWEST);
        written.raise(Format::FIRST);
        assert_eq!(written.get(), Format::NEWEST);
    }
}

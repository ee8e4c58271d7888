//! Holds the *loans* of a numbered database: rows that were read while the engine was shared, and could not enter the tables.
//!
//! Readers hand out references, so a loan must stay in place while others are added. That takes a tree of cells that are set
//! once. It branches by the bits of a location, and the keyed hash keeps it shallow.

use std::sync::OnceLock;

use super::KeyLocation;
use crate::spill::Loan;

#[derive(Debug, Default)]
pub(super) struct Loans(OnceLock<Box<Node>>);

#[derive(Debug)]
struct Node {
    place: KeyLocation,
    loan: OnceLock<Loan>,
    next: [Loans; 2],
}

/// The branch that a location takes at a depth.
fn branch(place: KeyLocation, depth: u32) -> usize {
    let bits = u64::from(place.slot.number()) << u32::BITS | u64::from(place.hash);
    (bits >> depth & 1) as usize
}

impl Loans {
    /// The cell for a location's loan.
    pub(super) fn cell(&self, place: KeyLocation) -> &OnceLock<Loan> {
        let mut loans = self;
        let mut depth = 0;
        loop {
            let node = loans
                .0
                .get_or_init(|| Box::new(Node { place, loan: OnceLock::new(), next: Default::default() }));
            if node.place == place {
                return &node.loan;
            }
            loans = &node.next[branch(place, depth)];
            depth += 1;
        }
    }

    pub(super) fn take(&mut self, place: KeyLocation) -> Option<Loan> {
        let mut node = self.0.get_mut()?;
        let mut depth = 0;
        while node.place != place {
            node = node.next[branch(place, depth)].0.get_mut()?;
            depth += 1;
        }
        node.loan.take()
    }

    /// Removes all loans.
    pub(super) fn drain(&mut self) -> impl Iterator<Item = (KeyLocation, Loan)> + use<> {
        let mut nodes: Vec<Box<Node>> = self.0.take().into_iter().collect();
        let cells = std::iter::from_fn(move || {
            let Node { place, loan, next } = *nodes.pop()?;
            nodes.extend(next.into_iter().filter_map(|loans| loans.0.into_inner()));
            Some((place, loan))
        });
        cells.filter_map(|(place, loan)| Some((place, loan.into_inner()?)))
    }
}

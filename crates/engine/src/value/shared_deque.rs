//! A double-ended queue whose clones share their elements copy-on-write, in groups.
//!
//! Every write of a script or a transaction clones its value first. With one pointer per node, a push to a list of a
//! million jobs would touch a hundred thousand reference counts.

use std::{
    collections::VecDeque,
    ops::{Index, IndexMut, Range},
};

use meridian_topology::CopyOnWrite;

/// The elements of a full group.
pub(crate) const GROUP: usize = 128;

/// A clone takes a step per group, and the first write to a shared group a step per element.
#[derive(Clone, Debug)]
pub(crate) struct SharedDeque<T> {
    /// All but the first and the last are full, and none is empty.
    groups: VecDeque<CopyOnWrite<VecDeque<T>>>,
    len: usize,
    /// The number of elements that the first group lacks, if another follows it; otherwise 0.
    gap: usize,
}

impl<T> Default for SharedDeque<T> {
    fn default() -> Self {
        SharedDeque { groups: VecDeque::new(), len: 0, gap: 0 }
    }
}

impl<T: Clone> SharedDeque<T> {
    pub(crate) fn len(&self) -> usize {
        self.len
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.len == 0
    }

    /// The group of a position, and the position within it.
    #[inline]
    fn locate(&self, at: usize) -> (usize, usize) {
        match at.saturating_add(self.gap) {
            ..GROUP => (0, at),
            shifted => (shifted / GROUP, shifted % GROUP),
        }
    }

    #[inline]
    pub(crate) fn get(&self, at: usize) -> Option<&T> {
        let (group, inside) = self.locate(at);
        self.groups.get(group)?.get(inside)
    }

    #[inline]
    pub(crate) fn get_mut(&mut self, at: usize) -> Option<&mut T> {
        let (group, inside) = self.locate(at);
        self.groups.get_mut(group)?.get_mut(inside)
    }

    pub(crate) fn front(&self) -> Option<&T> {
        self.groups.front()?.front()
    }

    pub(crate) fn back(&self) -> Option<&T> {
        self.groups.back()?.back()
    }

    pub(crate) fn front_mut(&mut self) -> Option<&mut T> {
        self.groups.front_mut()?.front_mut()
    }

    pub(crate) fn back_mut(&mut self) -> Option<&mut T> {
        self.groups.back_mut()?.back_mut()
    }

    /// The elements at these positions, which must exist.
    pub(crate) fn range(&self, positions: Range<usize>) -> impl DoubleEndedIterator<Item = &T> {
        positions.map(|at| &self[at])
    }

    /// The elements from a position on.
    pub(crate) fn iter_from(&self, at: usize) -> impl DoubleEndedIterator<Item = &T> {
        self.range(at..self.len)
    }

    pub(crate) fn iter(&self) -> impl DoubleEndedIterator<Item = &T> {
        self.groups.iter().flat_map(|group| group.iter())
    }

    /// The position of the first element for which `is_before` is false. It must be false for all later ones.
    pub(crate) fn partition_point(&self, is_before: impl Fn(&T) -> bool) -> usize {
        let at = self.groups.partition_point(|group| group.back().is_some_and(&is_before));
        let first = (at * GROUP).saturating_sub(self.gap);
        self.groups.get(at).map_or(self.len, |group| first + group.partition_point(&is_before))
    }

    pub(crate) fn push_front(&mut self, element: T) {
        self.make_room_in_front().push_front(element);
        self.settle(self.len + 1);
    }

    pub(crate) fn push_back(&mut self, element: T) {
        self.make_room_behind().push_back(element);
        self.settle(self.len + 1);
    }

    fn make_room_in_front(&mut self) -> &mut VecDeque<T> {
        if self.groups.front().is_none_or(|first| first.len() == GROUP) {
            self.groups.push_front(VecDeque::new().into());
        }
        &mut self.groups[0]
    }

    fn make_room_behind(&mut self) -> &mut VecDeque<T> {
        if self.groups.back().is_none_or(|last| last.len() == GROUP) {
            self.groups.push_back(VecDeque::new().into());
        }
        let last = self.groups.len() - 1;
        &mut self.groups[last]
    }

    /// Inserts an element at a position up to the length. Each group up to the nearer end passes one element on.
    pub(crate) fn insert(&mut self, at: usize, element: T) {
        if at >= self.len {
            return self.push_back(element);
        }
        let (mut group, inside) = self.locate(at);
        let is_front_nearer = at < self.len / 2;
        self.groups[group].insert(inside, element);
        while self.groups[group].len() > GROUP {
            if is_front_nearer {
                if group == 0 {
                    self.groups.push_front(VecDeque::new().into());
                    group += 1;
                }
                self.pass_forward(group);
                group -= 1;
            } else {
                if group + 1 == self.groups.len() {
                    self.groups.push_back(VecDeque::new().into());
                }
                self.pass_back(group);
                group += 1;
            }
        }
        self.settle(self.len + 1);
    }

    /// Removes an element. Each group from the nearer end on passes one element towards the hole.
    pub(crate) fn remove(&mut self, at: usize) -> Option<T> {
        let (group, inside) = self.locate(at);
        let removed = self.groups.get_mut(group)?.remove(inside)?;
        let last = self.groups.len() - 1;
        if group != last && at < self.len / 2 {
            (0..group).rev().for_each(|earlier| self.pass_back(earlier));
        } else if group != 0 {
            (group + 1..=last).for_each(|later| self.pass_forward(later));
        }
        self.settle(self.len - 1);
        Some(removed)
    }

    /// Removes the elements at these positions, which must exist. It takes a step for each element up to the nearer end.
    pub(crate) fn remove_range(&mut self, Range { start, end }: Range<usize>) {
        if end - start <= 1 {
            return (start..end).for_each(|at| drop(self.remove(at)));
        }
        if start <= self.len - end {
            let taken: Vec<T> = (0..end).filter_map(|_| self.remove(0)).collect();
            taken.into_iter().take(start).rev().for_each(|kept| self.push_front(kept));
        } else {
            let behind = self.len - end;
            let taken: Vec<T> = (start..self.len).rev().filter_map(|at| self.remove(at)).collect();
            taken.into_iter().take(behind).rev().for_each(|kept| self.push_back(kept));
        }
    }

    /// Moves the first element of a group to the previous one.
    fn pass_forward(&mut self, group: usize) {
        let element = self.groups[group].pop_front();
        self.groups[group - 1].extend(element);
    }

    /// Moves the last element of a group to the next one.
    fn pass_back(&mut self, group: usize) {
        if let Some(element) = self.groups[group].pop_back() {
            self.groups[group + 1].push_front(element);
        }
    }

    /// Restores the invariants at both ends after a change.
    fn settle(&mut self, len: usize) {
        self.groups.pop_front_if(|first| first.is_empty());
        self.groups.pop_back_if(|last| last.is_empty());
        if self.groups.capacity() > 4 * self.groups.len() + 4 {
            self.groups.shrink_to(2 * self.groups.len());
        }
        self.len = len;
        self.gap = if self.groups.len() > 1 { GROUP - self.groups[0].len() } else { 0 };
    }

    /// Consumes the queue, and yields its elements in order.
    pub(crate) fn into_elements(self) -> impl Iterator<Item = T> {
        self.groups.into_iter().flat_map(CopyOnWrite::into_inner)
    }
}

impl<T: Clone> FromIterator<T> for SharedDeque<T> {
    fn from_iter<I: IntoIterator<Item = T>>(elements: I) -> Self {
        let mut deque = SharedDeque::default();
        elements.into_iter().for_each(|element| deque.push_back(element));
        deque
    }
}

impl<T: Clone + PartialEq> PartialEq for SharedDeque<T> {
    fn eq(&self, other: &Self) -> bool {
        self.iter().eq(other.iter())
    }
}

impl<T: Clone> Index<usize> for SharedDeque<T> {
    type Output = T;

    #[inline]
    fn index(&self, at: usize) -> &T {
        self.get(at).expect("the position is below the length")
    }
}

impl<T: Clone> IndexMut<usize> for SharedDeque<T> {
    #[inline]
    fn index_mut(&mut self, at: usize) -> &mut T {
        self.get_mut(at).expect("the position is below the length")
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::random::Random;

    #[test]
    fn it_behaves_like_a_queue_and_leaves_its_clones_unchanged() {
        for seed in 0..4 {
            let random = Random::new(seed);
            let below = |end: usize| random.below(end as u64) as usize;
            let mut model = VecDeque::new();
            let mut deque = SharedDeque::default();
            for step in 0..3000 {
                let before = (deque.clone(), model.clone());
                let at = below(model.len() + 1);
                // It grows to several groups, and then shrinks to nothing.
                match if step < 1500 { below(5) } else { 2 + below(5) } {
                    0 => (deque.push_front(step), model.push_front(step)).0,
                    1 => (deque.push_back(step), model.push_back(step)).0,
                    2 | 3 => (deque.insert(at, step), model.insert(at, step)).0,
                    4 | 5 => assert_eq!(deque.remove(at), model.remove(at)),
                    _ => {
                        let end = model.len().min(at + below(if step % 50 == 0 { 300 } else { 5 }));
                        deque.remove_range(at..end);
                        model.drain(at..end);
                    }
                }
                assert!(deque.iter().eq(&model) && deque.iter_from(0).eq(&model), "seed {seed}, step {step}");
                assert_eq!((deque.front(), deque.back()), (model.front(), model.back()));
                assert_eq!((deque.len(), deque.get(model.len())), (model.len(), None));
                assert!(before.0.iter().eq(&before.1));
            }
        }
    }

    #[test]
    fn a_search_finds_every_position() {
        let mut deque: SharedDeque<usize> = (0..1000).collect();
        deque.remove_range(0..50);
        for wanted in 0..1100_usize {
            assert_eq!(deque.partition_point(|element| *element < wanted), wanted.clamp(50, 1000) - 50);
        }
    }
}

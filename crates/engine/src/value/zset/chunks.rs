//! A chunked vector whose clones share the chunks copy-on-write.

use std::ops::{Index, IndexMut};

use meridian_topology::CopyOnWrite;

/// The chunks of a group. A clone shares whole groups, because every write of a script on a spread database makes one.
const GROUP: usize = 64;

type Chunk<T> = CopyOnWrite<Vec<T>>;

/// `CHUNK` is the number of elements that a write to a clone has to copy. All chunks except the last are full, and none is empty.
#[derive(Clone, Debug)]
pub(super) struct Chunks<T, const CHUNK: usize = 256> {
    groups: Vec<CopyOnWrite<[Chunk<T>; GROUP]>>,
    /// At most [`GROUP`] further chunks. It is empty only if there are no groups.
    tail: Vec<Chunk<T>>,
}

impl<T: Clone, const CHUNK: usize> Chunks<T, CHUNK> {
    pub(super) fn new() -> Self {
        Chunks { groups: Vec::new(), tail: Vec::new() }
    }

    pub(super) fn of(elements: &[T]) -> Self {
        let mut chunks = Chunks::new();
        elements.chunks(CHUNK).for_each(|chunk| chunks.push_chunk(chunk.to_vec()));
        chunks
    }

    #[inline]
    fn chunk(&self, number: usize) -> Option<&Chunk<T>> {
        match self.groups.get(number / GROUP) {
            Some(group) => Some(&group[number % GROUP]),
            None => self.tail.get(number - self.groups.len() * GROUP),
        }
    }

    #[inline]
    pub(super) fn get(&self, at: usize) -> Option<&T> {
        self.chunk(at / CHUNK)?.get(at % CHUNK)
    }

    /// The elements from a position on.
    pub(super) fn iter_from(&self, at: usize) -> impl Iterator<Item = &T> {
        (at / CHUNK..).map_while(|number| self.chunk(number)).flat_map(|chunk| chunk.iter()).skip(at % CHUNK)
    }

    /// The number of elements before the last chunk.
    fn before_last(&self) -> usize {
        (self.groups.len() * GROUP + self.tail.len()).saturating_sub(1) * CHUNK
    }

    pub(super) fn len(&self) -> usize {
        self.before_last() + self.tail.last().map_or(0, |last| last.len())
    }

    /// Bytes on the heap, excluding the elements' own allocations.
    pub(super) fn heap_size(&self) -> usize {
        (self.before_last() + self.tail.last().map_or(0, |last| last.capacity())) * size_of::<T>()
    }

    pub(super) fn push(&mut self, element: T) {
        match self.tail.last_mut() {
            Some(last) if last.len() < CHUNK => last.push(element),
            _ => self.push_chunk(vec![element]),
        }
    }

    fn push_chunk(&mut self, chunk: Vec<T>) {
        match <[Chunk<T>; GROUP]>::try_from(std::mem::take(&mut self.tail)) {
            Ok(group) => self.groups.push(group.into()),
            Err(shorter) => self.tail = shorter,
        }
        self.tail.push(chunk.into());
    }

    /// Removes an element and puts the last one in its place.
    pub(super) fn swap_remove(&mut self, at: usize) {
        let Some(last) = self.tail.last_mut().and_then(|last| last.pop()) else { return };
        self.tail.pop_if(|last| last.is_empty());
        if self.tail.is_empty()
            && let Some(group) = self.groups.pop()
        {
            self.tail = group.into_inner().into();
            self.groups.shrink_to(self.groups.len() * 2);
        }
        if at < self.len() {
            self[at] = last;
        }
    }
}

impl<T: Clone, const CHUNK: usize> Index<usize> for Chunks<T, CHUNK> {
    type Output = T;

    fn index(&self, at: usize) -> &T {
        self.get(at).expect("the position is below the length")
    }
}

impl<T: Clone, const CHUNK: usize> IndexMut<usize> for Chunks<T, CHUNK> {
    fn index_mut(&mut self, at: usize) -> &mut T {
        let number = at / CHUNK;
        let chunk = match number.checked_sub(self.groups.len() * GROUP) {
            Some(in_tail) => &mut self.tail[in_tail],
            None => &mut self.groups[number / GROUP][number % GROUP],
        };
        &mut chunk[at % CHUNK]
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn it_grows_and_shrinks_like_a_vector_and_leaves_its_clones_unchanged() {
        let mut model: Vec<usize> = (0..200).collect();
        let mut chunks = Chunks::<usize, 2>::of(&model);
        for step in 0..800 {
            let before = (chunks.clone(), model.clone());
            let at = step * 7919 % model.len();
            if step < 300 {
                chunks.push(step);
                model.push(step);
            } else {
                chunks.swap_remove(at);
                model.swap_remove(at);
            }
            assert_eq!(
                (chunks.len(), chunks.get(at), chunks.get(model.len())),
                (model.len(), model.get(at), None)
            );
            assert!(chunks.iter_from(at).eq(&model[at..]) && before.0.iter_from(0).eq(&before.1));
        }
    }
}

//! A chunked vector whose clones share the chunks copy-on-write.

use std::ops::{Index, IndexMut};

use meridian_topology::CopyOnWrite;

/// `CHUNK` is the number of elements that a write to a clone has to copy.
#[derive(Clone, Debug)]
pub(super) struct Chunks<T, const CHUNK: usize = 256> {
    /// All chunks except the last are full, and none is empty.
    chunks: Vec<CopyOnWrite<Vec<T>>>,
}

impl<T: Clone, const CHUNK: usize> Chunks<T, CHUNK> {
    pub(super) fn new() -> Self {
        Chunks { chunks: Vec::new() }
    }

    pub(super) fn of(elements: &[T]) -> Self {
        Chunks { chunks: elements.chunks(CHUNK).map(|chunk| chunk.to_vec().into()).collect() }
    }

    pub(super) fn get(&self, at: usize) -> Option<&T> {
        self.chunks.get(at / CHUNK)?.get(at % CHUNK)
    }

    /// The elements from a position on.
    pub(super) fn iter_from(&self, at: usize) -> impl Iterator<Item = &T> {
        self.chunks[at / CHUNK..].iter().flat_map(|chunk| chunk.iter()).skip(at % CHUNK)
    }

    pub(super) fn len(&self) -> usize {
        self.chunks.last().map_or(0, |last| (self.chunks.len() - 1) * CHUNK + last.len())
    }

    /// Bytes on the heap, excluding the elements' own allocations.
    pub(super) fn heap_size(&self) -> usize {
        let full = self.chunks.len().saturating_sub(1) * CHUNK;
        (full + self.chunks.last().map_or(0, |last| last.capacity())) * size_of::<T>()
    }

    pub(super) fn push(&mut self, element: T) {
        match self.chunks.last_mut() {
            Some(last) if last.len() < CHUNK => last.push(element),
            _ => self.chunks.push(vec![element].into()),
        }
    }

    /// Removes an element and puts the last one in its place.
    pub(super) fn swap_remove(&mut self, at: usize) {
        let Some(last) = self.chunks.last_mut().and_then(|last| last.pop()) else { return };
        self.chunks.pop_if(|last| last.is_empty());
        if at < self.len() {
            self[at] = last;
        }
        if self.chunks.len() < self.chunks.capacity() / 4 {
            self.chunks.shrink_to(self.chunks.len() * 2);
        }
    }
}

impl<T, const CHUNK: usize> Index<usize> for Chunks<T, CHUNK> {
    type Output = T;

    fn index(&self, at: usize) -> &T {
        &self.chunks[at / CHUNK][at % CHUNK]
    }
}

impl<T: Clone, const CHUNK: usize> IndexMut<usize> for Chunks<T, CHUNK> {
    fn index_mut(&mut self, at: usize) -> &mut T {
        &mut self.chunks[at / CHUNK][at % CHUNK]
    }
}

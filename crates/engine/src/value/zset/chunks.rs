//! A chunked vector whose clones share the chunks copy-on-write.

use std::ops::{Index, IndexMut};

use meridian_topology::CopyOnWrite;

/// Elements per chunk, which is how many a write during a snapshot has to copy.
const CHUNK: usize = 64;

#[derive(Clone, Debug)]
pub(super) struct Chunks<T> {
    /// All chunks except the last are full, and none is empty.
    chunks: Vec<CopyOnWrite<Vec<T>>>,
}

impl<T: Clone> Chunks<T> {
    pub(super) fn new() -> Chunks<T> {
        Chunks { chunks: Vec::new() }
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

impl<T> Index<usize> for Chunks<T> {
    type Output = T;

    fn index(&self, at: usize) -> &T {
        &self.chunks[at / CHUNK][at % CHUNK]
    }
}

impl<T: Clone> IndexMut<usize> for Chunks<T> {
    fn index_mut(&mut self, at: usize) -> &mut T {
        &mut self.chunks[at / CHUNK][at % CHUNK]
    }
}

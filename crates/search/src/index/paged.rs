//! Reused ids, and arrays by id that grow without large copies.

use std::sync::Arc;

use roaring::RoaringBitmap;

const PAGE_ROWS: usize = 256;

/// Hands out the lowest free id, so that bitmaps and arrays stay dense.
#[derive(Debug, Default)]
pub(crate) struct Ids {
    end: u32,
    used: usize,
    free: RoaringBitmap,
}

impl Ids {
    pub(crate) fn take(&mut self) -> u32 {
        self.used += 1;
        let id = self.free.min().unwrap_or(self.end);
        if !self.free.remove(id) {
            self.end += 1;
        }
        id
    }

    pub(crate) fn free(&mut self, id: u32) {
        self.used -= usize::from(self.free.insert(id));
    }

    /// One more than the highest id so far.
    pub(crate) fn end(&self) -> usize {
        self.end as usize
    }

    /// The free ids whose room counts as memory. Up to three for each used one do not, so that eviction sees its effect.
    pub(crate) fn idle(&self) -> usize {
        (self.end() / 4).saturating_sub(self.used)
    }

    pub(crate) fn used_from(&self, first: u32) -> impl Iterator<Item = u32> {
        (first..self.end).filter(|id| !self.free.contains(*id))
    }
}

/// A row of equal width for each id. Writing a row allocates it. A clone is a snapshot, whose pages are copied on write.
#[derive(Clone, Debug)]
pub(crate) struct Paged<T> {
    pages: Arc<Vec<Arc<[T]>>>,
    width: usize,
    /// The number of allocated values.
    pub(crate) allocated: usize,
    /// The value of a row that was never written.
    blank: T,
}

impl<T: Clone + Default> Paged<T> {
    pub(crate) fn new(width: usize) -> Paged<T> {
        Paged { pages: Arc::default(), width, allocated: 0, blank: T::default() }
    }

    /// The memory of a row.
    pub(crate) fn row_bytes(&self) -> usize {
        self.width * size_of::<T>()
    }

    /// Empty if it was never written.
    #[inline]
    pub(crate) fn row(&self, id: u32) -> &[T] {
        let start = id as usize % PAGE_ROWS * self.width;
        self.pages
            .get(id as usize / PAGE_ROWS)
            .and_then(|page| page.get(start..start + self.width))
            .unwrap_or_default()
    }

    /// Runs of consecutive rows, each with its first id. They include rows that were never written.
    pub(crate) fn pages(&self) -> impl Iterator<Item = (u32, &[T])> {
        (0..).step_by(PAGE_ROWS).zip(self.pages.iter().map(|page| &page[..]))
    }

    pub(crate) fn row_mut(&mut self, id: u32) -> &mut [T] {
        let page = id as usize / PAGE_ROWS;
        let row = id as usize % PAGE_ROWS;
        let pages = Arc::make_mut(&mut self.pages);
        if pages.len() <= page {
            pages.resize_with(page + 1, Arc::default);
        }
        let page = &mut pages[page];
        if page.len() <= row * self.width {
            let length = (row + 1).next_power_of_two() * self.width;
            self.allocated += length - page.len();
            let kept = Arc::make_mut(page).iter_mut().map(std::mem::take);
            *page = kept.chain(std::iter::repeat_with(T::default)).take(length).collect();
        }
        &mut Arc::make_mut(page)[row * self.width..][..self.width]
    }

    #[inline]
    pub(crate) fn get(&self, id: u32) -> &T {
        self.row(id).first().unwrap_or(&self.blank)
    }

    pub(crate) fn get_mut(&mut self, id: u32) -> &mut T {
        &mut self.row_mut(id)[0]
    }
}

//! Reused ids, and arrays by id that grow without large copies.

use roaring::RoaringBitmap;

const PAGE_ROWS: usize = 256;

/// Hands out the lowest free id, so that bitmaps and arrays stay dense.
#[derive(Debug, Default)]
pub(crate) struct Ids {
    end: u32,
    free: RoaringBitmap,
}

impl Ids {
    pub(crate) fn take(&mut self) -> u32 {
        let id = self.free.min().unwrap_or(self.end);
        if !self.free.remove(id) {
            self.end += 1;
        }
        id
    }

    pub(crate) fn free(&mut self, id: u32) {
        self.free.insert(id);
    }

    /// One more than the highest id so far.
    pub(crate) fn end(&self) -> usize {
        self.end as usize
    }

    pub(crate) fn unused(&self) -> usize {
        self.free.len() as usize
    }

    pub(crate) fn used(&self) -> usize {
        self.end() - self.unused()
    }

    pub(crate) fn used_from(&self, first: u32) -> impl Iterator<Item = u32> {
        (first..self.end).filter(|id| !self.free.contains(*id))
    }
}

/// A row of equal width for each id. Writing a row allocates it.
#[derive(Debug)]
pub(crate) struct Paged<T> {
    pages: Vec<Vec<T>>,
    width: usize,
    /// The number of allocated values.
    pub(crate) allocated: usize,
    /// The value of a row that was never written.
    blank: T,
}

impl<T: Clone + Default> Paged<T> {
    pub(crate) fn new(width: usize) -> Paged<T> {
        Paged { pages: Vec::new(), width, allocated: 0, blank: T::default() }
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
        (0..).step_by(PAGE_ROWS).zip(self.pages.iter().map(Vec::as_slice))
    }

    pub(crate) fn row_mut(&mut self, id: u32) -> &mut [T] {
        let page = id as usize / PAGE_ROWS;
        let row = id as usize % PAGE_ROWS;
        if self.pages.len() <= page {
            self.pages.resize_with(page + 1, Vec::new);
        }
        let page = &mut self.pages[page];
        if page.len() <= row * self.width {
            let length = (row + 1).next_power_of_two() * self.width;
            self.allocated += length - page.len();
            page.reserve_exact(length - page.len());
            page.resize(length, T::default());
        }
        &mut page[row * self.width..][..self.width]
    }

    #[inline]
    pub(crate) fn get(&self, id: u32) -> &T {
        self.row(id).first().unwrap_or(&self.blank)
    }

    pub(crate) fn get_mut(&mut self, id: u32) -> &mut T {
        &mut self.row_mut(id)[0]
    }
}

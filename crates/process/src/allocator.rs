//! The global allocator: mimalloc, through its short path wherever the alignment allows.
//!
//! The crate `mimalloc` always asks for an alignment, which costs about 50 instructions per allocation.

#![expect(unsafe_code, reason = "an allocator implements an unsafe trait")]

use std::alloc::{GlobalAlloc, Layout};

use libmimalloc_sys::{
    mi_free, mi_malloc, mi_malloc_aligned, mi_realloc, mi_realloc_aligned, mi_zalloc, mi_zalloc_aligned,
};

/// Every block of mimalloc is aligned to a word, whatever its size.
const BLOCK_ALIGNMENT: usize = align_of::<usize>();

unsafe extern "C" {
    safe fn mi_collect(force: bool);
}

/// Returns all free pages to the operating system.
pub(crate) fn trim() {
    mi_collect(true);
}

/// Does without huge pages. They speed up lookups in large tables, but keep about 100 MB of freed buffers in memory.
pub(crate) fn avoid_huge_pages() {
    // The allocator's own option comes too late: it has asked for huge pages before `main`. A kernel without them refuses.
    #[cfg(target_os = "linux")]
    // SAFETY: this operation takes only numbers, and changes no memory.
    unsafe {
        libc::prctl(libc::PR_SET_THP_DISABLE, 1_usize, 0_usize, 0_usize, 0_usize);
    }
}

struct Allocator;

#[global_allocator]
static ALLOCATOR: Allocator = Allocator;

// SAFETY: mimalloc returns null or an unused block of the size, aligned as asked or else to `BLOCK_ALIGNMENT`. It frees and
// resizes the blocks of both kinds alike, from any thread.
unsafe impl GlobalAlloc for Allocator {
    #[inline]
    unsafe fn alloc(&self, layout: Layout) -> *mut u8 {
        // SAFETY: any size is allowed, and a layout's alignment is a power of two.
        unsafe {
            match layout.align() {
                ..=BLOCK_ALIGNMENT => mi_malloc(layout.size()).cast(),
                alignment => mi_malloc_aligned(layout.size(), alignment).cast(),
            }
        }
    }

    #[inline]
    unsafe fn alloc_zeroed(&self, layout: Layout) -> *mut u8 {
        // SAFETY: as in `alloc`.
        unsafe {
            match layout.align() {
                ..=BLOCK_ALIGNMENT => mi_zalloc(layout.size()).cast(),
                alignment => mi_zalloc_aligned(layout.size(), alignment).cast(),
            }
        }
    }

    #[inline]
    unsafe fn realloc(&self, block: *mut u8, layout: Layout, size: usize) -> *mut u8 {
        // SAFETY: the caller passes a live block of this allocator.
        unsafe {
            match layout.align() {
                ..=BLOCK_ALIGNMENT => mi_realloc(block.cast(), size).cast(),
                alignment => mi_realloc_aligned(block.cast(), size, alignment).cast(),
            }
        }
    }

    #[inline]
    unsafe fn dealloc(&self, block: *mut u8, _: Layout) {
        // SAFETY: as in `realloc`.
        unsafe { mi_free(block.cast()) }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn blocks_keep_their_alignment_and_contents_as_they_grow() {
        for alignment in (0..=12).map(|power| 1 << power) {
            for size in (1..=130).chain([1000, 70_000]) {
                let layout = Layout::from_size_align(size, alignment).unwrap();
                let larger = Layout::from_size_align(size * 3, alignment).unwrap();
                // SAFETY: each block is used within its size, and freed once with its layout.
                unsafe {
                    let plain = ALLOCATOR.alloc(layout);
                    let zeroed = ALLOCATOR.alloc_zeroed(layout);
                    assert!(std::slice::from_raw_parts(zeroed, size).iter().all(|byte| *byte == 0));
                    plain.write_bytes(7, size);
                    let addresses = [plain.addr(), zeroed.addr()];
                    let grown = ALLOCATOR.realloc(plain, layout, larger.size());
                    assert!(std::slice::from_raw_parts(grown, size).iter().all(|byte| *byte == 7));
                    assert!(
                        addresses.into_iter().chain([grown.addr()]).all(|at| at % alignment == 0),
                        "{layout:?}"
                    );
                    ALLOCATOR.dealloc(grown, larger);
                    ALLOCATOR.dealloc(zeroed, layout);
                }
            }
        }
    }
}

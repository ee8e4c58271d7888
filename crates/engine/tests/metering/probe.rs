//! Measures the CPU time and the allocations of the current thread.

#![expect(unsafe_code, reason = "an allocator implements an unsafe trait")]

use std::{
    alloc::{GlobalAlloc, Layout},
    cell::Cell,
    ffi::{c_int, c_long},
};

use libmimalloc_sys::{mi_free, mi_malloc_aligned, mi_realloc_aligned};
use rustix::time::{ClockId, clock_gettime};

/// Bytes allocated in total, allocated and not freed, and the maximum of the latter.
#[derive(Clone, Copy)]
struct Counts {
    allocated: usize,
    held: isize,
    peak: isize,
}

const NONE: Counts = Counts { allocated: 0, held: 0, peak: 0 };

thread_local! {
    static COUNTS: Cell<Counts> = const { Cell::new(NONE) };
}

fn count(old: usize, new: usize) {
    let Counts { allocated, held, peak } = COUNTS.get();
    let held = held + new.cast_signed() - old.cast_signed();
    COUNTS.set(Counts { allocated: allocated + new.saturating_sub(old), held, peak: peak.max(held) });
}

struct Counting;

#[global_allocator]
static ALLOCATOR: Counting = Counting;

// SAFETY: every call goes to mimalloc, the product's allocator, with the caller's alignment. Counting allocates nothing.
unsafe impl GlobalAlloc for Counting {
    unsafe fn alloc(&self, layout: Layout) -> *mut u8 {
        count(0, layout.size());
        // SAFETY: the caller upholds the same contract.
        unsafe { mi_malloc_aligned(layout.size(), layout.align()).cast() }
    }

    unsafe fn realloc(&self, block: *mut u8, layout: Layout, size: usize) -> *mut u8 {
        count(layout.size(), size);
        // SAFETY: the caller upholds the same contract.
        unsafe { mi_realloc_aligned(block.cast(), size, layout.align()).cast() }
    }

    unsafe fn dealloc(&self, block: *mut u8, layout: Layout) {
        count(layout.size(), 0);
        // SAFETY: the caller upholds the same contract.
        unsafe { mi_free(block.cast()) }
    }
}

// SAFETY: this is the declaration in `mimalloc.h`, and the function ignores an unknown option.
unsafe extern "C" {
    safe fn mi_option_set(option: c_int, value: c_long);
}

/// Stops the allocator from returning freed pages. In a virtual machine that gives them to its host, the next write to one takes
/// longer than a command, in every pass.
pub(crate) fn keep_freed_pages() {
    const PURGE_DELAY: c_int = 15;
    mi_option_set(PURGE_DELAY, -1);
}

/// The resources that a closure has used.
pub(crate) struct Used {
    pub(crate) nanoseconds: f64,
    pub(crate) allocated: usize,
    pub(crate) peak: usize,
}

fn processor_ns() -> f64 {
    let spent = clock_gettime(ClockId::ThreadCPUTime);
    spent.tv_sec as f64 * 1e9 + spent.tv_nsec as f64
}

pub(crate) fn probe<R>(run: impl FnOnce() -> R) -> (R, Used) {
    COUNTS.set(NONE);
    let before = processor_ns();
    let outcome = run();
    let nanoseconds = processor_ns() - before;
    let Counts { allocated, peak, .. } = COUNTS.get();
    (outcome, Used { nanoseconds, allocated, peak: peak.cast_unsigned() })
}

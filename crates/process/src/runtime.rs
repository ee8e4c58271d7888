//! Builds the Tokio runtimes of server processes and of client commands.

use std::{io, thread::available_parallelism};

use tokio::runtime::{Builder, Runtime};

/// The stack size of runtime threads. Scripts need 3 MiB of free stack, and switch to another stack if there is less.
/// Only the part in use takes memory.
const STACK_BYTES: usize = 8 << 20;
/// A machine with less memory needs the bytes that huge pages waste.
#[cfg(target_os = "linux")]
const HUGE_PAGES_MEMORY_MIN: u64 = 3 << 30;

/// Builds a runtime with `threads` workers; 0 means one per core, minus one.
///
/// The spare core is for the log writer thread and for the kernel's socket and disk work. On two cores, one
/// worker serves more requests than two, because tasks do not migrate between threads.
pub fn server(threads: usize) -> io::Result<Runtime> {
    meridian_rt::machine::trim_memory_with(crate::allocator::trim);
    #[cfg(target_os = "linux")]
    if meridian_rt::machine::memory_bytes() < HUGE_PAGES_MEMORY_MIN {
        crate::allocator::avoid_huge_pages();
    }
    let spare = || available_parallelism().map_or(1, |cores| cores.get().saturating_sub(1).max(1));
    let threads = if threads > 0 { threads } else { spare() };
    let mut builder = Builder::new_multi_thread();
    builder.worker_threads(threads).thread_stack_size(STACK_BYTES).thread_name("meridian").enable_all();
    builder.build()
}

/// Builds the single-threaded runtime of a client command.
pub fn client() -> io::Result<Runtime> {
    Builder::new_current_thread().enable_all().build()
}

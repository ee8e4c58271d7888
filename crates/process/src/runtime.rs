//! Builds the Tokio runtimes of server processes and of client commands.

use std::{io, thread::available_parallelism, time::Duration};

use tokio::runtime::{Builder, Runtime};

/// The stack size of runtime threads. Scripts need 3 MiB of free stack, and switch to another stack if there is less.
/// Only the part in use takes memory.
const STACK_BYTES: usize = 8 << 20;
/// A machine with less memory needs the bytes that huge pages and idle threads waste.
const SMALL_MACHINE_BYTES: u64 = 3 << 30;
/// There, an idle thread ends after this time. Only it can use the free blocks of its heap, which are about 6 MB, and work goes to
/// the idle threads in turn, so with a longer time none would end.
const SMALL_MACHINE_KEEP_ALIVE: Duration = Duration::from_millis(20);

/// Builds a runtime with `threads` workers; 0 means one per core, minus one.
///
/// The spare core is for the log writer thread and for the kernel's socket and disk work. On two cores, one
/// worker serves more requests than two, because tasks do not migrate between threads.
pub fn server(threads: usize) -> io::Result<Runtime> {
    meridian_rt::machine::trim_memory_with(crate::allocator::trim);
    let spare = || available_parallelism().map_or(1, |cores| cores.get().saturating_sub(1).max(1));
    let threads = if threads > 0 { threads } else { spare() };
    let mut builder = Builder::new_multi_thread();
    builder.worker_threads(threads).thread_stack_size(STACK_BYTES).thread_name("meridian").enable_all();
    if meridian_rt::machine::memory_bytes() < SMALL_MACHINE_BYTES {
        crate::allocator::avoid_huge_pages();
        builder.thread_keep_alive(SMALL_MACHINE_KEEP_ALIVE);
    }
    builder.build()
}

/// Builds the single-threaded runtime of a client command.
pub fn client() -> io::Result<Runtime> {
    Builder::new_current_thread().enable_all().build()
}

//! Paces tokio's paused clock, so that timeouts do not expire because the machine is busy.
//!
//! A paused clock jumps to the next timer whenever all tasks are idle, even if they wait for a socket or for the log's
//! thread. It stands still while a blocking task runs, so one such task per step gives those their time.
//!
//! Read leases also expire by the wall clock. A test therefore waits for `can_read` and does not assert it.

use std::time::Duration;

use tokio::time::{Instant, sleep_until};

const STEP: Duration = Duration::from_millis(2);

/// Lets the clock advance only while all tasks are idle, and no faster than real time, by which the log's thread waits.
pub(crate) async fn pace() {
    let mut next = Instant::now();
    loop {
        tokio::task::spawn_blocking(|| std::thread::sleep(STEP)).await.unwrap();
        next += STEP;
        sleep_until(next).await;
    }
}

//! The real binary: its first use, and the data of every release. Tests that inject faults are in `tests/cluster`.

mod first_use;
mod golden;

use std::time::Duration;

/// Only bounds the wait of a test that fails.
const WITHIN: Duration = Duration::from_secs(300);

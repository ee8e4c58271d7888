//! Data that is ten times the memory of its node. Each server runs in a memory cgroup, which also bounds its page cache.

mod growth;
mod load;
mod operations;
mod peers;
mod server;

use std::path::{Path, PathBuf};

use anyhow::Result;
use clap::Args;
use meridian_testkit::MemoryGroups;

use super::{BenchOptions, Effort, Part, table::ResultTable};

/// The memory of a node, and its cache.
const NODE_BYTES: u64 = 700 << 20;
const CACHE: &str = "200mb";
const HOT_KEYS: u64 = 100_000;
/// The bytes of a key besides its value, by which the number of keys follows from the size of the data.
const KEY_BYTES: u64 = 75;

#[derive(Args)]
pub(super) struct DiskOptions {
    /// For disk: the binary of Kvrocks. That of the last release comes from the folder in `MERIDIAN_RELEASES`.
    #[arg(long, value_name = "BINARY")]
    kvrocks: Option<PathBuf>,
    /// For the parts about disks: the data, in MB.
    #[arg(long, value_name = "MB", default_value_t = 7000)]
    data: u64,
    /// For disk-operations: the sizes of the values.
    #[arg(long, value_name = "BYTES,…", value_delimiter = ',', default_value = "1000,100")]
    value_bytes: Vec<usize>,
}

/// The binary, the memory cgroups and the sizes that all parts share.
#[derive(Clone, Copy)]
struct Bench<'b> {
    binary: &'b Path,
    groups: &'b MemoryGroups,
    effort: Effort,
    data_bytes: u64,
}

impl Bench<'_> {
    fn data(self, value_bytes: usize) -> load::Data {
        load::Data { keys: self.data_bytes / (value_bytes as u64 + KEY_BYTES), value_bytes }
    }
}

/// Measures the parts that the options name.
pub(super) fn measure(
    binary: &Path,
    options: &BenchOptions,
    effort: Effort,
    table: &mut ResultTable,
) -> Result<()> {
    let [peers, growth, operations] =
        [Part::Disk, Part::DiskGrowth, Part::DiskOperations].map(|part| options.only.contains(&part));
    if !(peers || growth || operations) {
        return Ok(());
    }
    table.forwarded("none");
    // A run must outlast several checkpoints.
    let effort = Effort { seconds: effort.seconds * 4.0, ..effort };
    let bench = Bench {
        binary,
        groups: &MemoryGroups::create(NODE_BYTES)?,
        effort,
        data_bytes: options.disk.data << 20,
    };
    if peers {
        peers::measure(bench, options.disk.kvrocks.as_deref(), table)?;
    }
    if growth {
        growth::measure(bench, table)?;
    }
    for value_bytes in options.disk.value_bytes.iter().filter(|_| operations) {
        operations::measure(bench, bench.data(*value_bytes), table)?;
    }
    Ok(())
}

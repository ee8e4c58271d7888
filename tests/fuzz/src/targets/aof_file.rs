//! Any bytes as an append-only file, and as the manifest of a folder of them.

use meridian_resp::write_command;
use meridian_transfer::{ReplaySetting, VerifiedSnapshot, parse_aof_manifest};

use crate::{round_trip, samples};

/// An import replays commands without limits, as Redis does. Here an expensive command must not count as a finding.
pub(super) const LIMITS: &[ReplaySetting] = &[
    ReplaySetting { name: "command-max-work", value: "1000000" },
    ReplaySetting { name: "command-max-memory", value: "32mb" },
    ReplaySetting { name: "proto-max-bulk-len", value: "1mb" },
    ReplaySetting { name: "script-max-instructions", value: "100000" },
    ReplaySetting { name: "script-max-memory", value: "16mb" },
];

pub(crate) fn run(bytes: &[u8]) {
    if let Ok(names) = parse_aof_manifest(bytes) {
        assert!(!names.is_empty() && names.iter().all(|name| !name.contains('/')), "{names:?}");
    }
    if let Ok(data) = VerifiedSnapshot::from_bytes(bytes, LIMITS) {
        round_trip::check(&data);
    }
}

fn commands(lines: &[&str]) -> Vec<u8> {
    let mut file = Vec::new();
    for line in lines.iter() {
        write_command(&mut file, samples::words(line).into_iter());
    }
    file
}

pub(crate) fn seeds() -> Vec<Vec<u8>> {
    let tail = commands(&["SELECT 3", "MULTI", "SET l 1", "PEXPIREAT l 99999999999999", "EXEC"]);
    let mut seeds: Vec<Vec<u8>> = samples::VALUES.iter().map(|lines| commands(lines)).collect();
    seeds.push([b"#TS:1790000000\r\n", &tail[..]].concat());
    for mut shard in samples::shards_with_scripts() {
        let mut preamble = shard.rdb_file();
        // A checksum of zero stands for none, so that mutations of the preamble are read.
        preamble.last_chunk_mut::<8>().expect("it ends with a checksum").fill(0);
        seeds.push([preamble, tail.clone()].concat());
    }
    seeds.push(
        b"file a.1.base.rdb seq 1 type b\nfile \"a 1.aof\" seq 1 type h\nfile a.2.aof seq 2 type i\n"
            .to_vec(),
    );
    seeds
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_limits_let_a_valid_file_through() {
        VerifiedSnapshot::from_bytes(&commands(&["SET k v"]), LIMITS).unwrap();
    }
}

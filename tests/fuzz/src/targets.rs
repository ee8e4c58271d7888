//! The table of targets. Each has a module of its name, by whose file `cargo xtask fuzz` finds it.

mod acl_rules;
mod aof_file;
mod archive_segment;
mod auth_token;
mod backup_manifest;
mod change_batch;
mod cursor;
mod engine_snapshot;
mod glob;
mod http_reply;
mod http_request;
mod json_lines;
mod json_path;
mod log_segment;
mod rdb_file;
mod request;
mod restore;
mod script;
mod search_aggregation;
mod search_query;
mod search_schema;
mod session_token;
mod snapshot_file;
mod stream_id;

/// A parser with the properties that are checked on it.
#[derive(Debug)]
pub struct FuzzTarget {
    /// The name of its module.
    pub name: &'static str,
    /// Runs one input, and panics if a property does not hold.
    pub run: fn(&[u8]),
    /// Valid inputs, from which the fuzzer starts.
    pub seeds: fn() -> Vec<Vec<u8>>,
}

macro_rules! targets {
    ($($name:ident),*) => {
        &[$(FuzzTarget { name: stringify!($name), run: $name::run, seeds: $name::seeds }),*]
    };
}

/// All targets.
pub const TARGETS: &[FuzzTarget] = targets![
    acl_rules,
    aof_file,
    archive_segment,
    auth_token,
    backup_manifest,
    change_batch,
    cursor,
    engine_snapshot,
    glob,
    http_reply,
    http_request,
    json_lines,
    json_path,
    log_segment,
    rdb_file,
    request,
    restore,
    script,
    search_aggregation,
    search_query,
    search_schema,
    session_token,
    snapshot_file,
    stream_id
];

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_target_passes_its_seeds() {
        for target in TARGETS {
            let seeds = (target.seeds)();
            assert!(!seeds.is_empty(), "{}", target.name);
            eprintln!("{}", target.name);
            for seed in seeds.iter() {
                (target.run)(seed);
            }
            (target.run)(b"");
        }
    }
}

//! The sections of INFO and their fields.

use std::fmt::Write;

use meridian_command::{Module, REDIS_VERSION, lookup};
use meridian_rt::clock::wall_micros;

use super::{InfoReport, InfoSection};
use crate::{
    ListedReplica, PoolUsage, cluster::nodes::ClusterNodes, commands::memory::in_use,
    stats::counters::CommandCount,
};

/// All sections, in display order.
pub(super) const SECTIONS: &[InfoSection] = &[
    InfoSection { title: "Server", write: server },
    InfoSection { title: "Clients", write: clients },
    InfoSection { title: "Memory", write: memory },
    InfoSection { title: "Persistence", write: persistence },
    InfoSection { title: "Stats", write: stats },
    InfoSection { title: "Replication", write: replication },
    InfoSection { title: "CPU", write: cpu },
    InfoSection { title: "Modules", write: modules },
    InfoSection { title: "Commandstats", write: commandstats },
    InfoSection { title: "Errorstats", write: errorstats },
    InfoSection { title: "Latencystats", write: latencystats },
    InfoSection { title: "Cluster", write: cluster },
    InfoSection { title: "Keyspace", write: keyspace },
    InfoSection { title: "Search", write: search },
];

/// Writes a line.
macro_rules! row {
    ($out:expr, $($text:tt)+) => {
        // Writing to a String cannot fail.
        let _ = write!($out, "{}\r\n", format_args!($($text)+));
    };
}

/// Writes `name:value` lines.
macro_rules! fields {
    ($out:expr, $($name:literal => $value:expr),+ $(,)?) => {
        $(row!($out, concat!($name, ":{}"), $value);)+
    };
}

fn is_cluster(report: &InfoReport) -> bool {
    report.advertised.as_ref().is_some_and(|nodes| nodes.is_cluster)
}

fn server(report: &InfoReport, out: &mut String) {
    let identity = &report.db.process.identity;
    let uptime = report.now.saturating_duration_since(report.db.stats.started).as_secs();
    let micros = wall_micros();
    fields!(out,
        "redis_version" => REDIS_VERSION,
        "redis_git_sha1" => "00000000",
        "redis_git_dirty" => 0,
        "redis_build_id" => 0,
        "redis_mode" => if is_cluster(report) { "cluster" } else { "standalone" },
        "os" => report.process.system,
        "arch_bits" => usize::BITS,
        "monotonic_clock" => "POSIX clock_gettime",
        "multiplexing_api" => "epoll",
        "atomicvar_api" => "c11-builtin",
        "gcc_version" => "0.0.0",
        "process_id" => report.process.id,
        "process_supervised" => "no",
        "run_id" => identity.run_id,
        "tcp_port" => report.port,
        "server_time_usec" => micros,
        "uptime_in_seconds" => uptime,
        "uptime_in_days" => uptime / 86_400,
        "hz" => 1,
        "configured_hz" => 1,
        "lru_clock" => (micros / 1_000_000) & 0xFF_FFFF,
        "executable" => report.process.executable,
        "config_file" => if report.db.is_first() { identity.config_file.as_str() } else { "" },
        "io_threads_active" => 0,
        "meridian_version" => identity.version,
    );
    if let Some(offset) = report.summary.clock_offset_ms {
        fields!(out, "clock_offset_ms" => offset);
    }
}

fn clients(report: &InfoReport, out: &mut String) {
    let figures = &report.clients.stats.figures;
    let load = report.db.process.router.served().load(report.db.id);
    fields!(out,
        "connected_clients" => figures.clients,
        "cluster_connections" => 0,
        "maxclients" => report.db.process.config.load().max_clients,
        "client_recent_max_input_buffer" => figures.largest_input_buffer,
        "client_recent_max_output_buffer" => figures.largest_output_buffer,
        "blocked_clients" => figures.blocked_clients,
        "tracking_clients" => figures.tracking_clients,
        "pubsub_clients" => figures.pubsub_clients,
        "watching_clients" => figures.watching_clients,
        "clients_in_timeout_table" => 0,
        "total_watched_keys" => figures.watched_keys,
        "total_blocking_keys" => figures.blocking_keys,
        "total_blocking_keys_on_nokey" => figures.blocking_keys_on_none,
        "database_connected_clients" => load.map_or(figures.clients, |load| load.connections),
        "database_commands_processed" => load.and_then(|load| load.total).map_or(0, |total| total.commands),
        "database_ops_per_sec" => load.map_or(0, |load| load.rate),
        "meridian_stats_processes" => report.clients.processes,
        "meridian_stats_complete" => u8::from(report.clients.is_complete),
    );
}

fn memory(report: &InfoReport, out: &mut String) {
    let process = &report.process;
    let data = &report.contents.memory;
    let scripts = &report.contents.scripts;
    let clients = report.db.clients.buffered();
    let script_bytes = scripts.script_bytes + scripts.library_bytes;
    let data_bytes = if report.db.is_first() {
        report.db.process.router.data_bytes()
    } else {
        data.used.saturating_sub(data.cold)
    };
    let allocated = in_use(process.resident, data_bytes);
    let fragmented = Excess::new(process.resident, allocated);
    let nothing = Excess::new(process.resident, process.resident);
    fields!(out,
        // `used_memory` is the figure that `maxmemory` limits; the whole process is in `used_memory_rss`.
        "used_memory" => data.used,
        "used_memory_human" => human(data.used),
        "used_memory_rss" => process.resident,
        "used_memory_rss_human" => human(process.resident),
        "used_memory_peak" => data.peak,
        "used_memory_peak_human" => human(data.peak),
        "used_memory_peak_perc" => format_args!("{:.2}%", data.used as f64 * 100.0 / data.peak.max(1) as f64),
        "used_memory_overhead" => data.overhead,
        "used_memory_startup" => 0,
        "used_memory_dataset" => data.dataset(),
        "used_memory_dataset_perc" => format_args!("{:.2}%", data.dataset_percentage()),
        "allocator_allocated" => allocated,
        "allocator_active" => process.resident,
        "allocator_resident" => process.resident,
        "allocator_muzzy" => 0,
        "total_system_memory" => process.machine_memory,
        "total_system_memory_human" => human(process.machine_memory),
        "used_memory_lua" => 0,
        "used_memory_vm_eval" => 0,
        "used_memory_lua_human" => human(0),
        "used_memory_scripts_eval" => scripts.script_bytes,
        "number_of_cached_scripts" => scripts.cached,
        "number_of_functions" => scripts.functions,
        "number_of_libraries" => scripts.libraries,
        "used_memory_vm_functions" => 0,
        "used_memory_vm_total" => 0,
        "used_memory_vm_total_human" => human(0),
        "used_memory_functions" => scripts.library_bytes,
        "used_memory_scripts" => script_bytes,
        "used_memory_scripts_human" => human(script_bytes),
        "maxmemory" => data.limit,
        "maxmemory_human" => human(data.limit),
        "maxmemory_policy" => data.policy,
        "allocator_frag_ratio" => format_args!("{:.2}", fragmented.ratio),
        "allocator_frag_bytes" => fragmented.bytes,
        "allocator_rss_ratio" => format_args!("{:.2}", nothing.ratio),
        "allocator_rss_bytes" => nothing.bytes,
        "rss_overhead_ratio" => format_args!("{:.2}", nothing.ratio),
        "rss_overhead_bytes" => nothing.bytes,
        "mem_fragmentation_ratio" => format_args!("{:.2}", fragmented.ratio),
        "mem_fragmentation_bytes" => fragmented.bytes,
        "mem_not_counted_for_evict" => 0,
        "mem_replication_backlog" => 0,
        "mem_total_replication_buffers" => 0,
        "mem_replica_full_sync_buffer" => 0,
        "mem_clients_slaves" => 0,
        "mem_clients_normal" => clients,
        "mem_cluster_links" => 0,
        "mem_aof_buffer" => 0,
        "mem_allocator" => "mimalloc",
        "mem_overhead_db_hashtable_rehashing" => 0,
        "active_defrag_running" => 0,
        "lazyfree_pending_objects" => data.values_to_free,
        "lazyfreed_objects" => report.contents.counted.freed_values,
    );
    data_and_pools(report, out);
}

/// The fields that Redis lacks: where the data lies on the leaders of the shards, and the memory for clients.
fn data_and_pools(report: &InfoReport, out: &mut String) {
    let data = &report.contents.memory;
    fields!(out,
        "meridian_data_bytes" => data.shards,
        "meridian_resident_bytes" => data.shards.saturating_sub(data.cold),
        "meridian_disk_reads" => data.disk_reads,
        "meridian_maxdata" => data.data_limit,
    );
    // As for `maxmemory`, a limit of 0 means none.
    for PoolUsage { name, bytes, limit } in report.db.stats.pools.usage() {
        row!(out, "meridian_pool_{name}:used={bytes},limit={}", limit.unwrap_or(0));
    }
}

fn persistence(report: &InfoReport, out: &mut String) {
    let log = report.contents.memory.log;
    let saved = report.db.process.saving.saved();
    let seconds = |took: Option<u64>| took.map_or(-1, u64::cast_signed);
    fields!(out,
        "loading" => 0,
        "async_loading" => 0,
        "current_cow_peak" => 0,
        "current_cow_size" => 0,
        "current_cow_size_age" => 0,
        "current_fork_perc" => "0.00",
        "current_save_keys_processed" => 0,
        "current_save_keys_total" => 0,
        "rdb_changes_since_last_save" => report.contents.counted.changes,
        "rdb_bgsave_in_progress" => u8::from(saved.since.is_some()),
        "rdb_last_save_time" => saved.at_s,
        "rdb_last_bgsave_status" => if saved.failed { "err" } else { "ok" },
        "rdb_last_bgsave_time_sec" => seconds(saved.took_s),
        "rdb_current_bgsave_time_sec" => seconds(saved.since.map(|since| since.elapsed().as_secs())),
        "rdb_saves" => saved.count,
        "rdb_last_cow_size" => 0,
        "rdb_last_load_keys_expired" => 0,
        "rdb_last_load_keys_loaded" => 0,
        "aof_enabled" => 1,
        "aof_rewrite_in_progress" => 0,
        "aof_rewrite_scheduled" => 0,
        "aof_last_rewrite_time_sec" => -1,
        "aof_current_rewrite_time_sec" => -1,
        "aof_last_bgrewrite_status" => "ok",
        "aof_rewrites" => 0,
        "aof_rewrites_consecutive_failures" => 0,
        "aof_last_write_status" => "ok",
        "aof_last_cow_size" => 0,
        "module_fork_in_progress" => 0,
        "module_fork_last_cow_size" => 0,
        "aof_current_size" => log,
        "aof_base_size" => 0,
        "aof_pending_rewrite" => 0,
        "aof_buffer_length" => 0,
        "aof_pending_bio_fsync" => 0,
        "aof_delayed_fsync" => 0,
    );
}

fn stats(report: &InfoReport, out: &mut String) {
    let figures = &report.clients.stats.figures;
    let counted = &report.contents.counted;
    fields!(out,
        "total_connections_received" => figures.connections,
        "total_commands_processed" => figures.commands,
        "instantaneous_ops_per_sec" => figures.commands_per_second,
        "total_net_input_bytes" => figures.input_bytes,
        "total_net_output_bytes" => figures.output_bytes,
        "total_net_repl_input_bytes" => 0,
        "total_net_repl_output_bytes" => 0,
        "instantaneous_input_kbps" => format_args!("{:.2}", figures.input_bytes_per_second as f64 / 1024.0),
        "instantaneous_output_kbps" => format_args!("{:.2}", figures.output_bytes_per_second as f64 / 1024.0),
        "instantaneous_input_repl_kbps" => "0.00",
        "instantaneous_output_repl_kbps" => "0.00",
        "rejected_connections" => figures.rejected_connections,
        "sync_full" => figures.full_syncs,
        "sync_partial_ok" => figures.partial_syncs,
        "sync_partial_err" => figures.refused_partial_syncs,
        "expired_subkeys" => counted.expired_fields,
        "expired_keys" => counted.expired_keys,
        "expired_stale_perc" => "0.00",
        "expired_time_cap_reached_count" => 0,
        "expire_cycle_cpu_milliseconds" => 0,
        "evicted_keys" => counted.evicted_keys,
        "evicted_clients" => 0,
        "evicted_scripts" => 0,
        "total_eviction_exceeded_time" => 0,
        "current_eviction_exceeded_time" => 0,
        "keyspace_hits" => counted.hits,
        "keyspace_misses" => counted.misses,
        "pubsub_channels" => figures.channels,
        "pubsub_patterns" => figures.patterns,
        "pubsubshard_channels" => figures.shard_channels,
        "latest_fork_usec" => 0,
        "total_forks" => 0,
        "migrate_cached_sockets" => 0,
        "slave_expires_tracked_keys" => 0,
        "active_defrag_hits" => 0,
        "active_defrag_misses" => 0,
        "active_defrag_key_hits" => 0,
        "active_defrag_key_misses" => 0,
        "total_active_defrag_time" => 0,
        "current_active_defrag_time" => 0,
        "tracking_total_keys" => figures.tracked_keys,
        "tracking_total_items" => figures.tracked_items,
        "tracking_total_prefixes" => figures.tracked_prefixes,
        "unexpected_error_replies" => 0,
        "total_error_replies" => figures.error_replies,
        "dump_payload_sanitizations" => 0,
        "total_reads_processed" => figures.reads,
        "total_writes_processed" => figures.writes,
        "io_threaded_reads_processed" => 0,
        "io_threaded_writes_processed" => 0,
        "client_query_buffer_limit_disconnections" => figures.query_limit_closed,
        "client_output_buffer_limit_disconnections" => figures.output_limit_closed,
        "reply_buffer_shrinks" => 0,
        "reply_buffer_expands" => 0,
        "acl_access_denied_auth" => figures.denied_logins,
        "acl_access_denied_cmd" => figures.denied_commands,
        "acl_access_denied_key" => figures.denied_keys,
        "acl_access_denied_channel" => figures.denied_channels,
    );
}

fn replication(report: &InfoReport, out: &mut String) {
    let replication = &report.contents.replication;
    let master = report.advertised.as_ref().and_then(ClusterNodes::own_master);
    fields!(out, "role" => if master.is_some() { "slave" } else { "master" });
    if let Some(master) = master {
        fields!(out,
            "master_host" => master.host,
            "master_port" => master.port,
            "master_link_status" => if master.lost { "down" } else { "up" },
            "master_last_io_seconds_ago" => 0,
            "master_sync_in_progress" => 0,
            "slave_read_repl_offset" => replication.last_index,
            "slave_repl_offset" => replication.last_index,
            "slave_priority" => 100,
            "slave_read_only" => 1,
            "replica_announced" => 1,
        );
    }
    fields!(out, "connected_slaves" => replication.replicas.len() + replication.unlisted);
    for (place, replica) in replication.replicas.iter().enumerate() {
        let ListedReplica { id: _, host, port, state, matched, silent_for } = replica;
        let state = state.into_str();
        let lag = silent_for.as_secs();
        row!(out, "slave{place}:ip={host},port={port},state={state},offset={matched},lag={lag}");
    }
    fields!(out,
        "master_failover_state" => "no-failover",
        "master_replid" => report.summary.id,
        "master_replid2" => "0000000000000000000000000000000000000000",
        "master_repl_offset" => replication.last_index,
        "second_repl_offset" => -1,
        "repl_backlog_active" => 0,
        "repl_backlog_size" => 0,
        "repl_backlog_first_byte_offset" => 0,
        "repl_backlog_histlen" => 0,
    );
}

fn cpu(report: &InfoReport, out: &mut String) {
    let process = &report.process;
    fields!(out,
        "used_cpu_sys" => format_args!("{:.6}", process.cpu_system),
        "used_cpu_user" => format_args!("{:.6}", process.cpu_user),
        "used_cpu_sys_children" => format_args!("{:.6}", process.cpu_system_children),
        "used_cpu_user_children" => format_args!("{:.6}", process.cpu_user_children),
        "used_cpu_sys_main_thread" => format_args!("{:.6}", process.cpu_system_main),
        "used_cpu_user_main_thread" => format_args!("{:.6}", process.cpu_user_main),
    );
}

fn modules(report: &InfoReport, out: &mut String) {
    for Module { name, version } in meridian_command::modules(report.db.process.router.table().format()) {
        row!(
            out,
            "module:name={name},ver={version},api=1,filters=0,usedby=[],using=[],options=[handle-io-errors]"
        );
    }
}

fn commandstats(report: &InfoReport, out: &mut String) {
    let mut by_scripts = report.contents.counted.script_calls.clone();
    let mut counts = report.clients.stats.commands();
    for (command, count) in &mut counts {
        let [calls, failed] = by_scripts.remove(command.spec().name).unwrap_or_default();
        count.calls += calls;
        count.failed += failed;
    }
    // Calls made by scripts have no time of their own: it is included in the script's.
    counts.extend(by_scripts.into_iter().filter_map(|(name, [calls, failed])| {
        Some((lookup(name.as_bytes())?, CommandCount { calls, failed, ..CommandCount::default() }))
    }));
    for (command, count) in counts {
        let per_call = if count.calls == 0 { 0.0 } else { count.micros as f64 / count.calls as f64 };
        row!(
            out,
            "cmdstat_{}:calls={},usec={},usec_per_call={per_call:.2},rejected_calls={},failed_calls={}",
            command.spec().name.to_ascii_lowercase(),
            count.calls,
            count.micros,
            count.rejected,
            count.failed,
        );
    }
}

fn latencystats(report: &InfoReport, out: &mut String) {
    let settings = report.db.process.config.load();
    if !settings.latency_tracking {
        return;
    }
    let shares: Vec<&str> =
        settings.latency_percentiles.split(' ').filter(|share| !share.is_empty()).collect();
    for (command, histogram) in report.db.stats.histograms() {
        let parts: Vec<String> = shares
            .iter()
            .filter_map(|share| {
                Some(format!("p{share}={:.3}", histogram.percentile(share.parse().ok()?) as f64))
            })
            .collect();
        row!(
            out,
            "latency_percentiles_usec_{}:{}",
            command.spec().name.to_ascii_lowercase(),
            parts.join(",")
        );
    }
}

fn errorstats(report: &InfoReport, out: &mut String) {
    for (code, count) in &report.clients.stats.errors {
        row!(out, "errorstat_{code}:count={count}");
    }
}

fn cluster(report: &InfoReport, out: &mut String) {
    fields!(out,
        "cluster_enabled" => u8::from(is_cluster(report)),
        "meridian_epoch" => report.summary.epoch,
        "meridian_nodes" => report.summary.nodes,
        "meridian_shards" => report.summary.shards,
        "meridian_shards_led" => report.summary.led,
    );
    // These count the commands of all databases.
    if !report.db.is_first() {
        return;
    }
    let refused = report.db.process.router.cross_slot().own().commands;
    let by_command: Vec<String> =
        refused.iter().map(|command| format!("{}={}", command.name, command.count)).collect();
    fields!(out,
        "meridian_crossslot_refused" => refused.iter().map(|command| command.count).sum::<u64>(),
        "meridian_crossslot_commands" => by_command.join(","),
    );
}

fn keyspace(report: &InfoReport, out: &mut String) {
    for one in &report.contents.keyspaces {
        row!(
            out,
            "db{}:keys={},expires={},avg_ttl={},subexpiry={}",
            one.db_index,
            one.keys,
            one.expires,
            one.avg_ttl_ms,
            one.subexpiry
        );
    }
}

fn search(report: &InfoReport, out: &mut String) {
    let Some((count, bytes)) = report.contents.indexes else { return };
    fields!(out,
        "search_number_of_indexes" => count,
        "search_used_memory_indexes" => bytes,
    );
}

/// The ratio and the difference between two sizes.
pub(in crate::commands) struct Excess {
    pub(in crate::commands) ratio: f64,
    pub(in crate::commands) bytes: i64,
}

impl Excess {
    pub(in crate::commands) fn new(larger: u64, smaller: u64) -> Excess {
        let bytes = larger.cast_signed().saturating_sub(smaller.cast_signed());
        Excess { ratio: larger as f64 / smaller.max(1) as f64, bytes }
    }
}

/// Formats bytes with a unit and two decimals.
fn human(bytes: u64) -> String {
    const UNITS: [&str; 5] = ["K", "M", "G", "T", "P"];
    if bytes < 1024 {
        return format!("{bytes}B");
    }
    let mut value = bytes as f64 / 1024.0;
    let mut unit = UNITS[0];
    for next in &UNITS[1..] {
        if value < 1024.0 {
            break;
        }
        value /= 1024.0;
        unit = next;
    }
    format!("{value:.2}{unit}")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn sizes_are_readable() {
        for (bytes, text) in
            [(0, "0B"), (1023, "1023B"), (1024, "1.00K"), (1_139_776, "1.09M"), (1 << 40, "1.00T")]
        {
            assert_eq!(human(bytes), text);
        }
    }
}

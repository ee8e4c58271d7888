//! Renders databases as text or JSON for `meridian db list` and `meridian db show`.

use std::time::Duration;

use meridian_admin::{
    LeaderView,
    convergence::{ChangeScope, describe_blocker},
    spec::{DatabaseDescription, eviction_name},
    status::MigrationSummary,
};
use meridian_command::quotes::printable;
use meridian_doctor::Diagnosis;
use meridian_topology::{
    ClusterMap, Database, DatabaseMode, Durability, ListedDatabase, LiveStep, SLOT_COUNT, SlotMove,
    slot_count,
};
use tabled::builder::Builder;

use crate::{
    config::DurationSetting,
    failure::Failure,
    output::{self, columns, or_unknown, size},
};

fn json_of(listed: &ListedDatabase, diagnosis: &Diagnosis) -> serde_json::Value {
    let description = DatabaseDescription::of(listed).checked_by(diagnosis.has_meta_leader());
    let mut shown = serde_json::json!(description.placed_in(&diagnosis.map, &listed.database));
    shown["state"] = diagnosis.state_of(&listed.database).into_str().into();
    shown
}

/// A figure of the load, which only a leader of the meta group collects.
fn load(figure: u64, diagnosis: &Diagnosis) -> String {
    or_unknown(diagnosis.has_meta_leader().then_some(figure), |figure| figure.to_string())
}

/// The state of a database, with the age of its sizes if they are old.
fn state(listed: &ListedDatabase, diagnosis: &Diagnosis) -> String {
    let age = listed
        .size
        .age_ms()
        .map(|age_ms| format!(", sizes {} old", output::age(Duration::from_millis(age_ms))));
    diagnosis.state_of(&listed.database).into_str().replace('_', " ") + &age.unwrap_or_default()
}

/// Renders all databases as a table or a JSON array.
pub(super) fn all(listed: &[ListedDatabase], diagnosis: &Diagnosis, json: bool) -> Result<String, Failure> {
    if json {
        let shown: Vec<_> = listed.iter().map(|one| json_of(one, diagnosis)).collect();
        return Ok(serde_json::to_string(&shown).map_err(Failure::running)? + "\n");
    }
    let has_projects = listed.iter().any(|one| !one.database.limits.project.is_empty());
    let head = ["DATABASE", "KEYS", "MEMORY", "LIMIT", "CONNECTIONS", "COMMANDS/S", "TODAY", "STATE"];
    let has_cold =
        listed.iter().filter_map(|one| one.size.value()).any(|size| size.resident_bytes < size.memory_bytes);
    let cold_head = ["RESIDENT", "READS FROM DISK"].into_iter().filter(|_| has_cold);
    let mut table = output::table(head.into_iter().chain(cold_head).chain(has_projects.then_some("PROJECT")));
    let mut grouped: Vec<&ListedDatabase> = listed.iter().collect();
    grouped.sort_by_key(|one| &one.database.limits.project);
    for one in grouped {
        let cells = [
            one.database.name.clone(),
            or_unknown(one.size.value(), |known| known.keys.to_string()),
            or_unknown(one.size.value(), |known| size(known.memory_bytes)),
            limit(one.database.memory_limit(), size),
            load(one.connections, diagnosis),
            load(one.rate, diagnosis),
            one.today.commands.to_string(),
            state(one, diagnosis),
        ];
        let cold = [
            or_unknown(one.size.value(), |known| size(known.resident_bytes)),
            or_unknown(one.size.value(), |known| known.disk_reads.to_string()),
        ];
        let cells = cells.into_iter().chain(cold.into_iter().filter(|_| has_cold));
        table.push_record(cells.chain(has_projects.then(|| one.database.limits.project.clone())));
    }
    Ok(columns(table) + &notes(listed))
}

fn notes(listed: &[ListedDatabase]) -> String {
    let databases = listed.iter().map(|one| &one.database);
    let in_mode = |mode| {
        let found =
            databases.clone().filter(|database| database.fence.mode == mode && database.live.is_none());
        found.map(|database| database.name.clone()).collect::<Vec<_>>()
    };
    let now_ms = meridian_rt::clock::wall_ms();
    let migrations: Vec<_> = databases.clone().filter_map(|one| MigrationSummary::of(one, now_ms)).collect();
    mode_notes(&in_mode(DatabaseMode::Loading), &in_mode(DatabaseMode::ReadOnly), &migrations)
}

/// Paragraphs about the databases that are not open or are being migrated. Empty if there are none.
pub(crate) fn mode_notes(
    loading: &[String],
    read_only: &[String],
    migrations: &[MigrationSummary],
) -> String {
    let mut text = String::new();
    if !loading.is_empty() {
        text += &format!(
            "\nclosed by a restore, so clients get LOADING: {}\n  If the restore has failed, repeat it. `meridian db open \
             NAME` opens a database as it is\n",
            output::abbreviate_list(loading)
        );
    }
    if !read_only.is_empty() {
        text += &format!(
            "\nread-only since a migration has ended, so writes get READONLY: {}\n  `meridian db open NAME` opens a \
             database as it is\n",
            output::abbreviate_list(read_only)
        );
    }
    for migration in migrations {
        let MigrationSummary { database, step, copied_keys, source_keys, lag_ms, .. } = migration;
        let progress = if *step == LiveStep::Copying.to_string() {
            format!("{copied_keys} of {source_keys} keys")
        } else {
            format!("lag {lag_ms} ms ({})", size(migration.lag_bytes))
        };
        let source = printable(migration.source.as_bytes());
        text += &format!("\nmigration of {database} from {source}: {step}, {progress}\n");
        if let Some(problem) = &migration.problem {
            text += &format!("  {}\n", printable(problem.as_bytes()));
        }
    }
    text
}

/// Warns about the databases that have a shard without a quorum, because their usage figures are only the last
/// reported ones.
pub(super) fn warn_of_stale_usage(listed: &[ListedDatabase], diagnosis: &Diagnosis) {
    let affected = listed.iter().filter(|one| diagnosis.state_of(&one.database).is_unavailable());
    let names: Vec<&str> = affected.map(|one| one.database.name.as_str()).collect();
    if !names.is_empty() {
        output::note(&format!(
            "warning: a shard is down, so the figures of these databases are old or unknown: {}. See `meridian doctor`",
            output::abbreviate_list(&names)
        ));
    }
}

/// Renders one database with its usage, limits and blockers.
pub(super) fn one(
    listed: &ListedDatabase,
    leader_view: &LeaderView,
    diagnosis: &Diagnosis,
    json: bool,
) -> Result<String, Failure> {
    let review = leader_view.review.clone().unwrap_or_default();
    let blockers: Vec<String> =
        ChangeScope::of_database(&listed.database).blockers(&review).map(describe_blocker).collect();
    if json {
        let mut shown = json_of(listed, diagnosis);
        shown["blockers"] = blockers.into();
        return Ok(shown.to_string() + "\n");
    }
    let database = &listed.database;
    let blockers: String =
        blockers.iter().map(|line| format!("\n{}\n", printable(line.as_bytes()))).collect();
    Ok(format!(
        "database {}: {}\nstate: {}\n{}\n{}{}{blockers}",
        database.name,
        place(&leader_view.map, database),
        state(listed, diagnosis),
        durability(&leader_view.map, database),
        columns(usage_table(listed, diagnosis)),
        notes(std::slice::from_ref(listed))
    ))
}

/// A line on the writes that can be lost; empty if none can.
fn durability(map: &ClusterMap, database: &Database) -> String {
    match (database.placement.durability, map.guaranteed_durability(database)) {
        (Durability::Disk, Durability::Disk) => String::new(),
        (Durability::Disk, _) => format!("durability: changing to disk; until then, {}\n", Durability::RISK),
        (Durability::Memory, _) => format!("durability: memory; {}\n", Durability::RISK),
    }
}

fn usage_table(listed: &ListedDatabase, diagnosis: &Diagnosis) -> Builder {
    let known = listed.size.value();
    let limits = &listed.database.limits;
    let number = |number: u64| number.to_string();
    let policy = eviction_name(limits);
    let mut table = output::table(["", "USED", "LIMIT"]);
    let rows = [
        (
            "memory",
            or_unknown(known, |known| size(known.memory_bytes)),
            limit(listed.database.memory_limit(), size),
        ),
        ("storage", or_unknown(known, |known| size(known.storage_bytes)), String::new()),
        ("keys", or_unknown(known, |known| number(known.keys)), String::new()),
        ("eviction", String::new(), policy.to_owned()),
        ("reads", String::new(), listed.database.reads.to_string()),
        ("connections", load(listed.connections, diagnosis), limit(limits.connections, number)),
        ("commands per second", load(listed.rate, diagnosis), limit(limits.commands_per_second, number)),
        ("burst", String::new(), limit(limits.burst, number)),
        ("size of a command", String::new(), limit(limits.request_bytes, size)),
        ("allowed addresses", String::new(), limits.allowed.to_string()),
        ("commands today", number(listed.today.commands), limit(limits.commands_per_day, number)),
        ("from clients today", size(listed.today.input_bytes), String::new()),
        ("to clients today", size(listed.today.output_bytes), String::new()),
        ("commands in all", number(listed.total.commands), String::new()),
    ];
    for (name, used, limit) in rows {
        table.push_record([name.to_owned(), used, limit]);
    }
    if limits.memory_bytes > 0 && limits.memory_bytes != listed.database.memory_limit() {
        table.push_record(["memory on each shard", "", &size(limits.memory_bytes)]);
    }
    if limits.max_work > 0 {
        table.push_record(["work of a command or script", "", &number(limits.max_work)]);
    }
    let objectives = [("recovery point", limits.rpo_seconds), ("recovery time", limits.rto_seconds)];
    for (name, seconds) in objectives.into_iter().filter(|(_, seconds)| *seconds > 0) {
        table.push_record([
            name.to_owned(),
            String::new(),
            DurationSetting(Duration::from_secs(seconds)).to_string(),
        ]);
    }
    if let Some(mode) = limits.cross_shard.unless_default() {
        table.push_record(["cross-shard", "", &mode.to_string()]);
    }
    if limits.is_unarchived {
        table.push_record(["archive", "", "off"]);
    }
    if limits.budget.0 > 0 {
        table.push_record(["cost per month", "", &limits.budget.to_string()]);
        table.push_record(["commands per second beyond it", "", &limit(limits.budget_throttle, number)]);
    }
    if !limits.project.is_empty() {
        table.push_record(["project", &limits.project, ""]);
    }
    table
}

/// Describes a database's placement. Claims that it survives the loss of a region only if its current voters do.
pub(super) fn place(map: &ClusterMap, database: &Database) -> String {
    let survives = |shard| {
        map.shards
            .get(&shard)
            .is_some_and(|info| info.voters().count() > 1 && map.critical_region(info.voters()).is_none())
    };
    let mut placement = database.placement.to_string();
    if !database.slots.shards().into_iter().all(survives) {
        placement = placement
            .replace("survives the loss of a region", "should survive the loss of a region but does not");
    }
    format!("{placement}; {}", shards(database))
}

/// Describes how many shards a database occupies, and any resharding in progress.
fn shards(database: &Database) -> String {
    let shards = database.slots.shards();
    let now = match (shards.len(), database.spread) {
        (1, 0) => "on a shared shard".to_owned(),
        (1, _) => "on a shard of its own".to_owned(),
        (count, _) => format!("spread over {count} shards"),
    };
    let wanted = match database.spread as usize {
        0 => String::new(),
        wanted if wanted == shards.len() => String::new(),
        wanted => format!(", configured to have {wanted}"),
    };
    let step = match (&database.moving, database.next) {
        (Some(SlotMove { runs, from, to, .. }), _) => {
            format!(
                ", {} of {SLOT_COUNT} slots are on their way from shard {from} to shard {to}",
                slot_count(runs)
            )
        }
        (None, Some(next)) => format!(", shard {next} is being made for it"),
        (None, None) => String::new(),
    };
    let bounds = database.limits.auto_spread.map(|bounds| format!(" ({bounds})")).unwrap_or_default();
    now + &bounds + &wanted + &step
}

fn limit(value: u64, show: impl Fn(u64) -> String) -> String {
    if value == 0 { "none".to_owned() } else { show(value) }
}

#[cfg(test)]
mod tests {
    use meridian_topology::{ShardId, SlotMap};

    use super::*;

    #[test]
    fn it_is_said_how_far_a_database_has_been_spread() {
        let mut database = Database::new("shop", SlotMap::spread(&[ShardId(1)]));
        assert_eq!(shards(&database), "on a shared shard");
        (database.spread, database.next) = (2, Some(ShardId(4)));
        assert_eq!(
            shards(&database),
            "on a shard of its own, configured to have 2, shard 4 is being made for it"
        );
        let runs = SlotMap::spread(&[1, 2].map(ShardId)).runs_of(ShardId(2));
        let from = ShardId(1);
        let to = ShardId(4);
        database.moving = Some(SlotMove { version: 2, from, to, runs, given_up: false });
        let moving = "8192 of 16384 slots are on their way from shard 1 to shard 4";
        assert_eq!(shards(&database), format!("on a shard of its own, configured to have 2, {moving}"));
        let database = Database { spread: 2, ..Database::new("shop", SlotMap::spread(&[1, 2].map(ShardId))) };
        assert_eq!(shards(&database), "spread over 2 shards");
    }

    #[test]
    fn no_limit_is_called_none() {
        assert_eq!((limit(0, size), limit(512 << 20, size)), ("none".to_owned(), "512MB".to_owned()));
    }
}

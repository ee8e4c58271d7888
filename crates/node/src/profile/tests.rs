//! Runs workloads through an engine with a profiler, and checks the forecasts.

use std::sync::Arc;

use meridian_command::{EngineCommand as C, wire};
use meridian_engine::{
    Engine, Observer,
    entry::{Builder, Header, SectionHead},
    sha1_hex,
};
use meridian_proto::admin::{SplitForecast, SplitObjection};
use meridian_topology::Slot;

use super::{gate::Workload, *};

const SHOP: DatabaseId = DatabaseId(1);

impl Observer for Profiler {
    fn begin(&self, database: DatabaseId, logged: bool) -> Option<Box<dyn Observed + '_>> {
        self.watches(database).then(|| Profiler::begin(self, database, logged, None))?
    }
}

fn call(command: C, args: &[&str]) -> Vec<u8> {
    wire::record(command, &args.iter().map(|arg| arg.as_bytes()).collect::<Vec<_>>()).to_vec()
}

fn eval(script: &str, key: &str) -> Vec<u8> {
    call(C::Eval, &["0-16383", script, "1", key])
}

fn key(number: u64) -> String {
    format!("key:{}", random::mix(number))
}

fn set(number: u64) -> Vec<u8> {
    call(C::Set, &[&key(number), "value"])
}

/// Executes batches as if in one second, and returns their workload. A replica without a profiler must
/// give the same replies.
fn profile(count: u64, batch: impl Fn(u64) -> Vec<u8>) -> Workload {
    let profiler = Arc::new(Profiler::default());
    profiler.update(|profile| *profile = Some(Profile::new(SHOP, SampleWindow::new(Default::default()))));
    let mut engine = Engine::new(1);
    let mut twin = Engine::new(1);
    engine.observe(Some(Arc::<Profiler>::clone(&profiler)));
    for index in 1..=count {
        let commands = batch(index);
        let mut entry = Builder::new(Header { time_ms: index, seed: index });
        let count = wire::commands(&commands).count() as u32;
        entry.section(SectionHead { database: SHOP, count, ..SectionHead::default() }, &commands);
        let entry = entry.finish();
        assert_eq!(
            engine.apply(index, &entry).unwrap().sections,
            twin.apply(index, &entry).unwrap().sections
        );
    }
    let profile = profiler.update(Option::take).unwrap();
    Workload {
        batches: profile.current.weighted().collect(),
        span_ms: 1000.0,
        write_ms: 1.0,
        waiting_ms: 0.5,
        slots: Slot::all().collect(),
        sizes: engine.slot_sizes(SHOP),
        big_keys: Vec::new(),
        is_spread: false,
        is_ordered: true,
    }
}

fn text(objection: Option<SplitObjection>) -> String {
    objection.map(|one| format!("{}: {}", one.condition, one.call)).unwrap_or_default()
}

fn verdict(batch: impl Fn(u64) -> Vec<u8>) -> String {
    text(profile(1000, batch).divide_evenly(2).unwrap().objection)
}

#[test]
fn writes_to_random_keys_are_halved_from_a_bounded_sample() {
    let workload = profile(20_000, set);
    let calls: f64 = workload.batches.iter().map(|(_, count)| count).sum();
    assert!(workload.batches.len() <= 4096 && (17e3..23e3).contains(&calls), "{calls}");
    let SplitForecast { busiest_permille, moved_memory_permille, objection, .. } =
        workload.halve_work().unwrap();
    assert!(busiest_permille <= 520 && moved_memory_permille.abs_diff(500) < 60);
    assert_eq!([workload.crossing(), objection, workload.halve_memory().objection], [None, None, None]);
    assert!(workload.divide_evenly(4).unwrap().busiest_permille < 320);
    assert_eq!(profile(5, set).halve_work(), None);
}

#[test]
fn a_hot_key_is_named_as_bounded_text() {
    let hot = |name: &str| verdict(|n| if n % 5 == 0 { set(n) } else { call(C::Set, &[name, "value"]) });
    assert_eq!(hot("visits\x1b"), r"hot_key: SET visits\u{1b}");
    assert_eq!(hot(&"é".repeat(200)), format!("hot_key: SET {}…", "é".repeat(40)));
}

#[test]
fn a_queue_without_a_hash_tag_is_refused_by_the_keys_that_it_really_uses() {
    const ADD: &str =
        "redis.call('HSET', KEYS[1], 'data', 1) return redis.call('LPUSH', 'bull:mail:wait', KEYS[1])";
    assert_eq!(
        verdict(|n| eval(ADD, &key(n))),
        format!("locked_key: EVALSHA {} bull:mail:wait", sha1_hex(ADD.as_bytes()))
    );
    let enqueue = |n| [set(n), call(C::Rpush, &["rq:queue:default", "job"])].concat();
    assert_eq!(
        verdict(|n| wire::record(C::ExecuteAll, &[b"", &enqueue(n)]).to_vec()),
        "locked_key: EXEC rq:queue:default"
    );
    const TAGGED: &str =
        "for i = 1, 2000 do end redis.call('INCR', KEYS[1]) redis.call('INCR', KEYS[1] .. ':all')";
    assert_eq!(verdict(|n| eval(TAGGED, &format!("{{{}}}", key(n)))), "");
}

#[test]
fn ordered_pipelines_and_reads_of_many_keys_gain_nothing() {
    let ordered = profile(200, |n| (0..16).flat_map(|at| set(n * 16 + at)).collect());
    assert_eq!(text(ordered.halve_work().unwrap().objection), "crossing_work: SET");
    assert_eq!(text(ordered.crossing()), "crossing: SET");
    let unordered = Workload { is_ordered: false, ..ordered };
    assert_eq!([unordered.crossing(), unordered.halve_work().unwrap().objection], [None, None]);
    assert_eq!(verdict(|n| call(C::Mget, &[&key(n), &key(n + 1), &key(n + 2)])), "crossing_work: MGET");
}

#[test]
fn only_a_frequent_call_must_not_get_slower() {
    let with_renames =
        |every| verdict(|n| if n % every == 0 { call(C::Rename, &[&key(n - 1), &key(n)]) } else { set(n) });
    assert_eq!([25, 200].map(with_renames), ["slower_call: RENAME", ""]);
}

#[test]
fn data_under_one_hash_tag_cannot_be_halved() {
    let workload = profile(100, |n| call(C::Set, &[&format!("{{cart}}:{n}"), "value"]));
    assert_eq!(text(workload.halve_memory().objection), "big_key: {cart}:1");
}

#[test]
fn few_calls_over_several_slots_rule_out_a_split_by_load_but_not_by_size() {
    let with =
        |every: u64, rare: Vec<u8>| profile(2000, |n| if n % every == 0 { rare.clone() } else { set(n) });
    let three = call(C::Mget, &["a", "b", "c"]);
    assert_eq!(text(with(100, three.clone()).crossing()), "crossing: MGET");
    assert_eq!(with(2, three.clone()).halve_memory().objection, None);
    assert_eq!(with(2000, three).crossing(), None);
    assert_eq!(with(2, call(C::Mget, &["{user}a", "{user}b"])).crossing(), None);
    let scan = "redis.call('SCAN', 0)";
    assert_eq!(
        text(with(100, eval(scan, "key")).crossing()),
        format!("crossing: EVALSHA {}", sha1_hex(scan.as_bytes()))
    );
}

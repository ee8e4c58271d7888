//! Commands, transactions and log entries stay within their budgets, on all replicas alike.

use meridian_command::{EngineCommand, wire};
use meridian_engine::{
    SectionResult,
    entry::{Builder, Header, SectionHead},
};
use meridian_topology::{DatabaseId, Format};

use crate::support::{
    Engine, LAST_WITHOUT_STOPS, apply, call, entry, read, reply_in, restored, run, set, unframed, words,
};

/// An engine with the smallest budgets, and something to amplify.
fn engine() -> Engine {
    let mut engine = Engine::new(7);
    for (name, value) in [
        ("command-max-work", "5000000"),
        ("script-max-instructions", "5000000"),
        ("command-max-memory", "33554432"),
    ] {
        set(&mut engine, name, value);
    }
    for line in [
        format!("SET text {}", "ab".repeat(2500)),
        format!("SET {} 1", "a".repeat(100_000)),
        "SETRANGE value 4000000 x".to_owned(),
        "SADD set a b c".to_owned(),
        format!("ARSET floats 0{}", " 1e4000".repeat(1000)),
        format!("RPUSH list{}", " value".repeat(100)),
        format!("JSON.SET json $ [{}0]", "0,".repeat(20_000)),
    ] {
        assert!(!run(&mut engine, 1, &line).starts_with('-'), "{line:.40}");
    }
    engine
}

fn is_limit(reply: &str) -> bool {
    reply.starts_with('-') && (reply.contains("(command-max-") || reply.contains("far beyond 'maxmemory'"))
}

#[test]
fn an_oversized_regular_expression_is_an_error_also_where_invalid_paths_are_ignored() {
    let mut engine = engine();
    for command in ["JSON.GET json", "JSON.GET json $[0]", "JSON.MGET json", "JSON.DEL json"] {
        let reply = run(&mut engine, 2, &format!(r#"{command} $[?(@=~"\\w{{999}}")]"#));
        assert_eq!(reply, "-ERR regular expression is too large\r\n", "{command}");
    }
    run(&mut engine, 2, r#"JSON.SET j $ [{"t":"a","p":"a"}]"#);
    let reply = run(&mut engine, 2, r#"JSON.MSET j $[0].p "t{99999}" j $[?(@.t=~@.p)].t "b""#);
    assert_eq!(reply, "-ERR regular expression is too large\r\n");
    assert_eq!(run(&mut engine, 2, "JSON.GET j [0].p"), "$3\r\n\"a\"\r\n");
}

#[test]
fn the_computed_descriptions_of_a_library_count_against_the_quota() {
    let code = b"#!lua name=a\nredis.register_function{function_name = 'f', callback = function() end, \
                 description = ('x'):rep(1e6)}";
    for database in [0, 1] {
        let bytes = |engine: &Engine| engine.database_size(DatabaseId(database)).bytes;
        let mut engine = Engine::new(7);
        apply(&mut engine, &entry(1, 1, database, &[call(&[b"FUNCTION", b"LOAD", code])]));
        assert!((999_000..1_001_000).contains(&bytes(&engine)), "{}", bytes(&engine));
        assert_eq!(bytes(&restored(&mut engine)), bytes(&engine));
        apply(&mut engine, &entry(1, 1, database, &[call(&words("FUNCTION DELETE a"))]));
        assert_eq!(bytes(&engine), 0);
    }
}

#[test]
fn amplifiers_are_refused_before_they_change_anything() {
    let mut engine = engine();
    for line in [
        "SETRANGE new 500000000 x".to_owned(),
        "SETBIT new 4000000000 1".to_owned(),
        "BITFIELD new SET u8 4000000000 1".to_owned(),
        "SORT list BY nosort GET * STORE new".to_owned(),
        format!("JSON.SET json $[*] \"{}\"", "x".repeat(50_000)),
        "LCS text text".to_owned(),
        format!("KEYS *{}b", "a".repeat(50_000)),
        "SRANDMEMBER set -4611686018427387903".to_owned(),
        format!("MGET{}", " value".repeat(100)),
        "AROP floats 0 1000 SUM".to_owned(),
    ] {
        let reply = run(&mut engine, 2, &line);
        assert!(is_limit(&reply), "{line:.40}: {reply:.200}");
        assert_eq!(run(&mut engine, 2, "EXISTS new"), ":0\r\n", "{line:.40}");
    }
    assert_eq!(run(&mut engine, 2, "JSON.GET json $[-1]"), "$3\r\n[0]\r\n");
}

#[test]
fn reads_outside_the_log_have_the_same_budget() {
    let reply = read(&engine(), 2, "SRANDMEMBER set -4611686018427387903").unwrap();
    assert!(is_limit(&reply), "{reply:.200}");
}

#[test]
fn a_transaction_has_one_budget_and_goes_on_after_its_end_only_before_format_7() {
    let endless = call(&[b"EVAL", b"0-16383", b"while true do end", b"0"]);
    let records = [call(&words("SET first 1")), endless.repeat(1000), call(&words("SET last 1"))].concat();
    let transaction = wire::record(EngineCommand::ExecuteAll, &[b"", &records]);
    for (format, refusals, keys) in [(LAST_WITHOUT_STOPS, 999, ":2\r\n"), (Format::NEWEST, 0, ":0\r\n")] {
        let mut engine = engine();
        let reply = reply_in(format, &mut engine, &transaction);
        assert!(reply.matches("(command-max-work)").count() >= refusals, "{reply:.500}");
        assert_eq!(reply.starts_with("-EXECABORT"), format == Format::NEWEST, "{reply:.500}");
        assert_eq!(run(&mut engine, 2, "EXISTS first last"), keys);
    }
}

#[test]
fn an_entry_defers_the_rest_of_a_greedy_pipeline_and_executes_its_neighbours() {
    let mut engines = [engine(), restored(&mut engine())];
    let mut builder = Builder::new(Header { time_ms: 2, seed: 1 });
    let head = |database, session, count| SectionHead {
        database: DatabaseId(database),
        session,
        first_sequence: 1,
        count,
        lane: 1,
        ..SectionHead::default()
    };
    builder.section(head(0, 1, 255), &call(&words("GET value")).repeat(255));
    builder.section(head(1, 2, 1), &call(&words("INCR neighbour")));
    let entry = builder.finish();
    let [first, second] = engines.each_mut().map(|engine| apply(engine, &entry).sections);
    assert_eq!(first, second);
    let [SectionResult::Done(greedy), SectionResult::Done(neighbour)] = &first[..] else {
        panic!("not done")
    };
    assert!((4_000_000..16_000_000).contains(&greedy.len()), "{} bytes of replies", greedy.len());
    assert_eq!(unframed(neighbour), [b":1\r\n"]);
}

#[test]
fn huge_floats_are_priced_by_their_digits() {
    let mut engine = engine();
    for call in ["'INCRBYFLOAT','f','1e4000'", "'HINCRBYFLOAT','h','f','1e4000'", "'BLPOP','none','1e-4000'"]
    {
        // It ends just before its limit of 5,000,000 units would.
        let script = format!(
            "local calls = 0 while os.clock() < 0.04 do calls = calls + 1 redis.call({call}) end return calls"
        );
        let reply = run(&mut engine, 2, &format!("EVAL 0-16383 {} 0", script.replace(' ', "\t")));
        let calls: u32 = reply.trim_matches([':', '\r', '\n']).parse().expect(&reply);
        assert!((1..50).contains(&calls), "{call}: {calls} calls");
    }
}

/// The units of work of a line, in a section that is marked as recorded or not.
fn work_of(engine: &mut Engine, line: &str, is_recorded: bool) -> u64 {
    let mut builder = Builder::new(Header { time_ms: 2, seed: 1 });
    let head = SectionHead { count: 1, ..SectionHead::default() };
    if is_recorded {
        builder.recorded_section(head, &call(&words(line)))
    } else {
        builder.section(head, &call(&words(line)))
    }
    apply(engine, &builder.finish()).work
}

#[test]
fn change_records_cost_what_the_log_says_on_every_replica() {
    let prices = [false, true].map(|keeps_records| {
        let mut engine = engine();
        engine.record_changes(DatabaseId::DEFAULT, keeps_records);
        // The second rename overflows the batch, which must not change its price.
        engine.limit_changes(5_000_000);
        let twice = "EVAL 0-16383 redis.call('RENAME','value','a')redis.call('RENAME','a','value') 0";
        [false, true].map(|is_recorded| work_of(&mut engine, twice, is_recorded))
    });
    assert_eq!(prices[0], prices[1]);
    assert!(prices[0][0] < 50_000 && prices[0][1] > 200_000, "{prices:?}");
}

#[test]
fn a_consumer_that_is_too_large_for_all_its_streams_is_made_in_none() {
    let mut engine = engine();
    let keys: Vec<String> = (0..100).map(|n| format!("s{n}")).collect();
    for key in keys.iter() {
        _ = run(&mut engine, 1, &format!("XGROUP CREATE {key} g $ MKSTREAM"))
    }
    let name = "c".repeat(500_000);
    let reply = run(
        &mut engine,
        2,
        &format!("XREADGROUP GROUP g {name} STREAMS {}{}", keys.join(" "), " >".repeat(100)),
    );
    assert!(is_limit(&reply), "{reply:.200}");
    assert_eq!(run(&mut engine, 2, "XINFO CONSUMERS s0 g"), "*0\r\n");
}

#[test]
fn a_read_whose_reply_is_too_large_leaves_no_entry_pending() {
    let mut engine = engine();
    run(&mut engine, 1, "XGROUP CREATE s g $ MKSTREAM");
    (0..9).for_each(|_| _ = run(&mut engine, 1, &format!("XADD s * f {}", "v".repeat(4_000_000))));
    assert!(is_limit(&run(&mut engine, 2, "XREADGROUP GROUP g c STREAMS s >")));
    assert!(run(&mut engine, 2, "XPENDING s g").starts_with("*4\r\n:0\r\n"));
    assert!(run(&mut engine, 2, "XREADGROUP GROUP g c COUNT 2 STREAMS s >").len() > 8_000_000);
}

#[test]
fn a_claim_passes_over_trimmed_entries_at_the_same_price_on_every_replica() {
    let mut leader = engine();
    run(&mut leader, 1, "XGROUP CREATE s g $ MKSTREAM");
    run(&mut leader, 1, "EVAL 0-16383 for\ti=1,5000\tdo\tredis.call('XADD','s',i,'f','v')end 0");
    let claim = "XREADGROUP GROUP g d COUNT 1 CLAIM 0 STREAMS s >";
    for line in ["XREADGROUP GROUP g c STREAMS s >", "XTRIM s MAXLEN 0", claim] {
        run(&mut leader, 1, line);
    }
    // Only the leader has dropped the trimmed entries from its claim order. Then one of their ids is used again.
    let mut follower = restored(&mut leader);
    assert!(work_of(&mut leader, claim, false) < 1000 && work_of(&mut follower, claim, false) < 1000);
    for line in [claim, "XSETID s 1", claim, "XADD s 7 f again", claim] {
        let units = work_of(&mut leader, line, false);
        assert_eq!(units, work_of(&mut follower, line, false), "{line}");
    }
    assert_eq!(leader.digest(), follower.digest());
    assert!(run(&mut leader, 2, "XPENDING s g - + 9 d").contains("7-0"));
}

#[test]
fn a_json_mset_that_multiplies_its_own_matches_is_applied_whole_or_not_at_all() {
    let mut engine = engine();
    run(&mut engine, 1, "JSON.SET k $ [1]");
    let line =
        |bytes| format!("JSON.MSET other $ 1 k $ [{}0] k $[*] \"{}\"", "0,".repeat(999), "x".repeat(bytes));
    assert!(is_limit(&run(&mut engine, 2, &line(100_000))));
    assert_eq!(run(&mut engine, 2, "EXISTS other"), ":0\r\n");
    assert_eq!(run(&mut engine, 2, "JSON.ARRLEN k"), ":1\r\n");
    assert_eq!(run(&mut engine, 2, &line(1)), "+OK\r\n");
    assert_eq!(run(&mut engine, 2, "JSON.GET k $[999]"), "$5\r\n[\"x\"]\r\n");
}

#[test]
fn a_long_group_name_is_afforded_for_each_entry() {
    let mut engine = engine();
    let group = "g".repeat(1_000_000);
    run(&mut engine, 1, &format!("XGROUP CREATE s {group} $ MKSTREAM"));
    let ids = " 1-1".repeat(1000);
    for call in [
        format!("XACKDEL s {group} IDS 1000"),
        format!("XNACK s {group} FAIL IDS 1000"),
        format!("XCLAIM s {group} c 0"),
    ] {
        assert!(is_limit(&run(&mut engine, 2, &(call.clone() + &ids))), "{call:.9}");
    }
}

#[test]
fn a_trim_is_priced_by_the_entries_that_it_passes_and_so_is_its_record() {
    let mut engine = engine();
    let each = |count: u32, call: &str| format!("EVAL 0-16383 for\ti=1,{count}\tdo\tredis.call({call})end 0");
    run(&mut engine, 1, &each(3000, "'XADD','s',i,'f','v'"));
    run(&mut engine, 1, &each(1000, "'XADD','s',3000+i,'f',string.rep('v',2100)"));
    run(&mut engine, 1, &each(500, "'XGROUP','CREATE','s',i,'$'"));
    assert!(is_limit(&run(&mut engine, 2, "XTRIM s MINID 3001 DELREF")));
    for line in ["XGROUP CREATE s zz 1", "XREADGROUP GROUP zz c COUNT 2000 STREAMS s >"] {
        run(&mut engine, 2, line);
    }
    assert!(work_of(&mut engine, "XTRIM s MINID 2 ACKED", true) < 20_000);
    assert_eq!(run(&mut engine, 2, "XLEN s"), ":3999\r\n");
}

#[test]
fn aborted_commands_of_a_transaction_share_one_reserve_before_format_7() {
    let mut engine = engine();
    run(&mut engine, 1, "XGROUP CREATE s g $ MKSTREAM");
    run(&mut engine, 1, "EVAL 0-16383 for\ti=1,5000\tdo\tredis.call('XADD','s',i,'f','v')end 0");
    run(&mut engine, 1, "XREADGROUP GROUP g c STREAMS s >");
    set(&mut engine, "command-max-work", "1000000");
    set(&mut engine, "script-max-instructions", "1000000");
    let claim = call(&words("XAUTOCLAIM s g d 0 0 COUNT 1000000 JUSTID"));
    let mut work = |count| {
        let all = wire::record(EngineCommand::ExecuteAll, &[b"", &claim.repeat(count)]);
        let mut builder = Builder::with_format(LAST_WITHOUT_STOPS, Header { time_ms: 2, seed: 1 });
        builder.section(SectionHead { count: 1, ..SectionHead::default() }, &all);
        apply(&mut engine, &builder.finish()).work
    };
    let one = work(1);
    let many = work(50);
    assert!(one + 100_000 < many && many < 1_600_000, "{one} {many}");
}

mod long_running {
    use super::*;

    #[test]
    fn a_pop_whose_reply_would_be_too_long_removes_nothing() {
        let mut engine = Engine::new(7);
        let element = "x".repeat(60 << 20);
        let fields = " 0 1 2 3 4 5 6 7 8";
        for (add, pop, count) in [
            ("RPUSH k #", "RPOP k 9", "LLEN k"),
            ("SADD k #", "SPOP k 9", "SCARD k"),
            ("ZADD k 1 #", "ZPOPMAX k 9", "ZCARD k"),
            ("HSET k % #", &format!("HGETDEL k FIELDS 9{fields}"), "HLEN k"),
        ] {
            set(&mut engine, "command-max-work", "1000000000");
            for number in 0..9 {
                let line = add.replace('%', &number.to_string()).replace('#', &number.to_string()) + &element;
                assert!(run(&mut engine, 1, &line).starts_with(':'), "{add}");
            }
            assert!(run(&mut engine, 2, pop).contains("the reply is longer"), "{pop}");
            assert_eq!(run(&mut engine, 2, count), ":9\r\n");
            run(&mut engine, 2, "DEL k");
        }
    }
}

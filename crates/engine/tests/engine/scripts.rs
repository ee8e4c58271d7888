//! Scripts that call commands of the engine.

use crate::support::{Engine, apply, call, entry, read, restored, run, set, words};
use meridian_engine::in_place_of_reads;

/// Evaluates a script with the key `k`.
fn eval(engine: &mut Engine, script: &str) -> String {
    run(engine, 1, &format!("EVAL 0-16383 {} 1 k", script.replace(' ', "\t")))
}

#[test]
fn a_script_ends_at_the_same_call_on_a_replica_that_was_restored() {
    let mut grown = Engine::new(7);
    set(&mut grown, "script-max-instructions", "10000000");
    for number in 0..3000 {
        for command in ["RPUSH k", "SADD s", "APPEND t"] {
            run(&mut grown, 1, &format!("{command} {number}"));
        }
    }
    let mut restored = restored(&mut grown);
    for walk in ["'LPOS', KEYS[1], 'none'", "'SINTERCARD', 2, 's', 's'", "'BITCOUNT', 't'"] {
        let script = format!("while true do redis.call('INCR', 'n') redis.call({walk}) end");
        assert_eq!(eval(&mut grown, &script), eval(&mut restored, &script));
        // The count of a stopped script is undone, so this one stops itself, by the work that it was charged.
        let script = format!("while os.clock() < 0.05 do redis.call('INCR', 'n') redis.call({walk}) end");
        assert_eq!([eval(&mut grown, &script), eval(&mut restored, &script)], ["$-1\r\n"; 2]);
        assert_eq!(run(&mut grown, 1, "GET n"), run(&mut restored, 1, "GET n"), "{walk}");
    }
    assert_eq!(grown.digest(), restored.digest());
}

/// A numbered database that lost its last key is none to a replica that was restored.
#[test]
fn random_commands_are_deterministic_on_a_restored_replica() {
    let mut grown = Engine::new(7);
    eval(&mut grown, "redis.call('SELECT', 5) redis.call('SET', 'a', 1) return redis.call('DEL', 'a')");
    for member in 0..100 {
        run(&mut grown, 1, &format!("SADD s {member}"));
    }
    let mut restored = restored(&mut grown);
    let draw = "redis.call('SELECT', 5) redis.call('RANDOMKEY') redis.call('SELECT', 0) return redis.call('SPOP', 's', 50)";
    assert_eq!(eval(&mut grown, draw), eval(&mut restored, draw));
    assert_eq!(grown.digest(), restored.digest());
}

#[test]
fn a_script_cannot_read_replica_local_state() {
    let mut engine = Engine::new(7);
    run(&mut engine, 1, "JSON.SET k $ [1]");
    for command in ["'JSON.DEBUG', 'MEMORY', 'k'", "'OBJECT', 'FREQ', 'k'"] {
        let reply = eval(&mut engine, &format!("return redis.call({command})"));
        assert!(reply.starts_with("-ERR"), "{command}: {reply}");
    }
}

#[test]
fn a_script_looping_over_expensive_commands_hits_the_instruction_limit() {
    let mut engine = Engine::new(7);
    // A tenth of the usual limit, and of a long text, so that the test is short.
    set(&mut engine, "script-max-instructions", "10000000");
    run(&mut engine, 1, "SETRANGE k 2000000 x");
    for script in [
        "while true do redis.call('BITCOUNT', KEYS[1]) end",
        "while true do redis.call('GETRANGE', KEYS[1], 0, 1) end",
        "while true do redis.pcall('SINTERCARD', 1, KEYS[1]) end",
        "while true do redis.call('KEYS', '*') end",
    ] {
        let reply = eval(&mut engine, script);
        assert!(
            reply.starts_with("-ERR script exceeded its limit of ") && reply.contains(" instructions"),
            "{script}: {reply}"
        );
    }
    assert_eq!(eval(&mut engine, "for i = 1, 100 do redis.call('BITCOUNT', KEYS[1]) end return 1"), ":1\r\n");
}

#[test]
fn a_script_pays_for_describing_commands() {
    let mut engine = Engine::new(7);
    set(&mut engine, "command-max-work", "40000000");
    let mut read_only = |script: &str| {
        let line = format!("EVAL_RO 0-16383 {} 0", script.replace(' ', "\t"));
        run(&mut engine, 1, &line);
        read(&engine, 1, &line).unwrap()
    };
    let list = "return redis.call('COMMAND', 'LIST', 'FILTERBY', 'PATTERN',";
    assert_eq!(read_only(&format!("{list} 'getde*')")), "*1\r\n$6\r\ngetdel\r\n");
    for script in [
        &format!("{list} '*[' .. string.rep('-', 1e5))"),
        "local names = {} for i = 1, 2000 do names[i] = 'acl' end return #redis.call('COMMAND', 'INFO', unpack(names))",
    ] {
        let reply = read_only(script);
        assert!(reply.contains("-ERR script exceeded its limit"), "{script}: {reply}");
    }
}

#[test]
fn memory_usage_in_a_script_depends_only_on_the_data() {
    let mut grown = Engine::new(7);
    for member in 0..1000 {
        run(&mut grown, 1, &format!("SADD s {member}"));
    }
    for member in 100..1000 {
        run(&mut grown, 1, &format!("SREM s {member}"));
    }
    let script = "return\tredis.call('MEMORY','USAGE','s')";
    let line = format!("EVAL_RO 0-16383 {script} 0");
    run(&mut grown, 1, &line);
    let restored = restored(&mut grown);
    let told = read(&grown, 1, &line).unwrap();
    assert!(told.starts_with(':'), "{told}");
    assert_eq!(read(&restored, 1, &line).unwrap(), told);
}

#[test]
fn the_script_that_was_run_longest_ago_is_forgotten() {
    let mut engine = Engine::new(7);
    for number in 0..600 {
        assert_eq!(eval(&mut engine, &format!("return {number}")), format!(":{number}\r\n"));
        eval(&mut engine, "return -1");
    }
    let mut engine = restored(&mut engine);
    assert_eq!(eval(&mut engine, "return 600"), ":600\r\n");
    for (number, known) in [(101, 0), (102, 1), (600, 1), (-1, 1)] {
        let sha = meridian_script::sha1_hex(format!("return\t{number}").as_bytes());
        assert_eq!(
            run(&mut engine, 1, &format!("SCRIPT EXISTS {sha}")),
            format!("*1\r\n:{known}\r\n"),
            "{number}"
        );
    }
}

/// Replicas of an earlier release run the script where others are only told of it, and must come to the same state.
#[test]
fn the_log_substitute_for_a_read_only_script_yields_the_same_state() {
    let mut runs = Engine::new(7);
    let mut learns = Engine::new(7);
    for line in [
        "EVAL_RO 0-16383 return\t1 0",
        "EVAL_RO 0-16383 return\t2 7",
        "EVAL_RO 0-16383 no\tscript 0",
        "EVALSHA_RO 0-16383 2723dcfb8fef1a4dee465d432864a0d38e72d1fc 0",
        "FCALL_RO 0-16383 none 0",
        "EVAL_RO 0-16383 return\t1 0",
    ] {
        let record = call(&words(line));
        run(&mut runs, 1, line);
        let (count, records) = in_place_of_reads(&record).unwrap();
        let records = if count == 0 { Vec::new() } else { vec![records] };
        apply(&mut learns, &entry(1, 1, 0, &records));
        assert_eq!(learns.digest(), runs.digest(), "{line}");
    }
    assert_eq!(run(&mut learns, 1, "EVALSHA 0-16383 2723dcfb8fef1a4dee465d432864a0d38e72d1fc 0"), ":1\r\n");
}

#[test]
fn only_read_only_batches_with_scripts_get_a_log_substitute() {
    let batch = |lines: &[&str]| lines.iter().flat_map(|line| call(&words(line))).collect::<Vec<u8>>();
    assert!(in_place_of_reads(&batch(&["GET k", "EVAL_RO 0-16383 return\t1 0"])).is_some());
    for lines in [&["GET k"][..], &["EVAL 0-16383 return\t1 0"], &["EVAL_RO 0-16383 return\t1 0", "SET k 1"]]
    {
        assert_eq!(in_place_of_reads(&batch(lines)), None, "{lines:?}");
    }
}

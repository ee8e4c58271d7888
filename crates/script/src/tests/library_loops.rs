//! Long loops in library functions, under a script's limit and its kill flag.

use super::*;

#[test]
fn a_bounded_search_stops_at_the_limit() {
    let terms = RunOptions { format: Format::NEWEST, instructions: 5_000_000, ..terms() };
    for text in [
        "return ('a'):rep(5000):find('a*a*a*b')",
        "return ('a'):rep(5000):find('a*a*a*b(')",
        "for _ in ('a'):rep(1e5):gmatch('a-b') do end",
        "return ('x'):rep(2000):find('[' .. ('%d'):rep(5000) .. 'x]*')",
        "return #('a'):gsub('^()', ('%1'):rep(1e6))",
    ] {
        let ended = run_with(&terms, text, false);
        assert!(ended.starts_with("-ERR script exceeded its limit of 5000000 "), "{text}: {ended}");
        assert!(crate::last_run_work() < 5_100_000, "{text}: {}", crate::last_run_work());
    }
}

#[test]
fn a_malformed_pattern_is_reported_without_a_traceback_from_any_offset() {
    let terms = RunOptions { format: Format::NEWEST, ..terms() };
    for offset in ["1", "-0.5", "1e300"] {
        assert_eq!(
            run_with(&terms, &format!("local at = ('ab'):find('a[', {offset})"), false),
            "-ERR user_script:1: malformed pattern (missing ']') script: SHA, on @user_script:1."
        );
    }
}

#[test]
fn a_script_that_can_be_killed_has_its_whole_budget() {
    let terms = RunOptions { format: Format::NEWEST, kill: Some(std::sync::Arc::default()), ..terms() };
    let text = "local p = ('b'):rep(1e5) .. '.' for i = 1, 300 do ('a'):match(p) end return 1";
    assert_eq!(run_with(&terms, text, true), ":1\r\n");
    assert!(crate::last_run_work() > 15_000_000);
}

#[test]
fn a_kill_ends_long_library_functions() {
    let kill = Some(std::sync::Arc::new(true.into()));
    let terms =
        RunOptions { format: Format::NEWEST, instructions: 1 << 50, memory_bytes: 1 << 30, kill, ..terms() };
    for text in [
        "return ('a'):rep(5000):find('a*a*a*a*b')",
        "return ('a'):rep(5000):find('a*a*a*a*b(')",
        "local t = {1} for i = 1, 23 do t = {t, t} end return #cjson.encode(t)",
        "local t = {1} for i = 1, 14 do t = {t, t, t} end return #cmsgpack.pack(t)",
    ] {
        let ended = run_with(&terms, text, true);
        assert!(ended.contains("killed by user"), "{text}: {ended}");
        assert!(crate::last_run_work() < 6_000_000, "{text}: {}", crate::last_run_work());
    }
}

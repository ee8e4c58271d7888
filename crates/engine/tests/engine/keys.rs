//! What a command touches is what its keys say, whatever its options are called and however often they stand.

pub(crate) mod real_times;

use meridian_command::resolve;
use proptest::prelude::*;

use crate::support::{Engine, run, words};

/// Keys, groups and consumers that are called like options.
const NAMES: [&str; 10] =
    ["store", "storedist", "count", "asc", "limit", "by", "get", "streams", "group", "block"];

fn name() -> impl Strategy<Value = &'static str> {
    prop::sample::select(&NAMES[..])
}

/// The keys of a line as its row finds them.
fn keys(line: &str) -> Vec<&str> {
    let call = words(line);
    let (command, _) = resolve(&call).unwrap();
    let positions = command.spec().key_positions(&call).unwrap_or_default();
    positions.into_iter().map(|at| std::str::from_utf8(call[at]).unwrap()).collect()
}

/// Runs a call that may store what it finds in `source`, and compares the key that it has made.
fn check_destination(prepare: &str, line: &str) -> Result<(), TestCaseError> {
    let mut engine = Engine::new(1);
    run(&mut engine, 1000, prepare);
    let reply = run(&mut engine, 1000, line);
    let made: Vec<&str> = NAMES
        .into_iter()
        .filter(|name| run(&mut engine, 1000, &format!("EXISTS {name}")) == ":1\r\n")
        .collect();
    if reply.starts_with('-') {
        prop_assert!(made.is_empty(), "{line}: {reply}");
    } else {
        prop_assert_eq!(keys(line), [&["source"], &made[..]].concat(), "{}: {}", line, reply);
    }
    Ok(())
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(300))]

    #[test]
    fn of_georadius(options in prop::collection::vec((0..5, name()), 0..5), by_member in any::<bool>()) {
        let mut line = if by_member { "GEORADIUSBYMEMBER source store 9 km" } else { "GEORADIUS source 1 1 9 km" }.to_owned();
        for (option, name) in options {
            line += &match option {
                0 | 1 => format!(" STORE {name}"),
                2 => format!(" STOREDIST {name}"),
                3 => " COUNT 3".to_owned(),
                _ => " ASC".to_owned(),
            };
        }
        check_destination("GEOADD source 1 1 store", &line)?;
    }

    #[test]
    fn of_sort(options in prop::collection::vec((0..6, name()), 0..5)) {
        let mut line = "SORT source".to_owned();
        for (option, name) in options {
            line += &match option {
                0 | 1 => format!(" STORE {name}"),
                2 => format!(" BY {name}"),
                3 => " GET #".to_owned(),
                4 => " LIMIT 0 3".to_owned(),
                _ => " ASC".to_owned(),
            };
        }
        check_destination("RPUSH source 3 1 2", &line)?;
    }

    #[test]
    fn of_reads_of_streams(
        options in prop::collection::vec(0..3, 0..4),
        group in name(),
        consumer in name(),
        streams in prop::collection::btree_set(name(), 1..4),
        grouped in any::<bool>(),
    ) {
        let mut engine = Engine::new(1);
        for name in NAMES {
            run(&mut engine, 1000, &format!("XADD {name} 1-1 in:{name} 1"));
            run(&mut engine, 1000, &format!("XGROUP CREATE {name} {group} 0"));
        }
        let mut line = if grouped { "XREADGROUP" } else { "XREAD" }.to_owned();
        for option in options {
            line += match option {
                0 if grouped => " NOACK",
                1 if grouped => " CLAIM 5",
                _ => " COUNT 1",
            };
        }
        if grouped {
            line += &format!(" GROUP {group} {consumer}");
        }
        let names: Vec<&str> = streams.into_iter().collect();
        let id = if grouped { " >" } else { " 0" };
        line += &format!(" STREAMS {}{}", names.join(" "), id.repeat(names.len()));
        let reply = run(&mut engine, 1000, &line);
        let read: Vec<&str> =
            names.iter().copied().filter(|name| reply.contains(&format!("\r\nin:{name}\r\n"))).collect();
        prop_assert_eq!(keys(&line), read, "{}: {}", line, reply);
    }
}

//! Random queries on changing documents.

use rand::{RngExt, SeedableRng, rngs::StdRng};

use super::*;

type Condition = Box<dyn Fn(&Hash) -> bool>;

fn text<'h>(hash: &'h Hash, name: &str) -> &'h str {
    hash.get(name).map_or("", |value| str::from_utf8(value).unwrap())
}

fn number(hash: &Hash) -> Option<i32> {
    text(hash, "n").parse().ok()
}

fn word(random: &mut StdRng) -> String {
    let most = [4, 30, 3000][random.random_range(0..3)];
    format!("w{}", random.random_range(0..most))
}

fn document(random: &mut StdRng) -> Hash {
    let mut list =
        |separator| (0..random.random_range(1..6)).map(|_| word(random)).collect::<Vec<_>>().join(separator);
    let words = list(" ");
    let tags = list(",");
    let number =
        if random.random_bool(0.02) { "bad".to_owned() } else { random.random_range(-50..50).to_string() };
    let fields = [("t", words), ("g", tags), ("n", number)].into_iter().filter(|_| random.random_bool(0.9));
    fields.map(|(name, value)| (name.into(), value.into())).collect()
}

fn query(random: &mut StdRng, depth: u32) -> (String, Condition) {
    let one = word(random);
    let other = word(random);
    let [least, most] = [(); 2].map(|()| random.random_range(-60..60));
    match random.random_range(0..if depth == 0 { 5 } else { 11 }) {
        0 => (
            format!("@g:{{{one}|{other}}}"),
            Box::new(move |hash| text(hash, "g").split(',').any(|tag| tag == one || tag == other)),
        ),
        1 => (format!("{one}*"), Box::new(move |hash| text(hash, "t").contains(&one))),
        2 => (
            format!("\"{one} {other}\""),
            Box::new(move |hash| format!("{} ", text(hash, "t")).contains(&format!("{one} {other} "))),
        ),
        3 => (
            format!("@n:[({least} {most}]"),
            Box::new(move |hash| number(hash).is_some_and(|own| least < own && own <= most)),
        ),
        4 => ("ismissing(@n)".to_owned(), Box::new(|hash| !hash.contains_key("n"))),
        kind => {
            let [(one, first), (other, second)] = [(); 2].map(|()| query(random, depth - 1));
            match kind % 3 {
                0 => (format!("({one} {other})"), Box::new(move |hash| first(hash) && second(hash))),
                1 => (format!("({one}|{other})"), Box::new(move |hash| first(hash) || second(hash))),
                _ => (format!("(-{one})"), Box::new(move |hash| !first(hash))),
            }
        }
    }
}

#[test]
fn an_index_agrees_with_its_keys_and_frees_all_that_they_took() {
    for (seed, keys, shards) in [(1, 30, 3), (2, 8000, 1)] {
        let random = &mut StdRng::seed_from_u64(seed);
        let mut database = Database::new("t TEXT g TAG SORTABLE n NUMERIC INDEXMISSING", shards);
        let empty = database.shards[0].bytes();
        for round in 0..150 {
            for _ in 0..3 + keys / 40 {
                database.set(
                    &random.random_range(0..keys).to_string(),
                    random.random_bool(0.8).then(|| document(random)),
                );
            }
            let (query, holds) = query(random, 3);
            let mut wanted: Vec<_> =
                database.hashes.iter().filter(|(_, hash)| text(hash, "n") != "bad" && holds(hash)).collect();
            wanted.sort_by_key(|(_, hash)| std::cmp::Reverse(number(hash)));
            let options = format!("SORTBY n DESC LIMIT 2 50 DIALECT {}", 1 + round % 2);
            let found =
                database.run(Operation::Search, &[vec![query.as_bytes()], words(&options)].concat()).unwrap();
            assert_eq!(found.total, wanted.len(), "{query}");
            assert!(
                found.rows.iter().map(|row| &row.key).eq(wanted.iter().skip(2).take(50).map(|(key, _)| *key)),
                "{query}"
            );
        }
        (0..keys).for_each(|key| database.set(&key.to_string(), None));
        assert!(database.shards.iter().all(|index| (index.bytes(), index.words) == (empty, 0)));
    }
}

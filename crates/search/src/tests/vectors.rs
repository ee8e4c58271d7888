//! Exact search is exact, and the graph keeps its recall.

use rand::{RngExt, SeedableRng, rngs::StdRng};

use super::*;
use crate::{
    vector::{distance, query_vector},
    words::number,
};

fn blob(random: &mut StdRng, dimensions: usize, common: f32, spread: f32) -> Vec<u8> {
    (0..dimensions)
        .flat_map(|_| (common + spread * random.random_range(-1.0..1.0_f32)).to_le_bytes())
        .collect()
}

fn store(database: &mut Database, key: usize, blob: Vec<u8>) {
    database.set(
        &key.to_string(),
        Some([("v".into(), blob), ("n".into(), (key % 10).to_string().into())].into()),
    );
}

/// The keys with a last digit below `below`, by their distance.
fn measured(database: &Database, blob: &[u8], below: u8) -> Vec<(f32, Vec<u8>)> {
    let options = &database.shards[0].vectors().next().unwrap().options;
    let decode = |blob: &[u8]| query_vector(blob, options).unwrap();
    let query = decode(blob);
    let passing = database.hashes.iter().filter(|(_, hash)| hash["n"][0] - b'0' < below);
    let mut all: Vec<_> = passing
        .map(|(key, hash)| (distance(options.metric, &query, &decode(&hash["v"])), key.clone()))
        .collect();
    all.sort_by(|one, other| one.0.total_cmp(&other.0));
    all
}

fn search(database: &Database, query: &str, blob: &[u8]) -> Merged {
    database.run(Operation::Search, &[query.as_bytes(), b"PARAMS", b"2", b"q", blob, b"NOCONTENT"]).unwrap()
}

#[test]
fn codes_never_hide_a_neighbour() {
    let random = &mut StdRng::seed_from_u64(1);
    for (metric, dimensions) in
        ["L2", "IP", "COSINE"].into_iter().flat_map(|metric| [(metric, 3), (metric, 130)])
    {
        for (common, spread) in [(0.0, 1.0), (9.0, 0.01), (1.0, 1e-7), (0.0, 1e-22), (0.0, 1e19), (0.0, 1e30)]
        {
            let fields =
                format!("n NUMERIC v VECTOR FLAT 6 TYPE FLOAT32 DIM {dimensions} DISTANCE_METRIC {metric}");
            let mut database = Database::new(&fields, 2);
            for key in 0..700 {
                store(&mut database, key, blob(random, dimensions, common, spread));
                if key % 100 == 99 {
                    let query = blob(random, dimensions, common, spread);
                    let all = measured(&database, &query, 7);
                    let found = search(&database, "@n<7=>[KNN 10 @v $q]", &query).rows;
                    assert!(
                        found.iter().map(|row| &row.key).eq(all[..10].iter().map(|(_, key)| key)),
                        "{fields} {spread}"
                    );
                    let within =
                        search(&database, &format!("@v:[VECTOR_RANGE {} $q] @n<7", all[20].0), &query);
                    assert_eq!(
                        within.total,
                        all.partition_point(|one| one.0 <= all[20].0),
                        "{fields} {spread}"
                    );
                }
            }
        }
    }
}

#[test]
fn equal_vectors_keep_the_recall_while_they_are_deleted() {
    const KEYS: usize = 2400;
    let random = &mut StdRng::seed_from_u64(3);
    for copies in [2, 12, 30] {
        let fields =
            "n NUMERIC v VECTOR HNSW 10 TYPE FLOAT32 DIM 16 DISTANCE_METRIC COSINE M 8 EF_CONSTRUCTION 40";
        let mut database = Database::new(fields, 1);
        let blobs: Vec<_> = (0..KEYS / copies).map(|_| blob(random, 16, 0.0, 1.0)).collect();
        (0..KEYS).for_each(|key| store(&mut database, key, blobs[key % blobs.len()].clone()));
        // The first keys have the nodes that are linked.
        for deleted in [0, KEYS / 3] {
            (0..deleted).for_each(|key| database.set(&key.to_string(), None));
            while database.shards[0].link() {}
            let hits = (0..20).map(|_| {
                let query = blob(random, 16, 0.0, 1.0);
                let tenth = measured(&database, &query, 10)[9].0;
                let found = search(&database, "*=>[KNN 10 @v $q]", &query).rows;
                found.iter().filter(|row| row.distance <= tenth.into()).count()
            });
            let hits: usize = hits.sum();
            assert!(hits >= 190, "{hits} of 200 with {copies} copies, after {deleted} deletions");
        }
    }
}

#[test]
fn documents_with_several_vectors_share_them() {
    let schema =
        Schema::parse(&words("ON JSON SCHEMA $.v AS v VECTOR HNSW 6 TYPE FLOAT32 DIM 1 DISTANCE_METRIC L2"));
    let mut index = Index::new(Arc::new(schema.unwrap()));
    let copy = |key: usize, contents| DocumentCopy {
        key: key.to_string().into_bytes().into(),
        due_ms: None,
        contents,
    };
    let components =
        |key: usize| [key % 200, (key + 50) % 200, (key + 50) % 200].map(|component| component as f64);
    for key in 0..600 {
        let vectors = components(key).map(|component| Datum::Numbers(vec![component]));
        index.put(copy(key, DocumentContents::Fields(vec![Datum::List(vectors.into())])));
    }
    while index.link() {}
    (0..400).for_each(|key| _ = index.put(copy(key, DocumentContents::Absent)));
    for wanted in (0..200).map(f64::from) {
        let found =
            index.vectors().next().unwrap().nearest(&[wanted], 2, None, &index.visible, &Budget::unlimited());
        let keys: Vec<usize> = found.unwrap().iter().map(|id| number(index.key(*id)).unwrap()).collect();
        assert_eq!(
            keys.iter().filter(|key| components(**key).contains(&wanted)).count(),
            2,
            "{wanted}: {keys:?}"
        );
    }
}

mod long_running {
    use super::*;

    #[test]
    fn the_graph_keeps_its_recall_and_its_size_while_all_vectors_are_replaced() {
        const KEYS: usize = 1500;
        let random = &mut StdRng::seed_from_u64(2);
        let mut database = Database::new(
            "n NUMERIC v VECTOR HNSW 10 TYPE FLOAT32 DIM 8 DISTANCE_METRIC L2 M 8 EF_CONSTRUCTION 40",
            1,
        );
        for step in 0..4 * KEYS {
            store(&mut database, step % KEYS, blob(random, 8, 0.0, 1.0));
            // The graph lags for a while, and at last so far that it starts anew.
            let steps = if step % 500 < 400 && step < 3 * KEYS { 3 } else { 0 };
            (0..steps).for_each(|_| _ = database.shards[0].link());
            if step % 250 == 249 {
                let hits = (0..20).map(|round| {
                    let query = blob(random, 8, 0.0, 1.0);
                    let below = [10, 3][round % 2];
                    let found = search(&database, &format!("@n<{below}=>[KNN 10 @v $q]"), &query).rows;
                    measured(&database, &query, below)[..10]
                        .iter()
                        .filter(|(_, key)| found.iter().any(|row| row.key == key))
                        .count()
                });
                assert!(hits.sum::<usize>() >= 196, "step {step}");
                assert!(
                    step >= 3 * KEYS
                        || database.shards[0].vectors().all(|vectors| vectors.ids().end() < KEYS * 13 / 10)
                );
            }
        }
        while database.shards[0].link() {}
        assert_eq!(database.shards[0].unlinked(), 0);
    }
}

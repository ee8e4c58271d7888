//! Generates `docs/reference/metrics.md`, and checks that alerts, dashboards and the manual name only existing
//! metrics.

use std::{collections::BTreeSet, fmt::Write, fs, path::Path};

use super::metrics::Metric;

const HEADER: &str = "\
# Metrics

<!-- Generated from the table of metrics; do not edit. To update: MERIDIAN_BLESS=1 cargo test -p meridian-telemetry page -->

`/metrics` serves these metrics ([how to enable it](../topics/prometheus.md)). Series with the label `database` and without \
`shard` are per process, except for the memory limit and backups: they count client activity since the process started or since `CONFIG RESETSTAT`. Series with the label \
`node` describe the node in that process. Series with `shard` and without `node` come only from the shard's leader (except for `meridian_shard_info`), as does \
`meridian_follower_lag_entries`, so a sum over all processes counts everything once. The meta group is the shard `meta`.

| metric | type | labels | description |
|---|---|---|---|
";

/// Renders the reference page.
fn page() -> String {
    let mut page = String::from(HEADER);
    for metric in Metric::ALL {
        let description = metric.description();
        let labels: Vec<String> = description.labels.iter().map(|label| format!("`{label}`")).collect();
        let name = description.name;
        let kind = description.kind.as_str();
        writeln!(page, "| `{name}` | {kind} | {} | {} |", labels.join(", "), description.help()).unwrap();
    }
    page
}

const PAGE: &str = "../../docs/reference/metrics.md";
const BOARDS: &str = "../../deploy/grafana/boards";

fn read(name: &str) -> String {
    fs::read_to_string(Path::new(env!("CARGO_MANIFEST_DIR")).join(name)).unwrap_or_default()
}

#[test]
fn the_metrics_page_matches_the_table() {
    let page = page();
    if std::env::var_os("MERIDIAN_BLESS").is_some() {
        fs::write(Path::new(env!("CARGO_MANIFEST_DIR")).join(PAGE), &page).unwrap();
    }
    assert!(read(PAGE) == page, "metrics.md is out of date: run this test with MERIDIAN_BLESS=1");
}

#[test]
fn alerts_boards_and_the_manual_name_metrics_that_there_are() {
    let known: BTreeSet<&str> = Metric::ALL.iter().map(|metric| metric.description().name).collect();
    let boards = fs::read_dir(Path::new(env!("CARGO_MANIFEST_DIR")).join(BOARDS)).unwrap();
    let boards = boards.map(|board| format!("{BOARDS}/{}", board.unwrap().file_name().display()));
    let boards: Vec<(String, usize)> = boards.map(|board| (board, 5)).collect();
    assert_eq!(boards.len(), 4);
    for (board, _) in &boards {
        serde_json::from_str::<serde_json::Value>(&read(board)).expect(board);
    }
    let others =
        [("../../deploy/alerts.yml".to_owned(), 8), ("../../docs/topics/prometheus.md".to_owned(), 5)];
    for (file, at_least) in boards.into_iter().chain(others) {
        let file = file.as_str();
        let text = read(file);
        let words = text.split(|character: char| !character.is_ascii_alphanumeric() && character != '_');
        let named: BTreeSet<&str> = words.filter(|word| word.starts_with("meridian_")).collect();
        assert!(named.len() >= at_least, "{file} names {named:?}");
        for name in named {
            let of_histogram = ["_bucket", "_sum", "_count"].iter().find_map(|part| name.strip_suffix(part));
            // Not a metric but a log target, as in `info,meridian_raft=debug`.
            let is_crate = text.contains(&format!("{name}=debug"));
            assert!(is_crate || known.contains(of_histogram.unwrap_or(name)), "{file}: there is no {name}");
        }
    }
}

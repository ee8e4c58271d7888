//! `meridian key status`: prints the keys that each node's files use.

use std::collections::BTreeMap;

use meridian_admin::{AdminError, keys};
use meridian_command::quotes::printable;
use meridian_proto::admin::KeyStatusResponse;
use meridian_topology::NodeId;
use serde_json::{Value, json};

use crate::{cluster::target::ClusterTarget, failure::Failure, output};

type NodeStatus = (NodeId, Result<KeyStatusResponse, AdminError>);

/// Prints the status, and fails if a node has not reported its own.
pub(super) async fn run(target: &ClusterTarget, as_json: bool) -> Result<(), Failure> {
    let nodes = keys::gather(&target.connect().await?).await?;
    let nodes: Vec<NodeStatus> = nodes.into_iter().map(|(keys, status)| (keys.node, status)).collect();
    output::print(&if as_json {
        format!("{}\n", json!({ "nodes": nodes.iter().map(to_json).collect::<Vec<_>>() }))
    } else {
        to_text(&nodes)
    })?;
    let failed =
        nodes.iter().filter_map(|(node, status)| Some(format!("node {node}: {}", status.as_ref().err()?)));
    let failed: Vec<String> = failed.collect();
    if failed.is_empty() { Ok(()) } else { Err(Failure::running(failed.join("; "))) }
}

fn to_json((node, status): &NodeStatus) -> Value {
    let status = match status {
        Ok(status) => status,
        Err(error) => return json!({ "node": node.0, "answered": false, "error": error.to_string() }),
    };
    let or_null = |text: &String| (!text.is_empty()).then(|| text.clone());
    let files = status.other_files.iter();
    let files = files.map(|file| json!({ "path": file.path, "master_key": or_null(&file.master_key) }));
    json!({
        "node": node.0,
        "answered": true,
        "master_key": or_null(&status.master_key),
        "data_key": (status.data_key != 0).then_some(status.data_key),
        "older_data_keys": status.older_data_keys,
        "has_plain_data": status.has_plain_data,
        "is_rewriting": status.is_rewriting,
        "other_files": files.collect::<Vec<_>>(),
        "error": or_null(&status.error),
    })
}

fn to_text(nodes: &[NodeStatus]) -> String {
    let mut notes = Vec::new();
    let mut table = output::table(["NODE", "MASTER KEY", "DATA KEY", "OLDER KEYS", "NOT ENCRYPTED"]);
    for (node, status) in nodes {
        let Ok(status) = status else {
            table.push_record([&*node.to_string(), "?", "?", "?", "?"]);
            continue;
        };
        let mut files: BTreeMap<&str, Vec<&str>> = BTreeMap::new();
        status
            .other_files
            .iter()
            .for_each(|file| files.entry(&file.master_key).or_default().push(&file.path));
        let mut older: Vec<String> =
            status.older_data_keys.iter().map(|key| format!("data key {key}")).collect();
        let mut plain = Vec::new();
        if status.has_plain_data {
            plain.push(if status.data_key == 0 { "all new data" } else { "older data" }.to_owned());
        }
        for (master, paths) in files {
            let list = output::abbreviate_list(&paths);
            if master.is_empty() {
                plain.push(meridian_topology::units::counted(paths.len(), "file"));
                notes.push(format!("node {node}: not encrypted: {list}"));
            } else {
                older.push(master.to_owned());
                notes.push(format!("node {node}: encrypted with the master key {master}: {list}"));
            }
        }
        match (status.is_rewriting, status.error.as_str()) {
            (false, _) => {}
            (true, "") => notes.push(format!("node {node}: rewriting its files")),
            (true, error) => notes.push(format!("node {node}: cannot rewrite its files yet: {error}")),
        }
        let data_key = if status.data_key == 0 { String::new() } else { status.data_key.to_string() };
        let cells =
            [node.to_string(), status.master_key.clone(), data_key, older.join(", "), plain.join(", ")];
        table.push_record(cells.map(|cell| if cell.is_empty() { "-".to_owned() } else { cell }));
    }
    notes.iter().fold(output::columns(table), |text, note| text + &printable(note.as_bytes()) + "\n")
}

//! `INFO room`: the memory of the nodes that hold the database, for a client that is about to load much data.
//!
//! It asks every such node, so it is no part of `INFO all`, which dashboards poll.

use meridian_command::ReplyWriter;

use crate::{
    HoldingNode,
    commands::{HandlerContext, HandlerOutcome},
};

pub(super) fn room(context: &HandlerContext<'_>) -> HandlerOutcome {
    let nodes = context.db.cluster.holding_nodes();
    let protocol = context.session.protocol();
    HandlerOutcome::Async(Box::pin(async move {
        let lines: String = nodes.await.iter().map(line).collect();
        let mut bytes = Vec::new();
        ReplyWriter::new(&mut bytes, protocol).verbatim("txt", format!("# Room\r\n{lines}").as_bytes());
        bytes
    }))
}

/// As `node_1:slots=0-99;200-299,used=5,limit=9`. A node that does not answer has only its slots.
fn line(HoldingNode { node, slots, memory }: &HoldingNode) -> String {
    let slots: Vec<String> =
        slots.iter().map(|range| format!("{}-{}", range.first.number(), range.last.number())).collect();
    let memory = memory.map(|memory| format!(",used={},limit={}", memory.used, memory.limit));
    format!("node_{}:slots={}{}\r\n", node.0, slots.join(";"), memory.unwrap_or_default())
}

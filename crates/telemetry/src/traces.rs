//! Exports the spans of sampled writes to an OpenTelemetry collector.

use std::{sync::Arc, time::Duration};

use futures_util::future::BoxFuture;
use meridian_process::span_layer::{self, SpanData};
use opentelemetry_proto::tonic::{
    collector::trace::v1::{ExportTraceServiceRequest, trace_service_client::TraceServiceClient},
    common::v1::any_value::Value,
    resource::v1::Resource,
    trace::v1::{ResourceSpans, ScopeSpans, Span as WireSpan, span::SpanKind},
};
use tokio::{sync::mpsc, task::JoinHandle, time::timeout};
use tokio_util::sync::CancellationToken;
use tonic::transport::Channel;

use super::{
    CollectorUrlError, ExportOptions, Telemetry,
    otlp::{self, attribute},
};

/// The capacity of the export queue. Further spans are dropped.
const EXPORT_QUEUE_SPANS: usize = 4096;
/// The maximum number of spans in one export request.
const BATCH_SPANS: usize = 512;
/// How long spans are batched before they are sent.
const BATCH_DELAY: Duration = Duration::from_secs(1);
/// How long a stopping process waits for its last spans to be exported.
const FLUSH_TIMEOUT: Duration = Duration::from_secs(2);

/// A handle to the task that exports spans.
pub struct Exporter {
    task: JoinHandle<()>,
    closing: CancellationToken,
}

impl Exporter {
    /// Exports the queued spans and stops the task.
    pub fn flush(self) -> BoxFuture<'static, ()> {
        Box::pin(async move {
            self.closing.cancel();
            if !matches!(timeout(FLUSH_TIMEOUT, self.task).await, Ok(Ok(()))) {
                tracing::warn!("timed out exporting the last traces to the collector");
            }
        })
    }
}

/// Lets the cluster's `trace_one_in` override that of this process, if it exports traces.
pub fn follow_rate(
    mut maps: tokio::sync::watch::Receiver<Arc<meridian_topology::ClusterMap>>,
    own: meridian_topology::ClusterSettings,
) {
    if meridian_rt::spans::are_enabled() {
        maps.mark_changed();
        tokio::spawn(async move {
            while maps.changed().await.is_ok() {
                meridian_rt::spans::enable(maps.borrow_and_update().settings.over(&own).trace_one_in());
            }
        });
    }
}

/// Starts exporting traces of one in `trace_one_in` writes to the collector in the setting `traces`. Returns `None` if
/// that setting is empty.
///
/// # Errors
/// Fails if `traces` is not an `http://` URL with a port.
pub fn export(
    options: &ExportOptions,
    telemetry: &Arc<Telemetry>,
) -> Result<Option<Exporter>, CollectorUrlError> {
    let collector = &options.traces;
    if collector.is_empty() {
        return Ok(None);
    }
    let channel = otlp::channel("traces", collector)?;
    let (sender, spans) = mpsc::channel(EXPORT_QUEUE_SPANS);
    span_layer::enable(options.trace_one_in, sender);
    let closing = CancellationToken::new();
    let task = tokio::spawn(run(channel, spans, otlp::resource(options, telemetry), closing.clone()));
    Ok(Some(Exporter { task, closing }))
}

async fn run(
    channel: Channel,
    mut spans: mpsc::Receiver<SpanData>,
    resource: impl Fn() -> Resource,
    closing: CancellationToken,
) {
    let mut client = TraceServiceClient::new(channel);
    let mut taken = Vec::new();
    let mut is_heard = true;
    loop {
        if closing.run_until_cancelled(spans.recv_many(&mut taken, BATCH_SPANS)).await.is_some() {
            closing.run_until_cancelled(tokio::time::sleep(BATCH_DELAY)).await;
        }
        while taken.len() < BATCH_SPANS
            && let Ok(span) = spans.try_recv()
        {
            taken.push(span);
        }
        if taken.is_empty() {
            return;
        }
        let sent = client.export(request(resource(), std::mem::take(&mut taken))).await;
        // Log only when exports start to fail, and when they recover.
        match (&sent, is_heard) {
            (Err(status), true) => {
                tracing::warn!(reason = status.message(), "cannot export traces to the collector");
            }
            (Ok(_), false) => tracing::info!("exporting traces to the collector works again"),
            _ => {}
        }
        is_heard = sent.is_ok();
    }
}

fn request(resource: Resource, spans: Vec<SpanData>) -> ExportTraceServiceRequest {
    let spans = spans.into_iter().map(on_the_wire).collect();
    let scope_spans = vec![ScopeSpans { scope: Some(otlp::scope()), spans, ..ScopeSpans::default() }];
    ExportTraceServiceRequest {
        resource_spans: vec![ResourceSpans {
            resource: Some(resource),
            scope_spans,
            ..ResourceSpans::default()
        }],
    }
}

fn on_the_wire(span: SpanData) -> WireSpan {
    let begun = span.start_nanos;
    let took = u64::try_from(span.duration.unwrap_or_default().as_nanos()).unwrap_or(u64::MAX);
    let kind = if span.parent_id.is_none() { SpanKind::Client } else { SpanKind::Internal };
    let attributes = span.attributes.into_iter();
    WireSpan {
        trace_id: span.trace_id.to_be_bytes().into(),
        span_id: span.span_id.to_be_bytes().into(),
        parent_span_id: span.parent_id.map(|id| id.to_be_bytes().into()).unwrap_or_default(),
        name: span.name,
        kind: kind.into(),
        start_time_unix_nano: begun,
        end_time_unix_nano: begun.saturating_add(took),
        attributes: attributes.map(|(key, value)| attribute(key, Value::IntValue(value as i64))).collect(),
        ..WireSpan::default()
    }
}

//! A [`Layer`] that times the spans of sampled writes and queues them for export. [`spans`] describes their fields.

use std::{fmt, sync::OnceLock, time::Duration};

use meridian_rt::{
    clock::{Instant, wall_micros},
    spans,
};
use tokio::sync::mpsc;
use tracing::{
    Level, Subscriber,
    field::{Field, Visit},
    span::{Attributes, Id, Record},
};
use tracing_subscriber::{Layer, filter::Targets, layer::Context, registry::LookupSpan};

static EXPORT_QUEUE: OnceLock<mpsc::Sender<SpanData>> = OnceLock::new();

/// A span in the terms of OpenTelemetry.
#[derive(Debug, Default)]
pub struct SpanData {
    pub name: String,
    /// 0: the write is not sampled.
    pub trace_id: u128,
    pub span_id: u64,
    /// `None` for a root span.
    pub parent_id: Option<u64>,
    /// In nanoseconds since 1970.
    pub start_nanos: u64,
    pub duration: Option<Duration>,
    pub attributes: Vec<(&'static str, u64)>,
}

impl Visit for SpanData {
    fn record_u64(&mut self, field: &Field, value: u64) {
        match field.name() {
            "span_id" => self.span_id = value,
            "parent_id" => self.parent_id = Some(value),
            "backdate_nanos" => self.start_nanos = self.start_nanos.saturating_sub(value),
            "duration_nanos" => self.duration = Some(Duration::from_nanos(value)),
            name => self.attributes.push((name, value)),
        }
    }

    fn record_u128(&mut self, _: &Field, trace_id: u128) {
        self.trace_id = trace_id;
    }

    fn record_str(&mut self, _: &Field, name: &str) {
        name.clone_into(&mut self.name);
    }

    fn record_debug(&mut self, _: &Field, _: &dyn fmt::Debug) {}
}

struct OpenSpan {
    opened_at: Instant,
    data: SpanData,
}

/// Samples one in `one_in` writes from now on. Spans that find `queue` full are dropped, so that tracing never slows a write.
pub fn enable(one_in: u64, queue: mpsc::Sender<SpanData>) {
    EXPORT_QUEUE.get_or_init(|| queue);
    spans::enable(one_in);
}

/// The layer for the process's subscriber. It is idle until [`enable`] is called.
pub(crate) fn layer<S: Subscriber + for<'a> LookupSpan<'a>>() -> impl Layer<S> {
    SpanLayer.with_filter(Targets::new().with_target(spans::TARGET, Level::INFO))
}

struct SpanLayer;

impl<S: Subscriber + for<'a> LookupSpan<'a>> Layer<S> for SpanLayer {
    fn on_new_span(&self, attributes: &Attributes<'_>, id: &Id, context: Context<'_, S>) {
        let Some(span) = context.span(id) else { return };
        let mut data = SpanData { start_nanos: wall_micros().saturating_mul(1000), ..SpanData::default() };
        attributes.record(&mut data);
        span.extensions_mut().insert(OpenSpan { opened_at: Instant::now(), data });
    }

    fn on_record(&self, id: &Id, values: &Record<'_>, context: Context<'_, S>) {
        let Some(span) = context.span(id) else { return };
        if let Some(open) = span.extensions_mut().get_mut::<OpenSpan>() {
            values.record(&mut open.data);
        }
    }

    fn on_close(&self, id: Id, context: Context<'_, S>) {
        let open = context.span(&id).and_then(|span| span.extensions_mut().remove::<OpenSpan>());
        let Some(OpenSpan { opened_at, mut data }) = open.filter(|open| open.data.trace_id != 0) else {
            return;
        };
        data.duration.get_or_insert_with(|| opened_at.elapsed());
        if let Some(Ok(slot)) = EXPORT_QUEUE.get().map(mpsc::Sender::try_reserve) {
            slot.send(data);
        }
    }
}

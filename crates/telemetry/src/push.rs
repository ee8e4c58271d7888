//! Pushes the metrics of `/metrics` to an OpenTelemetry collector, with the same names and labels.

use std::{collections::BTreeMap, sync::Arc};

use meridian_node::NodeObserver;
use meridian_rt::{blocking, clock::wall_micros};
use opentelemetry_proto::tonic::{
    collector::metrics::v1::{ExportMetricsServiceRequest, metrics_service_client::MetricsServiceClient},
    common::v1::any_value::Value,
    metrics::v1::{
        AggregationTemporality, Gauge, Histogram, HistogramDataPoint, Metric as WireMetric, NumberDataPoint,
        ResourceMetrics, ScopeMetrics, Sum, metric::Data, number_data_point,
    },
};
use prometheus_client::metrics::MetricType;

use super::{
    CollectorUrlError, ExportOptions, Telemetry,
    metrics::{Labels, Metric, Samples, Series, SeriesValue},
    otlp,
};

/// The most series in one request, which keeps it below the 4 MB that collectors accept by default.
const SERIES_PER_REQUEST: usize = 5000;

/// Starts pushing to the collector in the setting `metrics_push`, if that is set.
///
/// # Errors
/// Fails if it is not an `http://` URL with a port.
pub fn start(options: &ExportOptions, telemetry: &Arc<Telemetry>) -> Result<(), CollectorUrlError> {
    if options.metrics_push.is_empty() {
        return Ok(());
    }
    let mut client = MetricsServiceClient::new(otlp::channel("metrics_push", &options.metrics_push)?);
    let resource = otlp::resource(options, telemetry);
    let interval = options.metrics_push_interval;
    let telemetry = Arc::clone(telemetry);
    tokio::spawn(async move {
        let mut is_heard = true;
        let mut history = History { at_nanos: (telemetry.started * 1e9) as u64, series: BTreeMap::new() };
        loop {
            tokio::time::sleep(interval).await;
            let source = Arc::clone(&telemetry);
            let mut failure = None;
            let batches;
            (batches, history) =
                blocking::offload(move || history.batches(source.samples(), wall_micros() * 1000)).await;
            for metrics in batches {
                let scope_metrics =
                    vec![ScopeMetrics { scope: Some(otlp::scope()), metrics, ..Default::default() }];
                let resource_metrics =
                    vec![ResourceMetrics { resource: Some(resource()), scope_metrics, ..Default::default() }];
                failure = client.export(ExportMetricsServiceRequest { resource_metrics }).await.err();
                if failure.is_some() {
                    break;
                }
            }
            for member in telemetry.nodes().iter().filter_map(NodeObserver::member) {
                member
                    .shards
                    .announce_channel("metrics_push", failure.as_ref().map(|status| status.message()));
            }
            // The values are cumulative, so the next push makes up for a failed one.
            match (&failure, std::mem::replace(&mut is_heard, failure.is_none())) {
                (Some(status), true) => {
                    tracing::warn!(reason = status.message(), "cannot push metrics to the collector")
                }
                (None, false) => tracing::info!("pushing metrics to the collector works again"),
                _ => {}
            }
        }
    });
    Ok(())
}

/// The previous push. A database's counters begin anew after an idle period or a `CONFIG RESETSTAT`, which OTLP marks with a
/// new start time.
struct History {
    at_nanos: u64,
    series: BTreeMap<(Metric, Labels), Run>,
}

/// A series since its last reset.
#[derive(Clone, Copy)]
struct Run {
    start_nanos: u64,
    total: f64,
}

impl History {
    /// Splits the samples into requests. Also returns the history for the next push.
    fn batches(self, samples: Samples, now_nanos: u64) -> (Vec<Vec<WireMetric>>, History) {
        let mut next = History { at_nanos: now_nanos, series: BTreeMap::new() };
        let mut batches = Vec::new();
        let mut batch = Vec::new();
        let mut count = 0;
        for (metric, all) in samples.0 {
            for chunk in all.chunks(SERIES_PER_REQUEST) {
                if count + chunk.len() > SERIES_PER_REQUEST {
                    batches.push(std::mem::take(&mut batch));
                    count = 0;
                }
                count += chunk.len();
                let timed = chunk.iter().map(|series| (series, next.record(&self, metric, series)));
                batch.push(on_the_wire(metric, timed, now_nanos));
            }
        }
        batches.push(batch);
        (batches, next)
    }

    /// Returns the start time of a series. One that is new or has shrunk began after the `previous` push.
    fn record(&mut self, previous: &History, metric: Metric, series: &Series) -> u64 {
        let total = match &series.value {
            SeriesValue::Integer(value) => *value as f64,
            SeriesValue::Number(value) => *value,
            SeriesValue::Histogram { buckets, .. } => buckets.iter().map(|(_, count)| *count as f64).sum(),
        };
        let key = (metric, series.labels.clone());
        let continued = previous.series.get(&key).filter(|run| run.total <= total);
        let start_nanos = continued.map_or(previous.at_nanos, |run| run.start_nanos);
        self.series.insert(key, Run { start_nanos, total });
        start_nanos
    }
}

/// `all` gives each series with its start time.
fn on_the_wire<'s>(
    metric: Metric,
    all: impl Iterator<Item = (&'s Series, u64)>,
    time_unix_nano: u64,
) -> WireMetric {
    let mut numbers = Vec::new();
    let mut histograms = Vec::new();
    for (Series { labels, value }, start_time_unix_nano) in all {
        let attributes = labels
            .iter()
            .map(|(name, value)| otlp::attribute(name, Value::StringValue(value.clone())))
            .collect();
        let number = match value {
            SeriesValue::Integer(value) => {
                number_data_point::Value::AsInt(i64::try_from(*value).unwrap_or(i64::MAX))
            }
            SeriesValue::Number(value) => number_data_point::Value::AsDouble(*value),
            SeriesValue::Histogram { sum, buckets } => {
                histograms.push(HistogramDataPoint {
                    attributes,
                    start_time_unix_nano,
                    time_unix_nano,
                    count: buckets.iter().map(|(_, count)| count).sum(),
                    sum: Some(*sum),
                    bucket_counts: buckets.iter().map(|(_, count)| *count).collect(),
                    explicit_bounds: buckets
                        .iter()
                        .map(|(bound, _)| *bound)
                        .filter(|bound| bound.is_finite())
                        .collect(),
                    ..HistogramDataPoint::default()
                });
                continue;
            }
        };
        numbers.push(NumberDataPoint {
            attributes,
            start_time_unix_nano,
            time_unix_nano,
            value: Some(number),
            ..Default::default()
        });
    }
    let description = metric.description();
    let aggregation_temporality = AggregationTemporality::Cumulative.into();
    let data = match description.kind {
        MetricType::Counter => {
            Data::Sum(Sum { data_points: numbers, aggregation_temporality, is_monotonic: true })
        }
        MetricType::Histogram => {
            Data::Histogram(Histogram { data_points: histograms, aggregation_temporality })
        }
        _ => Data::Gauge(Gauge { data_points: numbers }),
    };
    WireMetric {
        name: description.name.to_owned(),
        description: description.help().to_owned(),
        data: Some(data),
        ..Default::default()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_counter_that_begins_anew_gets_a_new_start_time() {
        let mut previous = History { at_nanos: 0, series: BTreeMap::new() };
        let mut starts = Vec::new();
        for (at_nanos, value) in (1..).zip([Some(5), Some(5), Some(2), Some(9), None, Some(20)]) {
            let mut next = History { at_nanos, series: BTreeMap::new() };
            let series = value.map(|value| Series { labels: Vec::new(), value: SeriesValue::Integer(value) });
            starts.extend(series.map(|series| next.record(&previous, Metric::Commands, &series)));
            previous = next;
        }
        assert_eq!(starts, [0, 0, 2, 2, 5]);
    }
}

//! Pushes the metrics of `/metrics` to an OpenTelemetry collector, with the same names and labels.

use std::sync::Arc;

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
    metrics::{Metric, Series, SeriesValue},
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
        loop {
            tokio::time::sleep(interval).await;
            let source = Arc::clone(&telemetry);
            let mut failure = None;
            for metrics in blocking::offload(move || batches(&source)).await {
                let scope_metrics =
                    vec![ScopeMetrics { scope: Some(otlp::scope()), metrics, ..Default::default() }];
                let resource_metrics =
                    vec![ResourceMetrics { resource: Some(resource()), scope_metrics, ..Default::default() }];
                failure = client.export(ExportMetricsServiceRequest { resource_metrics }).await.err();
                if failure.is_some() {
                    break;
                }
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

/// The current metrics, split into requests.
fn batches(telemetry: &Telemetry) -> Vec<Vec<WireMetric>> {
    let times = ((telemetry.started * 1e9) as u64, wall_micros() * 1000);
    let mut batches = Vec::new();
    let mut batch = Vec::new();
    let mut count = 0;
    for (metric, all) in telemetry.samples().0 {
        for series in all.chunks(SERIES_PER_REQUEST) {
            if count + series.len() > SERIES_PER_REQUEST {
                batches.push(std::mem::take(&mut batch));
                count = 0;
            }
            count += series.len();
            batch.push(on_the_wire(metric, series, times));
        }
    }
    batches.push(batch);
    batches
}

fn on_the_wire(
    metric: Metric,
    all: &[Series],
    (start_time_unix_nano, time_unix_nano): (u64, u64),
) -> WireMetric {
    let mut numbers = Vec::new();
    let mut histograms = Vec::new();
    for Series { labels, value } in all {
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

//! Traces of writes and pushed metrics, as an OpenTelemetry collector gets them.

use std::{collections::BTreeMap, net::SocketAddr, sync::Arc};

use anyhow::{Context, Result, ensure};
use meridian_testkit::{Setup, until};
use opentelemetry_proto::tonic::{
    collector::metrics::v1::{
        ExportMetricsServiceRequest, ExportMetricsServiceResponse,
        metrics_service_server::{MetricsService, MetricsServiceServer},
    },
    collector::trace::v1::{
        ExportTraceServiceRequest, ExportTraceServiceResponse,
        trace_service_server::{TraceService, TraceServiceServer},
    },
    metrics::v1::{Metric, metric::Data, number_data_point},
    trace::v1::Span,
};
use parking_lot::Mutex;
use tonic::{Request, Response, Status, transport::Server};

use crate::WITHIN;

/// Keeps all spans that it is sent.
#[derive(Clone, Default)]
struct Collector(Arc<Mutex<Vec<Span>>>);

#[tonic::async_trait]
impl TraceService for Collector {
    async fn export(
        &self,
        request: Request<ExportTraceServiceRequest>,
    ) -> Result<Response<ExportTraceServiceResponse>, Status> {
        // Spans that do not say where they were are left out, and the test misses them.
        let resources = request.into_inner().resource_spans.into_iter().filter(|one| {
            one.resource
                .iter()
                .flat_map(|resource| &resource.attributes)
                .any(|pair| pair.key == "meridian.node")
        });
        let spans = resources.flat_map(|one| one.scope_spans).flat_map(|one| one.spans);
        self.0.lock().extend(spans);
        Ok(Response::new(ExportTraceServiceResponse::default()))
    }
}

#[test]
fn a_write_is_traced_from_the_proxy_to_the_majority() {
    Setup::new(3).run(|cluster| {
        let runtime = tokio::runtime::Builder::new_multi_thread().worker_threads(1).enable_all().build()?;
        let collector = Collector::default();
        let free: SocketAddr = std::net::TcpListener::bind("127.0.0.1:0")?.local_addr()?;
        let server = Server::builder().add_service(TraceServiceServer::new(collector.clone()));
        runtime.spawn(server.serve(free));
        for node in 0..3 {
            let traces = format!("http://{free}");
            cluster
                .node(node)
                .set_environment([("MERIDIAN_TRACES", traces), ("MERIDIAN_TRACE_ONE_IN", "1".to_owned())]);
            cluster.node(node).kill();
            cluster.start_node(node)?;
            cluster.wait_ready()?;
        }
        // Two processes take part.
        let other = (cluster.busiest()? + 1) % 3;
        let mut client = cluster.client(other)?;
        let mut parts = BTreeMap::new();
        until(WITHIN, "a whole trace", || {
            if client.call(&["SET", "traced", "1"]).is_err() {
                return false;
            }
            let spans = collector.0.lock();
            let mut all = spans.iter().filter(|span| span.name == "SET" && span.parent_span_id.is_empty());
            // Of the first ones, not every process has told its part: it was not started with the setting yet.
            all.any(|whole| {
                let of_it = spans.iter().filter(|span| span.trace_id == whole.trace_id);
                parts = of_it.map(|span| (span.name.clone(), span.clone())).collect();
                parts.len() == 4
            })
        })?;
        let whole = parts.remove("SET").context("the write")?;
        ensure!(parts.keys().eq(["apply", "majority", "queue"]), "{parts:?}");
        for (name, part) in parts {
            ensure!(part.parent_span_id == whole.span_id, "{name}");
            let took = |span: &Span| span.end_time_unix_nano - span.start_time_unix_nano;
            ensure!(took(&part) <= took(&whole), "{name}: {part:?} is longer than {whole:?}");
        }
        client.call(&["INCR", "last"])?;
        drop(client);
        cluster.node(other).stop(WITHIN)?;
        ensure!(collector.0.lock().iter().any(|span| span.name == "INCR"), "the last span was not flushed");
        Ok(())
    });
}

/// Keeps the last value of each metric.
#[derive(Clone, Default)]
struct MetricsCollector(Arc<Mutex<BTreeMap<String, Metric>>>);

#[tonic::async_trait]
impl MetricsService for MetricsCollector {
    async fn export(
        &self,
        request: Request<ExportMetricsServiceRequest>,
    ) -> Result<Response<ExportMetricsServiceResponse>, Status> {
        let scopes = request.into_inner().resource_metrics.into_iter().flat_map(|one| one.scope_metrics);
        self.0.lock().extend(scopes.flat_map(|one| one.metrics).map(|metric| (metric.name.clone(), metric)));
        Ok(Response::new(ExportMetricsServiceResponse::default()))
    }
}

#[test]
fn metrics_are_pushed() -> Result<()> {
    let runtime = tokio::runtime::Builder::new_multi_thread().worker_threads(1).enable_all().build()?;
    let collector = MetricsCollector::default();
    let free = std::net::TcpListener::bind("127.0.0.1:0")?.local_addr()?;
    runtime.spawn(Server::builder().add_service(MetricsServiceServer::new(collector.clone())).serve(free));
    let setup = Setup::new(1).setting(&format!("metrics_push = \"http://{free}\""));
    setup.setting("metrics_push_interval = \"1s\"").run(|cluster| {
        cluster.client(0)?.pipeline(&vec![vec!["INCR", "key"]; 77])?;
        let data = |name: &str| collector.0.lock().get(name).and_then(|metric| metric.data.clone());
        until(WITHIN, "the commands", || {
            let Some(Data::Sum(sum)) = data("meridian_commands_total") else { return false };
            sum.is_monotonic
                && sum
                    .data_points
                    .iter()
                    .any(|point| point.value == Some(number_data_point::Value::AsInt(77)))
        })?;
        let Some(Data::Histogram(latency)) = data("meridian_write_duration_seconds") else {
            anyhow::bail!("no histogram")
        };
        ensure!(
            latency
                .data_points
                .iter()
                .all(|point| point.bucket_counts.len() == point.explicit_bounds.len() + 1)
        );
        ensure!(matches!(data("meridian_clients"), Some(Data::Gauge(_))));
        Ok(())
    });
    Ok(())
}

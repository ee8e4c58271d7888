//! The parts of OTLP that traces and metrics share: the channel to a collector, and the description of this process.

use std::{
    fs,
    sync::{Arc, LazyLock},
    time::Duration,
};

use opentelemetry_proto::tonic::{
    common::v1::{AnyValue, InstrumentationScope, KeyValue, any_value::Value},
    resource::v1::Resource,
};
use tonic::transport::{Channel, Endpoint};

use super::Telemetry;

/// The timeout of an export request.
const EXPORT_TIMEOUT: Duration = Duration::from_secs(10);

/// Where a process sends its traces and metrics, and how it describes itself there.
#[derive(Clone, Debug)]
pub struct ExportOptions {
    /// The URL of the collector of traces; empty for none.
    pub traces: String,
    /// One in this many writes is traced.
    pub trace_one_in: u64,
    /// The URL of the collector of metrics; empty for none.
    pub metrics_push: String,
    pub metrics_push_interval: Duration,
    pub region: String,
    pub zone: String,
}

/// The address of a collector is not an `http://` URL with a port.
#[derive(Debug, thiserror::Error)]
#[error("{setting}: {url:?} is not a URL like http://localhost:4317")]
pub struct CollectorUrlError {
    setting: &'static str,
    url: String,
}

/// A channel to the collector that the setting `name` gives. It connects on first use.
///
/// # Errors
/// Fails if `collector` is not an `http://` URL with a port.
pub(super) fn channel(name: &'static str, collector: &str) -> Result<Channel, CollectorUrlError> {
    let wrong = || CollectorUrlError { setting: name, url: collector.to_owned() };
    let endpoint = Endpoint::from_shared(collector.to_owned()).map_err(|_| wrong())?;
    if endpoint.uri().scheme_str() != Some("http") || endpoint.uri().port_u16().is_none() {
        return Err(wrong());
    }
    Ok(endpoint.timeout(EXPORT_TIMEOUT).connect_lazy())
}

/// Returns a function that describes this process, following OpenTelemetry's semantic conventions.
pub(super) fn resource(options: &ExportOptions, telemetry: &Arc<Telemetry>) -> impl Fn() -> Resource + use<> {
    static INSTANCE: LazyLock<u128> = LazyLock::new(meridian_rt::random::next_u128);
    // If the host name is unavailable, the attribute is omitted.
    let host = fs::read_to_string("/proc/sys/kernel/hostname").unwrap_or_default();
    let attributes = [
        ("service.name", "meridian"),
        ("service.version", env!("CARGO_PKG_VERSION")),
        ("service.instance.id", &format!("{:032x}", *INSTANCE)),
        ("host.name", host.trim()),
        ("cloud.region", &options.region),
        ("cloud.availability_zone", &options.zone),
    ];
    let known = attributes.into_iter().filter(|(_, value)| !value.is_empty());
    let process: Vec<KeyValue> =
        known.map(|(key, value)| attribute(key, Value::StringValue(value.to_owned()))).collect();
    let telemetry = Arc::clone(telemetry);
    move || {
        let node = telemetry.node.get().and_then(|node| i64::try_from(node.0).ok());
        let node = node.map(|node| attribute("meridian.node", Value::IntValue(node)));
        Resource { attributes: process.iter().cloned().chain(node).collect(), ..Resource::default() }
    }
}

pub(super) fn attribute(key: &str, value: Value) -> KeyValue {
    KeyValue { key: key.to_owned(), value: Some(AnyValue { value: Some(value) }), ..KeyValue::default() }
}

pub(super) fn scope() -> InstrumentationScope {
    InstrumentationScope {
        name: "meridian".to_owned(),
        version: env!("CARGO_PKG_VERSION").to_owned(),
        ..InstrumentationScope::default()
    }
}

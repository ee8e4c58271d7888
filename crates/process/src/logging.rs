//! Sets up logging to standard error, as text or JSON.

use std::{
    fmt,
    io::{self, IsTerminal},
};

use meridian_command::quotes::printable;
use tracing::field::Field;
use tracing_subscriber::{
    EnvFilter, Layer,
    field::MakeExt,
    filter::ParseError,
    fmt::format::{Writer, debug_fn},
    layer::SubscriberExt,
    util::{SubscriberInitExt, TryInitError},
};

use crate::span_layer;

/// The format of log lines.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum LogFormat {
    /// Human-readable lines
    Text,
    /// One JSON object per line
    Json,
}

/// Why the logger could not be installed.
#[derive(Debug, thiserror::Error)]
pub enum LogError {
    /// The filter is malformed.
    #[error("log: {0}")]
    Filter(ParseError),
    /// The process has a subscriber already.
    #[error("cannot set up logging: {0}")]
    Install(TryInitError),
}

/// Default filters for libraries that log more than an operator needs. The user's filter overrides them. The openraft
/// modules that are off log an error when a replica is closed with a request in flight.
pub const QUIET: &str = "openraft=error,openraft::core::heartbeat=off,openraft::raft::api::management=off,\
                     openraft::raft::raft_inner=off,h2=warn,lsm_tree=error,sfa=error,meridian_trace=off";

/// Installs the logger and the panic hook. `filter` is a level such as `info` or `warn`, or per-module directives such
/// as `info,meridian_raft=debug`. `default` is the level of modules that `filter` does not cover.
pub fn begin(format: LogFormat, filter: &str, default: &str) -> Result<(), LogError> {
    let filter = if filter == "off" { filter.to_owned() } else { format!("{default},{QUIET},{filter}") };
    let filter = EnvFilter::try_new(filter).map_err(LogError::Filter)?;
    let builder = tracing_subscriber::fmt::layer().with_writer(io::stderr);
    // Standard error may be a closed terminal or pipe, and reporting that failure to it would panic.
    let builder = builder.log_internal_errors(false);
    let colours = io::stderr().is_terminal() && std::env::var_os("NO_COLOR").is_none();
    let log = match format {
        LogFormat::Text => {
            builder.with_ansi(colours).fmt_fields(debug_fn(write_field).delimited(" ")).boxed()
        }
        LogFormat::Json => builder.json().flatten_event(true).boxed(),
    };
    let begun =
        tracing_subscriber::registry().with(log.with_filter(filter)).with(span_layer::layer()).try_init();
    begun.map_err(LogError::Install)?;
    // A panic is a bug that ends only its task. Log it, so that the operator sees it like any other error.
    std::panic::set_hook(Box::new(|panic| {
        let place = panic.location().map(ToString::to_string).unwrap_or_default();
        let message = panic.payload_as_str().unwrap_or("no message");
        // The Greek stemmer panics on some ordinary words. Search expects that, and the message quotes the word.
        if !place.contains("rust-stemmers") {
            tracing::error!(place, message, "panicked");
        }
    }));
    Ok(())
}

/// Writes a field with control characters escaped, so that its text cannot inject log lines or terminal escape
/// sequences.
fn write_field(writer: &mut Writer<'_>, field: &Field, value: &dyn fmt::Debug) -> fmt::Result {
    let value = printable(format!("{value:?}").as_bytes());
    if field.name() == "message" { writer.write_str(&value) } else { write!(writer, "{field}={value}") }
}

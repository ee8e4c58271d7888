//! Logs go to standard error, as text or JSON.

use std::{
    fmt,
    io::{self, IsTerminal},
};

use meridian_command::quotes::printable;
use serde::Serialize;
use tracing::field::Field;
use tracing_subscriber::{
    EnvFilter, Layer,
    field::MakeExt,
    fmt::format::{Writer, debug_fn},
    layer::SubscriberExt,
    util::SubscriberInitExt,
};

use crate::{failure::Failure, server::telemetry::span_layer};

/// How a line of the log looks.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, clap::ValueEnum, Serialize)]
#[serde(rename_all = "lowercase")]
pub(crate) enum LogFormat {
    /// Lines for people
    #[default]
    Text,
    /// One JSON object a line
    Json,
}

/// Libraries that tell more than an operator wants to know; a filter that names them counts over this. What is off calls
/// it an error that a replica was closed while something was still under way.
const QUIET: &str = "openraft=error,openraft::core::heartbeat=off,openraft::raft::api::management=off,\
                     openraft::raft::raft_inner=off,h2=warn,meridian_trace=off";

/// Begins to log what `filter` lets through: `info`, `warn`, or finer, like `info,meridian_raft=debug`. `default` is the
/// level of modules that it does not mention.
pub(crate) fn begin(format: LogFormat, filter: &str, default: &str) -> Result<(), Failure> {
    let filter = if filter == "off" { filter.to_owned() } else { format!("{default},{QUIET},{filter}") };
    let filter = EnvFilter::try_new(filter).map_err(|error| Failure::usage(format!("log: {error}")))?;
    let builder = tracing_subscriber::fmt::layer().with_writer(io::stderr);
    // Standard error may be a terminal or a pipe that was closed: to complain about that there would panic.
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
    begun.map_err(|error| Failure::running(format!("the log cannot be begun: {error}")))?;
    // A panic is a bug: it ends the task that has it, and the operator must hear of it as of anything else.
    std::panic::set_hook(Box::new(|panic| {
        let place = panic.location().map(ToString::to_string).unwrap_or_default();
        let message = panic.payload_as_str().unwrap_or("no message");
        tracing::error!(place, message, "panicked");
    }));
    Ok(())
}

/// Writes a field so that no text in it can end the line or steer a terminal.
fn write_field(writer: &mut Writer<'_>, field: &Field, value: &dyn fmt::Debug) -> fmt::Result {
    let value = printable(format!("{value:?}").as_bytes());
    if field.name() == "message" { writer.write_str(&value) } else { write!(writer, "{field}={value}") }
}

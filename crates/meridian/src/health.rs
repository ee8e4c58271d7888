//! `meridian health`: asks a process's health check, for containers that have no HTTP client.

use std::{
    io,
    net::{Ipv4Addr, Ipv6Addr, SocketAddr},
    time::Duration,
};

use tokio::{
    io::{AsyncReadExt, AsyncWriteExt},
    net::TcpStream,
    time::timeout,
};

use crate::{config::metrics_address, failure::Failure, output, process};

/// The timeout of the whole check. A readiness check takes up to two seconds during a failover.
const CHECK_TIMEOUT: Duration = Duration::from_secs(5);
/// The most bytes of the response that are read.
const RESPONSE_BYTES_MAX: u64 = 16 << 10;

#[derive(Debug, clap::Args)]
pub(crate) struct HealthArguments {
    /// Address (`metrics_listen` or `http_listen`) of the process. Defaults to MERIDIAN_METRICS_LISTEN
    #[arg(long, value_name = "HOST:PORT", value_parser = metrics_address, default_value = "127.0.0.1:7490")]
    #[arg(env = "MERIDIAN_METRICS_LISTEN", hide_env = true)]
    address: String,
    /// Check that the process can serve clients (/readyz), not only that it runs (/healthz)
    #[arg(long)]
    ready: bool,
    /// With --ready, check that the process reaches every shard that others can (/readyz?strict)
    #[arg(long, requires = "ready")]
    strict: bool,
}

pub(crate) fn run(HealthArguments { address, ready, strict }: &HealthArguments) -> Result<(), Failure> {
    if address.is_empty() {
        return Err(Failure::usage("the address is empty: the process needs the setting metrics_listen"));
    }
    let path = match (ready, strict) {
        (true, true) => "/readyz?strict",
        (true, false) => "/readyz",
        (false, _) => "/healthz",
    };
    let response = process::run_client(async {
        let response =
            timeout(CHECK_TIMEOUT, get(address, path)).await.unwrap_or_else(|late| Err(late.into()));
        response.map_err(|error| Failure::running(format!("{address}: {error}")))
    })?;
    let (head, body) = response.split_once("\r\n\r\n").unwrap_or_default();
    match head.split(' ').nth(1) {
        Some("200") => output::print("ok\n"),
        Some(_) => Err(Failure::running(body.trim())),
        None => Err(Failure::running(format!("{address} does not answer with HTTP"))),
    }
}

async fn get(address: &str, path: &str) -> io::Result<String> {
    // A process that listens on all addresses is reached over the loopback interface.
    let mut stream = match address.parse::<SocketAddr>() {
        Ok(SocketAddr::V4(any)) if any.ip().is_unspecified() => {
            TcpStream::connect((Ipv4Addr::LOCALHOST, any.port())).await
        }
        Ok(SocketAddr::V6(any)) if any.ip().is_unspecified() => {
            TcpStream::connect((Ipv6Addr::LOCALHOST, any.port())).await
        }
        _ => TcpStream::connect(address).await,
    }?;
    stream.write_all(format!("GET {path} HTTP/1.0\r\nhost: {address}\r\n\r\n").as_bytes()).await?;
    let mut response = Vec::new();
    stream.take(RESPONSE_BYTES_MAX).read_to_end(&mut response).await?;
    Ok(String::from_utf8_lossy(&response).into_owned())
}

//! Parses the network addresses in settings and flags, and fills in default ports.

use meridian_server::defaults::{CLUSTER_PORT, HTTP_PORT, SENTINEL_PORT};

/// The default port of `listen`.
pub(crate) const NODE_PORT: u16 = 7400;
/// The default port of `client_listen`.
pub(crate) const CLIENT_PORT: u16 = 6379;

/// The default port of `client_tls_listen`.
pub(crate) const CLIENT_TLS_PORT: u16 = 6380;
/// The default port of `monitored_listen`.
const MONITORED_PORT: u16 = 6381;
/// The default port of `https_listen`.
pub(crate) const HTTPS_PORT: u16 = 8443;

/// The default port of `metrics_listen`.
pub(crate) const METRICS_PORT: u16 = 7490;

/// Parses a node's `listen` address into `host:port`. The port is optional, and an empty string stays empty.
///
/// # Errors
/// Fails if the address is malformed. The message shows the correct form.
pub(crate) fn node_address(text: &str) -> Result<String, String> {
    complete(text, NODE_PORT)
}

/// Parses a listen address for Redis clients. The port is optional.
///
/// # Errors
/// Fails like [`node_address`].
pub(crate) fn client_address(text: &str) -> Result<String, String> {
    complete(text, CLIENT_PORT)
}

/// Parses a listen address for Redis Cluster clients. The port is optional.
///
/// # Errors
/// Fails like [`node_address`].
pub(crate) fn cluster_address(text: &str) -> Result<String, String> {
    complete(text, CLUSTER_PORT)
}

/// Parses a listen address for Sentinel clients. The port is optional.
///
/// # Errors
/// Fails like [`node_address`].
pub(crate) fn sentinel_address(text: &str) -> Result<String, String> {
    complete(text, SENTINEL_PORT)
}

/// Parses the listen address that Sentinels name. The port is optional.
///
/// # Errors
/// Fails like [`node_address`].
pub(crate) fn monitored_address(text: &str) -> Result<String, String> {
    complete(text, MONITORED_PORT)
}

/// Parses a listen address for HTTP clients. The port is optional.
///
/// # Errors
/// Fails like [`node_address`].
pub(crate) fn http_address(text: &str) -> Result<String, String> {
    complete(text, HTTP_PORT)
}

/// Parses a listen address for Redis clients with TLS. The port is optional.
///
/// # Errors
/// Fails like [`node_address`].
pub(crate) fn client_tls_address(text: &str) -> Result<String, String> {
    complete(text, CLIENT_TLS_PORT)
}

/// Parses a listen address for HTTPS clients. The port is optional.
///
/// # Errors
/// Fails like [`node_address`].
pub(crate) fn https_address(text: &str) -> Result<String, String> {
    complete(text, HTTPS_PORT)
}

/// Parses the listen address for metrics. The port is optional.
///
/// # Errors
/// Fails like [`node_address`].
pub(crate) fn metrics_address(text: &str) -> Result<String, String> {
    complete(text, METRICS_PORT)
}

/// Validates an advertised address without adding a port. A missing port is later taken from the listener.
///
/// # Errors
/// Fails like [`node_address`].
pub(crate) fn advertised_address(text: &str) -> Result<String, String> {
    complete(text, NODE_PORT).map(|_| text.trim().to_owned())
}

/// Validates an address, and appends `default_port` if it has no port.
pub(crate) fn complete(text: &str, default_port: u16) -> Result<String, String> {
    let text = text.trim();
    if text.is_empty() {
        return Ok(String::new());
    }
    if let Some((scheme, rest)) = text.split_once("://") {
        return Err(format!("leave out \"{scheme}://\" and write \"{}\"", rest.trim_end_matches('/')));
    }
    let (host, port) = match text.rfind(']') {
        Some(end) if text.starts_with('[') => text.split_at(end + 1),
        _ if text.matches(':').count() > 1 => {
            return Err(format!("write an IPv6 address in brackets, like \"[::1]:{default_port}\""));
        }
        _ => text.split_at(text.find(':').unwrap_or(text.len())),
    };
    let only_a_port = host.bytes().all(|byte| byte.is_ascii_digit());
    if only_a_port {
        let port = if host.is_empty() { port.trim_start_matches(':') } else { host };
        return Err(format!(
            "the host is missing, write \"127.0.0.1:{port}\", or \"0.0.0.0:{port}\" for all interfaces"
        ));
    }
    if host.contains(|character: char| character.is_whitespace() || "/@,;".contains(character)) {
        return Err(format!("write HOST:PORT, like \"10.0.0.1:{default_port}\""));
    }
    match port.strip_prefix(':') {
        None if port.is_empty() => Ok(format!("{host}:{default_port}")),
        Some(port) if port.parse::<u16>().is_ok() => Ok(text.to_owned()),
        _ => Err(format!("the port must be a number up to 65535, write \"{host}:{default_port}\"")),
    }
}

/// Parses an IP address or a network. An empty text, as from an empty variable, stays empty.
pub(crate) fn network(text: &str) -> Result<String, meridian_topology::AllowListError> {
    let text = text.trim();
    meridian_topology::AllowList::parse(Some(text).filter(|text| !text.is_empty())).map(|_| text.to_owned())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_missing_port_is_the_usual_one() {
        for (text, full) in [
            ("10.0.0.1", "10.0.0.1:7400"),
            ("a:1", "a:1"),
            (" node-1.example ", "node-1.example:7400"),
            ("[::1]", "[::1]:7400"),
            ("[::1]:80", "[::1]:80"),
            ("", ""),
        ] {
            assert_eq!(node_address(text).as_deref(), Ok(full), "{text}");
        }
        assert_eq!(client_address("0.0.0.0").as_deref(), Ok("0.0.0.0:6379"));
        assert_eq!(advertised_address("10.0.0.1").as_deref(), Ok("10.0.0.1"));
    }

    #[test]
    fn an_invalid_address_is_refused_with_the_correct_syntax() {
        for (text, right) in [
            (":7400", "\"127.0.0.1:7400\""),
            ("7400", "\"127.0.0.1:7400\""),
            ("::1", "[::1]"),
            ("::1:7400", "[::1]:7400"),
            ("redis://a:1/", "\"a:1\""),
            ("a:port", "\"a:7400\""),
            ("a:70000", "65535"),
            ("a b:1", "HOST:PORT"),
            ("[::1]7400", "[::1]:7400"),
        ] {
            let said = node_address(text).unwrap_err();
            assert!(said.contains(right), "{text}: {said}");
        }
    }
}

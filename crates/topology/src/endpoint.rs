//! Defines the public endpoints: the addresses, usually of load balancers, at which applications reach each region.

use std::{net::Ipv6Addr, str::FromStr};

use crate::{ClusterMap, Database, Region};

/// The longest host name that DNS allows, in bytes.
const HOST_BYTES_MAX: usize = 253;

/// The protocol of an endpoint.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum EndpointProtocol {
    /// RESP, for Redis clients.
    Redis,
    /// The HTTP API.
    Http,
}

/// A host name or an IP address in the form that a URL needs. It is safe to print in a shell script.
#[derive(Clone, Debug, PartialEq, Eq, derive_more::Display)]
pub struct UrlHost(String);

/// The address at which clients connect with one protocol.
#[derive(Clone, Debug, PartialEq, Eq, derive_more::Display)]
#[display("{}", self.url(""))]
pub struct Endpoint {
    /// The protocol.
    pub protocol: EndpointProtocol,
    /// Whether clients use TLS.
    pub tls: bool,
    /// The host.
    pub host: UrlHost,
    /// The port, which is never 0.
    pub port: u16,
}

/// The endpoints of one region.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct RegionEndpoints {
    /// The endpoint for Redis clients.
    pub redis: Option<Endpoint>,
    /// The endpoint for HTTP clients.
    pub http: Option<Endpoint>,
}

/// Why an endpoint, or a change of endpoints, was rejected.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum EndpointError {
    /// The URL has no scheme, or an unknown one.
    #[error("begin the URL with redis://, rediss://, http:// or https://")]
    Scheme,
    /// The host is invalid.
    #[error(
        "{0:?} is not a host name or an IP address; write a name in ASCII, and IPv6 with a port as [::1]:6379"
    )]
    Host(String),
    /// The port is invalid.
    #[error("{0:?} is not a port from 1 to 65535")]
    Port(String),
    /// The URL has more than a scheme, a host and a port.
    #[error("write only a scheme, a host and a port, without credentials, a path or a query")]
    Extra,
    /// No node is in this region.
    #[error("there is no node in the region \"{0}\"")]
    UnknownRegion(Region),
    /// This region has no endpoints to remove.
    #[error("the region \"{0}\" has no endpoints")]
    NotSet(Region),
}

impl UrlHost {
    /// Parses `host` or `host:port`.
    ///
    /// # Errors
    /// If either part is invalid, or anything else is there.
    pub fn with_port(text: &str) -> Result<(UrlHost, Option<u16>), EndpointError> {
        if text.contains(['@', '/', '?', '#']) {
            return Err(EndpointError::Extra);
        }
        if let Ok(host) = text.parse() {
            return Ok((host, None));
        }
        let parts = text.rsplit_once(':').filter(|(host, _)| !host.contains(':') || host.ends_with(']'));
        let (host, port) = parts.ok_or_else(|| EndpointError::Host(text.to_owned()))?;
        let number = port.parse().ok().filter(|port| *port != 0);
        Ok((host.parse()?, Some(number.ok_or_else(|| EndpointError::Port(port.to_owned()))?)))
    }
}

impl FromStr for UrlHost {
    type Err = EndpointError;

    fn from_str(text: &str) -> Result<UrlHost, EndpointError> {
        let is_name = (1..=HOST_BYTES_MAX).contains(&text.len())
            && text.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"-_.".contains(&byte));
        let bare = text.strip_prefix('[').and_then(|rest| rest.strip_suffix(']')).unwrap_or(text);
        match bare.parse::<Ipv6Addr>() {
            Ok(address) => Ok(UrlHost(format!("[{address}]"))),
            Err(_) if is_name => Ok(UrlHost(text.to_owned())),
            Err(_) => Err(EndpointError::Host(text.to_owned())),
        }
    }
}

impl Endpoint {
    /// The scheme of its URL.
    pub fn scheme(&self) -> &'static str {
        match (self.protocol, self.tls) {
            (EndpointProtocol::Redis, false) => "redis",
            (EndpointProtocol::Redis, true) => "rediss",
            (EndpointProtocol::Http, false) => "http",
            (EndpointProtocol::Http, true) => "https",
        }
    }

    /// Its URL with `userinfo`, which is empty or `name:password@`.
    pub fn url(&self, userinfo: &str) -> String {
        let url = format!("{}://{userinfo}{}", self.scheme(), self.host);
        match (self.scheme(), self.port) {
            ("http", 80) | ("https", 443) => url,
            (_, port) => format!("{url}:{port}"),
        }
    }
}

impl FromStr for Endpoint {
    type Err = EndpointError;

    /// Parses a URL. Without a port, it has the one that clients assume for its scheme.
    fn from_str(text: &str) -> Result<Endpoint, EndpointError> {
        let (scheme, rest) = text.trim().split_once("://").ok_or(EndpointError::Scheme)?;
        let (protocol, tls, usual) = match scheme.to_ascii_lowercase().as_str() {
            "redis" | "valkey" => (EndpointProtocol::Redis, false, 6379),
            "rediss" | "valkeys" => (EndpointProtocol::Redis, true, 6379),
            "http" => (EndpointProtocol::Http, false, 80),
            "https" => (EndpointProtocol::Http, true, 443),
            _ => return Err(EndpointError::Scheme),
        };
        let (host, port) = UrlHost::with_port(rest.trim_end_matches('/'))?;
        Ok(Endpoint { protocol, tls, host, port: port.unwrap_or(usual) })
    }
}

impl RegionEndpoints {
    /// The place for the endpoint of a protocol.
    pub fn of_mut(&mut self, protocol: EndpointProtocol) -> &mut Option<Endpoint> {
        match protocol {
            EndpointProtocol::Redis => &mut self.redis,
            EndpointProtocol::Http => &mut self.http,
        }
    }

    /// The endpoints that are set.
    pub fn iter(&self) -> impl Iterator<Item = &Endpoint> {
        self.redis.iter().chain(&self.http)
    }
}

impl ClusterMap {
    /// Replaces the public endpoints of a region. Without any, removes them.
    ///
    /// # Errors
    /// If the region has no node, or no endpoints to remove. The map is then unchanged.
    pub fn set_endpoints(&mut self, region: Region, endpoints: RegionEndpoints) -> Result<(), EndpointError> {
        if endpoints == RegionEndpoints::default() {
            return self.endpoints.remove(&region).map(drop).ok_or(EndpointError::NotSet(region));
        }
        if !self.nodes.values().any(|node| node.region == region) {
            return Err(EndpointError::UnknownRegion(region));
        }
        self.endpoints.insert(region, endpoints);
        Ok(())
    }

    /// The region to which the clients of a database connect by default: its home, or else the first region with public
    /// endpoints.
    pub fn client_region<'m>(&'m self, database: &'m Database) -> Option<&'m Region> {
        database.placement.home.as_ref().or_else(|| self.endpoints.keys().next())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn urls_are_read_as_people_write_them() {
        for (text, url) in [
            ("https://kv.example.com/", "https://kv.example.com"),
            (" HTTPS://kv.example.com:443 ", "https://kv.example.com"),
            ("http://10.0.0.1:443", "http://10.0.0.1:443"),
            ("valkeys://kv_1", "rediss://kv_1:6379"),
            ("redis://[2001:db8:0::1]:7", "redis://[2001:db8::1]:7"),
        ] {
            assert_eq!(text.parse::<Endpoint>().unwrap().to_string(), url);
        }
        assert_eq!(UrlHost::with_port("::1"), Ok((UrlHost("[::1]".to_owned()), None)));
    }

    #[test]
    fn anything_but_a_scheme_a_host_and_a_port_is_refused() {
        for (text, error) in [
            ("kv.example.com:443", EndpointError::Scheme),
            ("ftp://kv", EndpointError::Scheme),
            ("redis://user:secret@kv", EndpointError::Extra),
            ("https://kv/v1", EndpointError::Extra),
            ("https://kv:0", EndpointError::Port("0".to_owned())),
            ("https://kv:65536", EndpointError::Port("65536".to_owned())),
            ("https://kv:443:6379", EndpointError::Host("kv:443:6379".to_owned())),
            ("https://$(id)", EndpointError::Host("$(id)".to_owned())),
            ("https://", EndpointError::Host(String::new())),
        ] {
            assert_eq!(text.parse::<Endpoint>(), Err(error), "{text}");
        }
    }
}

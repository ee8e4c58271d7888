//! Decides which load balancers may state the address of a client, with the PROXY protocol or `X-Forwarded-For`.
//!
//! The two lists are separate: a TCP balancer passes on any `X-Forwarded-For` that a client has made up.

use std::net::{IpAddr, SocketAddr};

use meridian_topology::AllowList;

use meridian_rt::net::is_same_host;

/// The addresses of trusted load balancers. `None` trusts no address.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct TrustedProxies {
    /// Connections from here must begin with a PROXY header.
    pub proxy_protocol: Option<AllowList>,
    /// Requests from here may have an `X-Forwarded-For` header.
    pub forwarded_for: Option<AllowList>,
}

/// An entry of `X-Forwarded-For` that a trusted balancer has added is not an IP address.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("ERR X-Forwarded-For must list IP addresses")]
pub struct InvalidForwardedFor;

impl TrustedProxies {
    /// Whether connections from this address begin with a PROXY header.
    pub(crate) fn sends_proxy_header(&self, peer: IpAddr) -> bool {
        self.proxy_protocol.as_ref().is_some_and(|trusted| trusted.allows(peer))
    }

    /// Whether the `X-Forwarded-For` of requests from this address counts.
    pub fn sends_forwarded_for(&self, peer: IpAddr) -> bool {
        self.forwarded_for.as_ref().is_some_and(|trusted| trusted.allows(peer))
    }

    /// The client of an HTTP request from `peer` to `local`, given the values of its `X-Forwarded-For` headers.
    ///
    /// Each balancer appends the address of its own peer, so the client is the last address that is no trusted balancer.
    /// Anything before it is the client's own claim.
    ///
    /// # Errors
    /// If an entry up to that one is invalid.
    pub fn forwarded_client<'h>(
        &self,
        peer: SocketAddr,
        local: SocketAddr,
        headers: impl DoubleEndedIterator<Item = &'h [u8]>,
    ) -> Result<SocketAddr, InvalidForwardedFor> {
        let entries = headers.flat_map(|header| header.split(|byte| *byte == b',')).map(<[u8]>::trim_ascii);
        let mut client = peer;
        for entry in entries.rev().filter(|entry| !entry.is_empty()) {
            if !self.sends_forwarded_for(client.ip()) {
                break;
            }
            let stated = parse_entry(entry).ok_or(InvalidForwardedFor)?;
            client = behind(client, local, stated);
            if client != stated {
                // The client is on the balancer's machine, but is not the balancer.
                break;
            }
        }
        Ok(client)
    }
}

/// The address of a client that `balancer` has stated. A client on the loopback interface of a remote balancer gets the
/// balancer's address, so that it does not pass for a client on this machine.
pub(crate) fn behind(balancer: SocketAddr, local: SocketAddr, stated: SocketAddr) -> SocketAddr {
    let is_only_there = stated.ip().to_canonical().is_loopback() && !is_same_host(balancer.ip(), local.ip());
    if is_only_there { balancer } else { stated }
}

/// Parses an address with or without a port. The port is dropped: it would make every connection another client.
fn parse_entry(entry: &[u8]) -> Option<SocketAddr> {
    let text = str::from_utf8(entry).ok()?;
    let with_port = text.parse::<SocketAddr>().map(|address| address.ip());
    let ip = with_port.or_else(|_| text.trim_matches(['[', ']']).parse()).ok()?;
    Some(SocketAddr::new(ip.to_canonical(), 0))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_client_is_the_last_address_that_is_no_trusted_balancer() {
        let trusted =
            TrustedProxies { forwarded_for: AllowList::parse(["10.0.0.0/24"]).ok(), proxy_protocol: None };
        let client = |peer: &str, headers: &[&str]| {
            let peer = SocketAddr::new(peer.parse().unwrap(), 9);
            let local = "10.0.1.1:80".parse().unwrap();
            let headers = headers.iter().map(|header| header.as_bytes());
            trusted.forwarded_client(peer, local, headers).ok().map(|client| client.ip().to_string())
        };
        for (peer, headers, expected) in [
            ("192.0.2.1", &["10.0.0.2"][..], Some("192.0.2.1")),
            ("10.0.0.1", &[], Some("10.0.0.1")),
            ("10.0.0.1", &["made up, 192.0.2.9, 192.0.2.7:51"], Some("192.0.2.7")),
            ("10.0.0.1", &["192.0.2.9", "[2001:db8::1], 10.0.0.2"], Some("2001:db8::1")),
            ("10.0.0.1", &["192.0.2.9, 127.0.0.1"], Some("10.0.0.1")),
            ("10.0.0.1", &["192.0.2.9, unknown"], None),
        ] {
            assert_eq!(client(peer, headers).as_deref(), expected, "{peer} {headers:?}");
        }
    }
}

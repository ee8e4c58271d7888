//! Defines the allow-list of addresses from which clients may use a database.

use std::{fmt, net::IpAddr};

use ipnet::{IpNet, Ipv4Net};

/// Maximum number of networks in a list.
const NETWORKS_MAX: usize = 256;

/// A list of IPv4 and IPv6 networks. An empty list allows every address.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct AllowList(Vec<IpNet>);

/// Why an allow-list could not be parsed.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum AllowListError {
    /// This entry is neither an address nor a network.
    #[error("{0:?} is not an IP address or network: write it like 10.0.0.0/8, 192.0.2.7 or 2001:db8::/32")]
    Network(String),
    /// The list has too many networks.
    #[error("an allow-list has at most {NETWORKS_MAX} networks")]
    TooLong,
}

impl AllowList {
    /// Parses networks in CIDR notation and single addresses.
    ///
    /// # Errors
    /// Fails if an entry is neither, or there are too many.
    pub fn parse(texts: impl IntoIterator<Item: AsRef<str>>) -> Result<AllowList, AllowListError> {
        let mut networks = Vec::new();
        for text in texts {
            let text = text.as_ref().trim();
            let network = text.parse().or_else(|_| text.parse::<IpAddr>().map(IpNet::from));
            let network = canonical(network.map_err(|_| AllowListError::Network(text.to_owned()))?);
            if !networks.contains(&network) {
                networks.push(network);
            }
            if networks.len() > NETWORKS_MAX {
                return Err(AllowListError::TooLong);
            }
        }
        Ok(AllowList(networks))
    }

    /// Whether a client at this address is allowed.
    pub fn allows(&self, address: IpAddr) -> bool {
        self.0.is_empty() || self.0.iter().any(|network| network.contains(&address.to_canonical()))
    }

    /// The networks in CIDR notation.
    pub fn networks(&self) -> Vec<String> {
        self.0.iter().map(IpNet::to_string).collect()
    }
}

/// Clears the host bits, and converts an IPv4-mapped network to IPv4.
fn canonical(network: IpNet) -> IpNet {
    let mapped = match network {
        IpNet::V6(network) => network.addr().to_ipv4_mapped().zip(network.prefix_len().checked_sub(96)),
        IpNet::V4(_) => None,
    };
    mapped.and_then(|(address, prefix)| Ipv4Net::new(address, prefix).ok()).map_or(network, IpNet::V4).trunc()
}

impl fmt::Display for AllowList {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if self.0.is_empty() { f.write_str("any") } else { f.write_str(&self.networks().join(",")) }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn networks_and_addresses_of_both_kinds_are_matched() {
        let list =
            AllowList::parse([" 10.1.2.3/8", "192.0.2.7", "2001:db8::/32", "::ffff:172.16.0.0/108"]).unwrap();
        assert_eq!(list.to_string(), "10.0.0.0/8,192.0.2.7/32,2001:db8::/32,172.16.0.0/12");
        for (address, allowed) in [
            ("10.9.9.9", true),
            ("::ffff:10.0.0.1", true),
            ("192.0.2.8", false),
            ("2001:db8::1", true),
            ("::1", false),
        ] {
            assert_eq!(list.allows(address.parse().unwrap()), allowed, "{address}");
        }
        for wrong in ["", "10.0.0.0/33", "example.com", "10.0.0.1:6379"] {
            assert!(AllowList::parse([wrong]).is_err(), "{wrong}");
        }
    }
}

//! Extracts the identity of a process or an administrator from its certificate.

use std::{net::SocketAddr, sync::Arc};

use crate::net::sha256;

/// The holder of a certificate.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Certificate {
    /// Its common name.
    pub name: String,
    /// The SHA-256 of its public key, in hexadecimal digits.
    pub key: String,
    /// The certificate is valid for server authentication. Those of nodes are, and those of administrators are not.
    pub is_for_servers: bool,
    /// The name of the role that its subject states, if any.
    pub role: Option<String>,
}

impl Certificate {
    /// An organizational unit (OU) of the subject that begins with this text names a role.
    pub const ROLE_PREFIX: &str = "meridian-role:";
    /// The object identifier of the extended key usage that replaces client authentication in a certificate with a role.
    pub const ROLE_USAGE: [u64; 3] = [2, 25, 5_631_484_965_153_241_920];

    /// Parses a DER certificate; `None` if it is malformed.
    pub fn parse(der: &[u8]) -> Option<Certificate> {
        let (_, parsed) = x509_parser::parse_x509_certificate(der).ok()?;
        let name = parsed.subject().iter_common_name().next().and_then(|name| name.as_str().ok());
        let mut units = parsed.subject().iter_organizational_unit().map(|unit| unit.as_slice());
        let role = units.find_map(|unit| unit.strip_prefix(Certificate::ROLE_PREFIX.as_bytes()));
        Some(Certificate {
            role: role.map(|role| String::from_utf8_lossy(role).into_owned()),
            name: name.unwrap_or_default().to_owned(),
            key: sha256(parsed.public_key().raw),
            // A certificate without an extended key usage is valid for all purposes.
            is_for_servers: parsed.extended_key_usage().ok()?.is_none_or(|uses| uses.value.server_auth),
        })
    }
}

/// The peer of a connection, available in the extensions of every gRPC request.
#[derive(Clone, Debug, Default)]
pub struct Remote {
    /// The peer's address.
    pub address: Option<SocketAddr>,
    /// The certificate that the peer presented, verified against the cluster's authority.
    pub certificate: Option<Arc<Certificate>>,
    /// The connection uses TLS. That alone says nothing about the peer, which need not present a certificate.
    pub is_tls: bool,
    /// The peer is on another machine.
    pub is_foreign: bool,
}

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
}

impl Certificate {
    /// Parses a DER certificate; `None` if it is malformed.
    pub fn parse(der: &[u8]) -> Option<Certificate> {
        let (_, parsed) = x509_parser::parse_x509_certificate(der).ok()?;
        let name = parsed.subject().iter_common_name().next().and_then(|name| name.as_str().ok());
        Some(Certificate {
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
}

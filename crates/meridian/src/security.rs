//! Security in the binary: TLS certificates, admin tokens and the audit log.

pub(crate) mod access;
pub(crate) mod administrators;
pub(crate) mod audit;
pub(crate) mod cert;
pub(crate) mod tls;

//! Certificates, tokens of administrators and the audit log.

pub(crate) mod administrators;
pub(crate) mod audit;
pub(crate) mod cert;
pub(crate) mod tls;

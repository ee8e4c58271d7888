//! The errors of administration.

use meridian_topology::UpgradeIncomplete;
use tonic::{Code, Status};

use crate::error_kind::{ErrorKind, TransportFault};

/// Why a request failed. The text of a variant is the complete message for the user.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum AdminError {
    /// The database or token that the request names does not exist.
    #[error("{0}")]
    NotFound(String),
    /// A database of that name exists already.
    #[error("{0}")]
    Exists(String),
    /// The request was refused for any other reason.
    #[error("{0}")]
    Invalid(String),
    /// The credential is missing, wrong or revoked, or lacks the role.
    #[error("{0}")]
    Denied(String),
    /// A concurrent request changed the user or the database first. Nothing was applied.
    #[error("a concurrent request changed it first: try again")]
    Conflict,
    /// Only one side uses TLS, or one side rejects the other's certificate.
    #[error("{0}")]
    Tls(String),
    /// The node answered a query, but reaches no meta leader.
    #[error("{0}")]
    NoLeader(String),
    /// The request did not reach the meta leader. It is safe to send again.
    #[error("{0}")]
    NotApplied(String),
    /// No usable answer arrived. A change may or may not take effect.
    #[error("{0}")]
    Unknown(String),
}

impl From<UpgradeIncomplete> for AdminError {
    fn from(error: UpgradeIncomplete) -> AdminError {
        AdminError::invalid(error)
    }
}

impl AdminError {
    /// Whether the cluster has rejected the request. Otherwise the cluster was unavailable.
    pub fn is_refusal(&self) -> bool {
        match self {
            AdminError::NotFound(_)
            | AdminError::Exists(_)
            | AdminError::Invalid(_)
            | AdminError::Denied(_)
            | AdminError::Conflict => true,
            AdminError::Tls(_)
            | AdminError::NoLeader(_)
            | AdminError::NotApplied(_)
            | AdminError::Unknown(_) => false,
        }
    }

    /// The error of a call to the process at `address`, which the user has named.
    pub fn from_node(address: &str, status: &Status) -> AdminError {
        let kind = ErrorKind::of(status);
        let text = status.message();
        let message = match TransportFault::of(status) {
            Some(TransportFault::NoListener) => format!("nobody answers at {address}"),
            Some(TransportFault::Handshake) => return AdminError::Tls(format!("{address}: {text}")),
            Some(TransportFault::TlsRequired) => {
                return AdminError::Tls(format!(
                    "{address} speaks TLS only: add --node-ca with an admin token, or with --node-cert and --node-key, or set MERIDIAN_NODE_CA and so on"
                ));
            }
            Some(TransportFault::OtherProtocol) => format!(
                "{address}: {text}; if this is a port for Redis or HTTP clients, give the node's `listen` instead, by default port 7400"
            ),
            Some(TransportFault::Broken) | None => match kind {
                ErrorKind::NotFound | ErrorKind::Exists | ErrorKind::Invalid | ErrorKind::WrongCluster => {
                    text.to_owned()
                }
                _ if status.code() == Code::Unimplemented && text.is_empty() => {
                    format!("{address}: {UpgradeIncomplete}")
                }
                _ => format!("{address}: {text}"),
            },
        };
        AdminError::of_kind(kind, message)
    }

    /// The error of a call that any node of the cluster could have answered.
    pub(crate) fn from_cluster(status: &Status) -> AdminError {
        let kind = ErrorKind::of(status);
        let text = status.message();
        if kind.is_refusal() {
            AdminError::of_kind(kind, text.to_owned())
        } else {
            AdminError::of_kind(kind, format!("the request to the cluster timed out: {text}"))
        }
    }

    /// The error of a query that the process at `address` could not forward to a meta leader.
    pub(crate) fn no_leader(address: &str, status: &Status) -> AdminError {
        AdminError::NoLeader(match TransportFault::of(status) {
            Some(TransportFault::NoListener | TransportFault::Broken) => {
                "the meta leader is unreachable from this node".to_owned()
            }
            _ => AdminError::from_node(address, status).to_string(),
        })
    }

    /// The error for a name that no database has.
    pub fn no_database(name: &str) -> AdminError {
        AdminError::NotFound(format!("there is no database \"{name}\""))
    }

    pub(crate) fn invalid(reason: impl std::fmt::Display) -> AdminError {
        AdminError::Invalid(reason.to_string())
    }

    /// The error of an answer that cannot be decoded.
    pub(crate) fn malformed(reason: impl std::fmt::Display) -> AdminError {
        AdminError::Unknown(reason.to_string())
    }

    fn of_kind(kind: ErrorKind, message: String) -> AdminError {
        match kind {
            ErrorKind::NotFound => AdminError::NotFound(message),
            ErrorKind::Exists => AdminError::Exists(message),
            ErrorKind::Invalid => AdminError::Invalid(message),
            ErrorKind::Denied | ErrorKind::Revoked => AdminError::Denied(message),
            ErrorKind::WrongCluster | ErrorKind::NotApplied => AdminError::NotApplied(message),
            ErrorKind::Unknown => AdminError::Unknown(message),
        }
    }
}

//! The kind of a failed gRPC call. Nodes send it as metadata.
//!
//! This is the only module that reads the text of a status: a call that is refused before its handler has no kind, and
//! tonic describes a failed connection in words only.

use std::error::Error as _;

use meridian_rt::net::tls::NO_TLS;
use strum::VariantArray as _;
use tonic::{Code, ConnectError, Status, metadata::MetadataValue};

/// The metadata key.
const KIND_HEADER: &str = "meridian-error-kind";

/// Why a gRPC call failed, and whether it may have taken effect.
#[derive(Clone, Copy, Debug, PartialEq, Eq, strum::IntoStaticStr, strum::VariantArray)]
#[strum(serialize_all = "kebab-case", const_into_str)]
pub enum ErrorKind {
    /// The database that the request names does not exist.
    NotFound,
    /// A database of that name exists already.
    Exists,
    /// The request was refused for any other reason.
    Invalid,
    /// The credential is missing or wrong, or lacks the role.
    Denied,
    /// The credential may have been revoked.
    Revoked,
    /// The address belongs to a node of another cluster. Nothing was applied.
    WrongCluster,
    /// The request did not reach the leader. It is safe to send again.
    NotApplied,
    /// The request may or may not take effect.
    Unknown,
}

impl ErrorKind {
    /// Adds this kind to a status. Its code and text stay.
    pub fn attach(self, mut status: Status) -> Status {
        status.metadata_mut().insert(KIND_HEADER, MetadataValue::from_static(self.into_str()));
        status
    }

    /// The kind that the node sent. Without one that this version knows, the kind is inferred from code and text.
    pub fn of(status: &Status) -> ErrorKind {
        let sent = status.metadata().get(KIND_HEADER).and_then(|name| name.to_str().ok());
        let known = ErrorKind::VARIANTS.iter().copied().find(|kind| Some(kind.into_str()) == sent);
        known.unwrap_or_else(|| ErrorKind::infer(status))
    }

    /// Whether the cluster has rejected the request, so that a retry would fail in the same way.
    pub fn is_refusal(self) -> bool {
        !matches!(self, ErrorKind::WrongCluster | ErrorKind::NotApplied | ErrorKind::Unknown)
    }

    /// Infers the kind of a status that has none. The previous release sends the same texts.
    fn infer(status: &Status) -> ErrorKind {
        let text = status.message();
        match status.code() {
            Code::FailedPrecondition if text.contains("belongs to the cluster") => ErrorKind::WrongCluster,
            Code::FailedPrecondition | Code::InvalidArgument => ErrorKind::Invalid,
            Code::Unauthenticated if text.contains("revoked") => ErrorKind::Revoked,
            Code::Unauthenticated => ErrorKind::Denied,
            Code::Unavailable
                if text == "this process belongs to no cluster yet" || never_connected(status) =>
            {
                ErrorKind::NotApplied
            }
            _ => ErrorKind::Unknown,
        }
    }
}

/// Whether the connection broke during the call, for example because the node stalled beyond the keepalive timeout.
pub fn is_connection_broken(status: &Status) -> bool {
    matches!(TransportFault::of(status), Some(TransportFault::Broken))
}

/// Whether the caller, or the node that forwarded the call, could not connect.
fn never_connected(status: &Status) -> bool {
    let mut causes = std::iter::successors(status.source(), |&cause| cause.source());
    causes.any(|cause| cause.is::<ConnectError>()) || status.message().contains("tcp connect error")
}

/// A failure below gRPC.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum TransportFault {
    /// Nothing listens at the address.
    NoListener,
    /// The TLS handshake failed.
    Handshake,
    /// The peer requires TLS, and the caller has no certificate.
    TlsRequired,
    /// The peer answered in RESP or JSON.
    OtherProtocol,
    /// The connection broke.
    Broken,
}

impl TransportFault {
    pub(crate) fn of(status: &Status) -> Option<TransportFault> {
        const NOT_GRPC: [&str; 3] =
            ["h2 protocol error", "invalid compression flag", "grpc-status header missing"];
        let text = status.message();
        Some(match status.code() {
            Code::FailedPrecondition | Code::InvalidArgument => return None,
            Code::Unavailable if text.contains("tcp connect error") || text.is_empty() => {
                TransportFault::NoListener
            }
            Code::Unavailable if text.starts_with(NO_TLS) => TransportFault::Handshake,
            // HTTP/2's INADEQUATE_SECURITY.
            Code::PermissionDenied if text.contains("http2") => TransportFault::TlsRequired,
            _ if NOT_GRPC.iter().any(|words| text.contains(words)) => TransportFault::OtherProtocol,
            _ if text.contains("transport error") => TransportFault::Broken,
            _ => return None,
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_kind_that_was_sent_overrides_the_text() {
        for &kind in ErrorKind::VARIANTS {
            let status = kind.attach(Status::failed_precondition("there is no database \"a\""));
            assert_eq!(ErrorKind::of(&status), kind);
            assert_eq!(status.code(), Code::FailedPrecondition);
        }
    }

    #[test]
    fn a_status_without_a_kind_is_judged_by_its_code_and_text() {
        let refused = Status::failed_precondition;
        for (status, kind) in [
            (refused("there is no node in the region \"sin\", only in fra"), ErrorKind::Invalid),
            (refused("this process belongs to the cluster 7"), ErrorKind::WrongCluster),
            (Status::unauthenticated("the certificate is revoked"), ErrorKind::Revoked),
            (Status::unavailable("this process belongs to no cluster yet"), ErrorKind::NotApplied),
            (Status::unavailable("tcp connect error"), ErrorKind::NotApplied),
            (Status::unavailable("the outcome of the command is unknown"), ErrorKind::Unknown),
            (Status::unknown("transport error"), ErrorKind::Unknown),
        ] {
            assert_eq!(ErrorKind::of(&status), kind, "{status}");
        }
    }
}

//! The error type of the binary: a one-line message and an exit code.

use std::{fmt, process::ExitCode};

use meridian_audit::ChainError;
use meridian_backup::BackupError;
use meridian_dev::DevError;
use meridian_drill::DrillError;
use meridian_process::logging::LogError;
use meridian_security::{authority::CertError, key_source::KeyError};
use meridian_server::{audit_log::AuditLogError, outside::ClientError, sockets::ListenError, wan::WanError};
use meridian_transfer::TransferError;

/// A fatal error, with a one-line message for the user and an exit code.
#[derive(Debug, derive_more::Display)]
#[display("{line}")]
pub(crate) struct Failure {
    line: String,
    kind: FailureKind,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum FailureKind {
    Usage,
    Running,
    /// The cluster cannot reach the desired state by itself.
    Blocked,
    /// A node answered, but could not reach a meta leader.
    NoLeader,
    /// A request got no answer, so a change may still take effect.
    Unanswered,
}

impl Failure {
    /// Creates a usage error (exit code 2): the arguments, settings or environment prevent the command from starting.
    pub(crate) fn usage(line: impl fmt::Display) -> Failure {
        Failure { line: one_line(&line), kind: FailureKind::Usage }
    }

    /// Creates a runtime error (exit code 1): the command failed after it had started.
    pub(crate) fn running(line: impl fmt::Display) -> Failure {
        Failure { line: one_line(&line), kind: FailureKind::Running }
    }

    /// Creates an error (exit code 3) for a cluster that cannot reach the desired state without an operator.
    pub(crate) fn blocked(line: impl fmt::Display) -> Failure {
        Failure { line: one_line(&line), kind: FailureKind::Blocked }
    }

    /// Whether the failure is an [`meridian_admin::AdminError::NoLeader`].
    pub(crate) fn is_no_leader(&self) -> bool {
        self.kind == FailureKind::NoLeader
    }

    /// Whether the failure is an [`meridian_admin::AdminError::Unknown`].
    pub(crate) fn is_unanswered(&self) -> bool {
        self.kind == FailureKind::Unanswered
    }

    /// Appends a suggested remedy to the message.
    pub(crate) fn with_advice(mut self, advice: &str) -> Failure {
        self.line += "; ";
        self.line += advice;
        self
    }

    pub(crate) fn code(&self) -> ExitCode {
        match self.kind {
            FailureKind::Usage => ExitCode::from(2),
            FailureKind::Blocked => ExitCode::from(3),
            FailureKind::Running | FailureKind::NoLeader | FailureKind::Unanswered => ExitCode::from(1),
        }
    }
}

impl From<meridian_admin::AdminError> for Failure {
    fn from(error: meridian_admin::AdminError) -> Failure {
        let kind = match error {
            meridian_admin::AdminError::NoLeader(_) => FailureKind::NoLeader,
            meridian_admin::AdminError::Unknown(_) => FailureKind::Unanswered,
            _ => FailureKind::Running,
        };
        Failure { line: one_line(&error), kind }
    }
}

/// Converts errors: those that match the pattern are usage errors, and the others runtime errors.
macro_rules! usage_errors {
    ($($error:ty: $usage:pat,)+) => {$(
        impl From<$error> for Failure {
            fn from(error: $error) -> Failure {
                if matches!(error, $usage) { Failure::usage(error) } else { Failure::running(error) }
            }
        }
    )+};
}

usage_errors! {
    AuditLogError: _,
    BackupError: BackupError::Invalid(_),
    CertError: CertError::Exists(_) | CertError::Unusable { .. } | CertError::Name(_),
    ChainError: ChainError::Io { .. },
    ClientError: ClientError::Url { .. } | ClientError::Tls(_),
    DevError: DevError::DataUnreadable { .. } | DevError::DataForeign(_) | DevError::DataLarger { .. }
        | DevError::OtherCluster(_) | DevError::Port { .. } | DevError::Listen(_) | DevError::Start(_),
    DrillError: DrillError::InvalidTarget(_),
    KeyError: _,
    ListenError: _,
    LogError: LogError::Filter(_),
    TransferError: TransferError::Invalid(_) | TransferError::NoMeridian { .. },
    WanError: _,
}

fn one_line(text: &impl fmt::Display) -> String {
    let text = text.to_string();
    text.split_whitespace().collect::<Vec<_>>().join(" ")
}

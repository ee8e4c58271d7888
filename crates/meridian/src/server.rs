//! The commands that run a process, `start` and `dev`, and the wiring of its node, proxy and telemetry.

pub(crate) mod dev;
pub(crate) mod run;
pub(crate) mod start;

use meridian_process::logging::LogError;
use meridian_server::{audit_log::AuditLogError, sockets::ListenError, wan::WanError};

use crate::failure::Failure;

impl From<LogError> for Failure {
    fn from(error: LogError) -> Failure {
        match error {
            LogError::Filter(_) => Failure::usage(error),
            LogError::Install(_) => Failure::running(error),
        }
    }
}

impl From<ListenError> for Failure {
    fn from(error: ListenError) -> Failure {
        Failure::usage(error)
    }
}

impl From<WanError> for Failure {
    fn from(error: WanError) -> Failure {
        Failure::usage(error)
    }
}

impl From<AuditLogError> for Failure {
    fn from(error: AuditLogError) -> Failure {
        Failure::usage(error)
    }
}

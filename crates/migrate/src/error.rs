//! The errors of a migration.

use std::{fmt, io, path::Path};

use meridian_admin::AdminError;
use meridian_client::ServerError;
use meridian_transfer::{FollowError, TransferError};

use crate::way_back::WayBackError;

/// Why a step of a migration has failed.
#[derive(Debug, thiserror::Error)]
pub enum MigrateError {
    /// The arguments, or the state of the migration, do not allow the command. Nothing was changed.
    #[error("{0}")]
    Invalid(String),
    /// The step was begun and has failed.
    #[error("{0}")]
    Failed(String),
    /// The process was asked to stop, or the command that asked for the step has ended.
    #[error("it was interrupted")]
    Interrupted,
    /// The source, or a shard, is unavailable or refuses a command.
    #[error(transparent)]
    Server(#[from] TransferError),
    /// The meta group is unavailable or refuses a change.
    #[error(transparent)]
    Admin(#[from] AdminError),
    /// The source's data cannot be written to the database.
    #[error(transparent)]
    Follow(#[from] FollowError),
    /// The database's changes cannot be written to the source.
    #[error(transparent)]
    WayBack(#[from] WayBackError),
}

impl From<ServerError> for MigrateError {
    fn from(error: ServerError) -> MigrateError {
        MigrateError::Server(error.into())
    }
}

impl MigrateError {
    pub(crate) fn invalid(reason: impl fmt::Display) -> MigrateError {
        MigrateError::Invalid(reason.to_string())
    }

    pub(crate) fn failed(reason: impl fmt::Display) -> MigrateError {
        MigrateError::Failed(reason.to_string())
    }

    pub(crate) fn server(address: impl fmt::Display, reason: impl fmt::Display) -> MigrateError {
        TransferError::Server { address: address.to_string(), reason: reason.to_string() }.into()
    }

    /// Converts the error of an operation on `path`.
    pub(crate) fn file(path: &Path) -> impl Fn(io::Error) -> MigrateError {
        move |cause| MigrateError::Failed(format!("{}: {cause}", path.display()))
    }

    /// Whether a later attempt may succeed without an operator.
    pub(crate) fn is_transient(&self) -> bool {
        match self {
            MigrateError::Server(_) => true,
            MigrateError::Admin(error) => !error.is_refusal(),
            MigrateError::Follow(error) => error.is_transient(),
            MigrateError::WayBack(error) => matches!(error, WayBackError::Unavailable(_)),
            MigrateError::Invalid(_) | MigrateError::Failed(_) | MigrateError::Interrupted => false,
        }
    }
}

pub(crate) type Result<T> = std::result::Result<T, MigrateError>;

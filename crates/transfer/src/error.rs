//! The errors of import and export.

use std::{fmt, io};

use meridian_client::ServerError;

/// Why an import or export failed, or is incomplete.
#[derive(Debug, thiserror::Error)]
pub enum TransferError {
    /// An option, a URL or a path cannot be used. No key was written.
    #[error("{0}")]
    Invalid(String),
    /// The target is not a meridian server, and [`crate::ImportOptions::meridian_only`] is set. No key was written.
    #[error("{address} is not a meridian server")]
    NoMeridian { address: String },
    /// The target refuses a numbered database that the import needs.
    #[error(
        "{0}; nothing was written. Choose a database with --source-db, and its place with a number in --to"
    )]
    TargetDatabase(Box<TransferError>),
    /// A file is damaged or cannot be read.
    #[error("{name}: {reason}")]
    Input { name: String, reason: String },
    /// The file of an export cannot be written.
    #[error("{name}: {cause}")]
    Output { name: String, cause: io::Error },
    /// A temporary file cannot be written.
    #[error("a temporary file in {}: {cause}; TMPDIR chooses the folder", std::env::temp_dir().display())]
    TemporaryFile { cause: io::Error },
    /// A server is unreachable or refuses a command, or its state makes the copy unreliable.
    #[error("{address}: {reason}")]
    Server { address: String, reason: String },
    /// A database cannot be copied out of the cluster.
    #[error(transparent)]
    Cluster(#[from] meridian_router::DatabaseExportError),
    /// All other data has arrived, but these keys have not.
    #[error("{count} keys were left out. The first is {first}")]
    KeysOmitted { count: usize, first: String },
    /// All keys have arrived, but other data has not, such as a library of functions.
    #[error("some data was left out: {0}")]
    DataOmitted(String),
}

impl From<ServerError> for TransferError {
    fn from(error: ServerError) -> TransferError {
        match error {
            ServerError::Invalid(reason) => TransferError::Invalid(reason),
            ServerError::Failed { address, reason } => TransferError::Server { address, reason },
        }
    }
}

impl TransferError {
    pub(crate) fn invalid(reason: impl fmt::Display) -> TransferError {
        TransferError::Invalid(reason.to_string())
    }

    pub(crate) fn input(name: &str, reason: impl fmt::Display) -> TransferError {
        TransferError::Input { name: name.to_owned(), reason: reason.to_string() }
    }

    pub(crate) fn server(address: impl fmt::Display, reason: impl fmt::Display) -> TransferError {
        TransferError::Server { address: address.to_string(), reason: reason.to_string() }
    }
}

//! Copies a database out of a cluster into a temporary RDB file.

use std::io::Write;

use meridian_router::{RdbStream, Router};
use meridian_topology::ListedDatabase;

use crate::{
    TransferError, TransferEvent, TransferReporter, VerifiedSnapshot,
    file::snapshot::{InputFile, no_room, temporary},
};

/// The maximum number of attempts. The copy restarts when a shard loses its leader.
const ATTEMPTS_MAX: u32 = 5;

impl VerifiedSnapshot {
    /// Copies a database as of one moment. The temporary file is written with blocking calls.
    ///
    /// # Errors
    /// If shards keep losing their leaders, or the temporary file cannot be written.
    #[meridian_rt::boxed(?Send)]
    pub async fn from_database(
        router: &Router,
        database: &ListedDatabase,
        reporter: &TransferReporter,
    ) -> Result<VerifiedSnapshot, TransferError> {
        let mut attempts = 1;
        loop {
            match copy(router, database, reporter).await {
                Err(TransferError::Cluster(error)) if attempts < ATTEMPTS_MAX => {
                    reporter(TransferEvent::Note(format!("{error}; the copy is retried")));
                    attempts += 1;
                }
                copied => return VerifiedSnapshot::own(copied?),
            }
        }
    }
}

async fn copy(
    router: &Router,
    database: &ListedDatabase,
    reporter: &TransferReporter,
) -> Result<InputFile, TransferError> {
    let mut file = temporary()?;
    let mut snapshot = RdbStream::begin(router, database.id).await?;
    while let Some(piece) = snapshot.next().await? {
        file.write_all(&piece).map_err(no_room)?;
        reporter(TransferEvent::Copied { done: snapshot.keys, total: database.estimated_size().keys });
    }
    Ok(InputFile::on_disk("the copy of the database", file))
}

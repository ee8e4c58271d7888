//! The source of an import: a checked file or a server.

use super::{
    compare::Clock,
    scan::{self, Scanned},
    server::Server,
    tls::TlsOptions,
    url::Url,
};
use crate::{
    failure::Failure,
    output,
    transfer::{
        Key, Omissions,
        open::open,
        snapshot::{Contents, Verified},
    },
};

/// A batch ends with the key that reaches so many keys or bytes.
const BATCH_KEYS: usize = 500;
const BATCH_BYTES: usize = 1 << 20;

pub(super) enum Source {
    File(Verified),
    Server(Box<Server>),
}

impl Source {
    /// Connects to the server of `url`, or else reads and checks the file `name`. Prints which.
    pub(super) fn open(url: Option<Url>, name: &str, tls: &TlsOptions) -> Result<Source, Failure> {
        let Some(url) = url else {
            output::note(&format!("source: {}", if name == "-" { "standard input" } else { name }));
            return open(name).map(Source::File);
        };
        let server = Server::connect(url, tls)?;
        output::note(&format!("source: {server}"));
        Ok(Source::Server(Box::new(server)))
    }

    /// The databases and functions of the source. Functions that it refuses to show are noted as left out.
    pub(super) fn contents(&mut self, omissions: &mut Omissions) -> Result<Contents, Failure> {
        match self {
            Source::File(file) => Ok(std::mem::take(&mut file.contents)),
            Source::Server(server) => {
                let mut contents = scan::contents(server)?;
                for node in server.masters() {
                    match scan::libraries(server, &node)? {
                        Ok(libraries) => contents.libraries.extend(libraries),
                        Err(refusal) => {
                            omissions.other(format!("functions, if the source has any: {refusal}"))
                        }
                    }
                }
                contents.libraries.sort();
                contents.libraries.dedup();
                Ok(contents)
            }
        }
    }

    /// Calls `take` with batches of keys of one numbered database each: of `only`, or of all.
    pub(super) fn each_batch(
        &mut self,
        only: Option<u64>,
        clock: Clock,
        omissions: &mut Omissions,
        mut take: impl FnMut(&[Key], &mut Omissions) -> Result<(), Failure>,
    ) -> Result<(), Failure> {
        let (mut batch, mut bytes) = (Vec::<Key>::new(), 0);
        let mut each = |scanned: Scanned| {
            match scanned {
                Err((db, name, reason)) => omissions.key(db, &name, reason),
                Ok(key) if only.is_some_and(|only| only != key.db) || omissions.has(&key) => {}
                Ok(key) => {
                    if batch.last().is_some_and(|last| {
                        last.db != key.db || batch.len() >= BATCH_KEYS || bytes >= BATCH_BYTES
                    }) {
                        take(&std::mem::take(&mut batch), omissions)?;
                        bytes = 0;
                    }
                    bytes += key.payload.len();
                    batch.push(key);
                }
            }
            Ok(())
        };
        match self {
            Source::File(file) => file.each_key(|key| each(Ok(key)))?,
            Source::Server(server) => {
                let mut databases = scan::contents(server)?.databases;
                databases.entry(0).or_default();
                for db in only.map_or(databases.into_keys().collect(), |only| vec![only]) {
                    scan::each_key(server, db, clock.0, &mut each)?;
                }
            }
        }
        if batch.is_empty() { Ok(()) } else { take(&batch, omissions) }
    }
}

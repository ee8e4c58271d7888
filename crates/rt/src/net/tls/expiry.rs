//! When the certificates expire that connections depend on: a process's own, its chain, its authorities, and those of clients.

use std::{collections::BTreeMap, io, path::Path, time::Duration};

use parking_lot::Mutex;
use rustls::pki_types::CertificateDer;
use x509_parser::certificate::X509Certificate;

use super::pem;
use crate::clock::{self, Instant};

const DAY_SECONDS: i64 = 24 * 3600;
/// A certificate is warned of when it is valid for fewer days.
pub const WARNING_DAYS: i64 = 14;
/// How many expiring certificates of clients are remembered.
const CLIENTS_MAX: usize = 100;
/// For how long after its last connection: a job that runs each night stays known.
const CLIENT_RETENTION: Duration = Duration::from_secs(25 * 3600);

/// The role of a certificate in a process.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Role {
    /// The process shows it.
    Own,
    /// It follows the process's own in the same file.
    Chain,
    /// The process accepts what it has signed.
    Authority,
    /// A client or an administrator has shown it.
    Client,
}

impl Role {
    /// Its name in metrics, in the log and in `meridian status`.
    pub fn as_str(self) -> &'static str {
        match self {
            Role::Own => "own",
            Role::Chain => "chain",
            Role::Authority => "authority",
            Role::Client => "client",
        }
    }
}

/// The end of a certificate's validity.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Expiry {
    /// Its role in the process.
    pub role: Role,
    /// Where it is; empty for that of a client.
    pub file: String,
    /// Its common name, or its whole subject if it has none.
    pub subject: String,
    /// In seconds since 1970.
    pub at: i64,
}

impl Expiry {
    fn of(role: Role, file: &Path, certificate: &X509Certificate<'_>) -> Expiry {
        let name = certificate.subject().iter_common_name().next().and_then(|name| name.as_str().ok());
        Expiry {
            role,
            file: file.display().to_string(),
            subject: name.map_or_else(|| certificate.subject().to_string(), str::to_owned),
            at: certificate.validity().not_after.timestamp(),
        }
    }

    /// Of all certificates of a file. If the first is the process's `Own`, the others are its `Chain`.
    pub(super) fn in_file(role: Role, file: &Path, all: &[CertificateDer<'_>]) -> io::Result<Vec<Expiry>> {
        let parsed = all.iter().map(|der| pem::parse(file, der)).collect::<io::Result<Vec<_>>>()?;
        // An authority that was issued again, with the same name and key, lasts as long as its newest certificate.
        let is_superseded = |one: &X509Certificate<'_>| {
            parsed.iter().any(|other| {
                (other.subject(), other.public_key()) == (one.subject(), one.public_key())
                    && other.validity().not_after > one.validity().not_after
            })
        };
        let expiries = parsed.iter().enumerate().filter_map(|(index, one)| match role {
            Role::Authority if is_superseded(one) => None,
            Role::Own if index > 0 => Some(Expiry::of(Role::Chain, file, one)),
            role => Some(Expiry::of(role, file, one)),
        });
        Ok(expiries.collect())
    }

    /// Whole days that are left; negative once it has expired.
    pub fn days_left(&self) -> i64 {
        let now = i64::try_from(clock::wall_ms() / 1000).unwrap_or(i64::MAX);
        self.at.saturating_sub(now).div_euclid(DAY_SECONDS)
    }

    /// Whether it is time to warn of it.
    pub fn is_near(&self) -> bool {
        self.days_left() < WARNING_DAYS
    }
}

/// The certificates that clients have shown lately and that expire soon, by subject.
#[derive(Debug, Default)]
pub(super) struct Clients(Mutex<BTreeMap<String, (Expiry, Instant)>>);

impl Clients {
    /// Notes the verified certificate of a new connection. A renewed one takes the place of the one with its subject.
    pub(super) fn note(&self, der: &[u8]) {
        let Ok((_, certificate)) = x509_parser::parse_x509_certificate(der) else { return };
        let expiry = Expiry::of(Role::Client, Path::new(""), &certificate);
        let mut known = self.0.lock();
        if !expiry.is_near() {
            known.remove(&expiry.subject);
        } else if known.len() < CLIENTS_MAX || known.contains_key(&expiry.subject) {
            known.insert(expiry.subject.clone(), (expiry, Instant::now()));
        }
    }

    pub(super) fn expiries(&self) -> Vec<Expiry> {
        let mut known = self.0.lock();
        known.retain(|_, (_, seen)| seen.elapsed() < CLIENT_RETENTION);
        known.values().map(|(expiry, _)| expiry.clone()).collect()
    }
}

//! Tracks the expiry of certificates: a process's own, its chain, its authorities, and those of its clients.

use std::{collections::BTreeMap, io, path::Path, time::Duration};

use parking_lot::Mutex;
use rustls::pki_types::CertificateDer;
use x509_parser::certificate::X509Certificate;

use super::pem;
use crate::clock::{self, Instant};

const DAY_SECONDS: i64 = 24 * 3600;
/// The maximum number of expiring client certificates that are tracked.
const CLIENTS_MAX: usize = 100;
/// How long a client certificate is tracked after its last connection. Long enough to cover a nightly job.
const CLIENT_RETENTION: Duration = Duration::from_secs(25 * 3600);

/// No credential causes a warning earlier than this before its expiry.
pub const WARNING_DAYS_MAX: i64 = 60;

/// With how many days left a credential of this lifetime causes a warning. A certificate of 90 days is usually renewed with 30
/// left, and must cause none until then.
pub fn warning_days(lifetime_days: i64) -> i64 {
    (lifetime_days / 6).clamp(14, WARNING_DAYS_MAX)
}

/// The role of a certificate in a process.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, strum::IntoStaticStr)]
#[strum(serialize_all = "lowercase", const_into_str)]
pub enum CertificateRole {
    /// The certificate that the process presents.
    Own,
    /// An intermediate certificate, which follows the process's own in the same file.
    Chain,
    /// An authority that the process trusts.
    Authority,
    /// A certificate that a client or an administrator has presented.
    Client,
}

/// The end of a certificate's validity.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Expiry {
    /// Its role in the process.
    pub role: CertificateRole,
    /// The path of its file; empty for a client's certificate.
    pub file: String,
    /// Its common name, or its whole subject if it has none.
    pub subject: String,
    /// The expiry, as a Unix time in seconds.
    pub at: i64,
    lifetime_days: i64,
}

impl Expiry {
    fn of(role: CertificateRole, file: &Path, certificate: &X509Certificate<'_>) -> Expiry {
        let name = certificate.subject().iter_common_name().next().and_then(|name| name.as_str().ok());
        Expiry {
            role,
            file: file.display().to_string(),
            subject: name.map_or_else(|| certificate.subject().to_string(), str::to_owned),
            at: certificate.validity().not_after.timestamp(),
            lifetime_days: (certificate.validity().not_after.timestamp()
                - certificate.validity().not_before.timestamp())
                / DAY_SECONDS,
        }
    }

    /// The expiries of the certificates in a file. With the role `Own`, all but the first get the role `Chain`.
    pub(super) fn in_file(
        role: CertificateRole,
        file: &Path,
        all: &[CertificateDer<'_>],
    ) -> io::Result<Vec<Expiry>> {
        let parsed = all.iter().map(|der| pem::parse(file, der)).collect::<io::Result<Vec<_>>>()?;
        // An authority that was reissued with the same name and key lasts as long as its newest certificate.
        let is_superseded = |one: &X509Certificate<'_>| {
            parsed.iter().any(|other| {
                (other.subject(), other.public_key()) == (one.subject(), one.public_key())
                    && other.validity().not_after > one.validity().not_after
            })
        };
        let expiries = parsed.iter().enumerate().filter_map(|(index, one)| match role {
            CertificateRole::Authority if is_superseded(one) => None,
            CertificateRole::Own if index > 0 => Some(Expiry::of(CertificateRole::Chain, file, one)),
            role => Some(Expiry::of(role, file, one)),
        });
        Ok(expiries.collect())
    }

    /// Whole days until the expiry; negative once it has passed.
    pub fn days_left(&self) -> i64 {
        let now = i64::try_from(clock::wall_ms() / 1000).unwrap_or(i64::MAX);
        self.at.saturating_sub(now).div_euclid(DAY_SECONDS)
    }

    /// Whether the expiry is close enough for a warning.
    pub fn is_near(&self) -> bool {
        self.days_left() < warning_days(self.lifetime_days)
    }
}

/// Recently presented client certificates that expire soon, by subject.
#[derive(Debug, Default)]
pub(super) struct Clients(Mutex<BTreeMap<String, (Expiry, Instant)>>);

impl Clients {
    /// Records the verified certificate of a new connection. A renewed certificate supersedes the entry with its
    /// subject.
    pub(super) fn note(&self, der: &[u8]) {
        let Ok((_, certificate)) = x509_parser::parse_x509_certificate(der) else { return };
        let expiry = Expiry::of(CertificateRole::Client, Path::new(""), &certificate);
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

//! The warnings of `meridian status` about certificates that expire.

use meridian_proto::admin::StatusResponse;
use meridian_rt::{clock, net::tls::WARNING_DAYS};
use serde::Serialize;

/// A certificate that expires soon.
#[derive(Debug, Serialize)]
pub(super) struct CertificateView {
    /// `own`, `chain`, `authority` or `client`.
    role: String,
    /// Empty for that of a client.
    file: String,
    subject: String,
    /// Negative once it has expired.
    days: i64,
}

impl CertificateView {
    /// Those that a node reports, the earliest first.
    pub(super) fn all(status: &StatusResponse) -> Vec<CertificateView> {
        let all = status.expiring_certificates.iter().map(|one| CertificateView {
            role: one.role.clone(),
            file: one.file.clone(),
            subject: one.subject.clone(),
            days: days_until(one.expires_s),
        });
        all.collect()
    }
}

/// Whole days until a time in seconds since 1970; negative once it has passed.
pub(super) fn days_until(seconds: i64) -> i64 {
    let now = i64::try_from(clock::wall_ms() / 1000).unwrap_or(i64::MAX);
    seconds.saturating_sub(now).div_euclid(24 * 3600)
}

/// The suffix of a node's state. One of an earlier version reports only `own_days`, of its `node_cert`.
pub(super) fn warning(expiring: &[CertificateView], own_days: Option<i64>) -> Option<String> {
    let days = expiring.first().map(|first| first.days).or(own_days.filter(|days| *days < WARNING_DAYS))?;
    let when = match days {
        ..0 => "expired".to_owned(),
        0 => "expires today".to_owned(),
        _ => format!("expires in {days}d"),
    };
    let which = expiring.first().map(|CertificateView { role, file, subject, .. }| {
        let name = if file.is_empty() { format!("{role} {subject}") } else { file.clone() };
        match expiring.len() - 1 {
            0 => format!(" ({name})"),
            more => format!(" ({name} and {more} more)"),
        }
    });
    Some(format!(", certificate {when}{}", which.unwrap_or_default()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_certificate_is_shown_with_its_days() {
        assert_eq!(
            [-1, 0, 13, 14].map(|days| warning(&[], Some(days)).unwrap_or_default()),
            [", certificate expired", ", certificate expires today", ", certificate expires in 13d", ""]
        );
        let client =
            CertificateView { role: "client".into(), file: String::new(), subject: "app".into(), days: 2 };
        assert_eq!(warning(&[client], Some(300)).unwrap(), ", certificate expires in 2d (client app)");
    }
}

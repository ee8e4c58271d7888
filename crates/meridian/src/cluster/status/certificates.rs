//! Formats the warnings of `meridian status` about expiring certificates.

use meridian_admin::status::CertificateExpiry;
use meridian_rt::net::tls::WARNING_DAYS;

/// Returns the expiry warning to append to a node's state, if one is due. Nodes of older versions report only
/// `own_days`, the days until their `node_cert` expires.
pub(super) fn warning(expiring: &[CertificateExpiry], own_days: Option<i64>) -> Option<String> {
    let days = expiring.first().map(|first| first.days).or(own_days.filter(|days| *days < WARNING_DAYS))?;
    let when = match days {
        ..0 => "expired".to_owned(),
        0 => "expires today".to_owned(),
        _ => format!("expires in {days}d"),
    };
    let which = expiring.first().map(|CertificateExpiry { role, file, subject, .. }| {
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
            CertificateExpiry { role: "client".into(), file: String::new(), subject: "app".into(), days: 2 };
        assert_eq!(warning(&[client], Some(300)).unwrap(), ", certificate expires in 2d (client app)");
    }
}

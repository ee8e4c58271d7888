//! Formats the warnings of `meridian status` about expiring certificates.

use meridian_admin::status::CertificateExpiry;

/// Returns the expiry warning to append to a node's state, if one is due.
pub(super) fn warning(expiring: &[CertificateExpiry]) -> Option<String> {
    let (CertificateExpiry { role, file, subject, days }, others) = expiring.split_first()?;
    let when = match days {
        ..0 => "expired".to_owned(),
        0 => "expires today".to_owned(),
        _ => format!("expires in {days}d"),
    };
    let name = if file.is_empty() { format!("{role} {subject}") } else { file.clone() };
    Some(match others.len() {
        0 => format!(", certificate {when} ({name})"),
        more => format!(", certificate {when} ({name} and {more} more)"),
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_certificate_is_shown_with_its_days() {
        let client = |days| CertificateExpiry {
            role: "client".into(),
            file: String::new(),
            subject: "app".into(),
            days,
        };
        assert_eq!(warning(&[]), None);
        assert_eq!(warning(&[client(-1)]).unwrap(), ", certificate expired (client app)");
        assert_eq!(warning(&[client(0)]).unwrap(), ", certificate expires today (client app)");
        assert_eq!(
            warning(&[client(2), client(13)]).unwrap(),
            ", certificate expires in 2d (client app and 1 more)"
        );
    }
}

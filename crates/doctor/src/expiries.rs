//! The check of all credentials that expire: certificates, the tokens of administrators, and the tokens that applications use.

use std::collections::BTreeMap;

use futures_util::future::try_join_all;
use meridian_rt::{clock::wall_ms, net::tls::warning_days};
use meridian_topology::units::counted;
use meridian_topology::{ClusterMap, Database, DatabaseId, Dependent, ListedDatabase, Token};

use super::{
    Evidence, Finding, QUERY_TIMEOUT,
    Severity::{Critical, Warning},
};
use meridian_admin::{AdminError, ClusterClient, credentials::format_time, status::NodeSummary};

/// The remedy for a certificate.
pub const RENEW_CERTIFICATES: &str = "run `meridian setup` beside its folder, and the lines that it prints. Without that folder, \
                                      use `meridian cert renew` and replace the file. No restart is needed";
const DAY_MS: u64 = 86_400_000;
/// A certificate that expires within this many days is critical.
const URGENT_DAYS: i64 = 3;
/// A token is in use for so long after its last command, which covers a nightly job. It is reported for as long after its expiry.
const IN_USE_MS: u64 = 25 * 3_600_000;
/// The last use is known only to within a few minutes.
const IN_USE_MS_MIN: u64 = 5 * 60_000;
/// The uses of more databases are listed all at once.
const SINGLE_QUERIES_MAX: usize = 16;

/// The expiry of a token, if that is near or has just passed.
fn near_expiry(token: &Token, now_ms: u64) -> Option<u64> {
    let expires_ms = token.expires_ms?;
    let lifetime_days = expires_ms.saturating_sub(token.created_ms.unwrap_or(0)) / DAY_MS;
    let warned_ms = warning_days(lifetime_days.cast_signed()).unsigned_abs() * DAY_MS;
    (expires_ms.saturating_sub(warned_ms)..expires_ms.saturating_add(IN_USE_MS))
        .contains(&now_ms)
        .then_some(expires_ms)
}

/// Whether an application will probably meet the expiry: the token has not been idle for longer than it has left.
fn is_in_use(last_used_ms: u64, expires_ms: u64, now_ms: u64) -> bool {
    let at_ms = now_ms.min(expires_ms);
    at_ms.saturating_sub(last_used_ms) < (expires_ms - at_ms).clamp(IN_USE_MS_MIN, IN_USE_MS)
}

/// The users with a near expiry, and its time. Those that end with their creator, such as the console's, are meant to expire.
fn expiring_users<'m>(
    map: &'m ClusterMap,
    (id, database): (DatabaseId, &'m Database),
    now_ms: u64,
) -> impl Iterator<Item = (u64, &'m [u8], &'m Token)> {
    let near = database
        .users
        .iter()
        .filter_map(move |(name, user)| Some((near_expiry(&user.token, now_ms)?, &name[..], &user.token)));
    near.filter(move |(_, name, _)| !map.dependents.contains_key(&Dependent::User(id, name.to_vec())))
}

/// The databases that have a token with a near expiry, with the last uses of their tokens.
pub(crate) async fn with_expiring_tokens(
    admin: &ClusterClient,
    map: &ClusterMap,
) -> Result<Vec<ListedDatabase>, AdminError> {
    let now_ms = wall_ms();
    let existing = map.databases.iter().filter(|(_, database)| !database.dropped);
    let expiring =
        existing.filter(|(id, database)| expiring_users(map, (**id, database), now_ms).next().is_some());
    let mut names: Vec<Option<&str>> = expiring.map(|(_, database)| Some(&database.name[..])).collect();
    if names.len() > SINGLE_QUERIES_MAX {
        names = vec![None];
    }
    let listed = try_join_all(names.into_iter().map(|name| admin.list_databases(name)));
    let late = |_| AdminError::Unknown("the meta leader does not answer".to_owned());
    Ok(tokio::time::timeout(QUERY_TIMEOUT, listed).await.map_err(late)??.into_iter().flatten().collect())
}

pub(crate) fn check(
    evidence: &Evidence<'_>,
    listed: Result<Vec<ListedDatabase>, AdminError>,
) -> Vec<Finding> {
    let map = &evidence.poll.map;
    let now_ms = wall_ms();
    let mut findings: Vec<Finding> = evidence.status.nodes.iter().filter_map(certificate).collect();
    findings.extend(administrators(map, now_ms));
    match listed {
        Ok(listed) => findings.extend(listed.iter().filter_map(|listed| application(map, listed, now_ms))),
        Err(error) => {
            let text = format!("the use of tokens that expire soon is unknown: {error}");
            findings.push(Finding::new("unchecked", Warning, "tokens", text, "run the check again"));
        }
    }
    findings
}

fn certificate(node: &NodeSummary) -> Option<Finding> {
    let first = node.expiring_certificates.iter().min_by_key(|certificate| certificate.days)?;
    let when = if first.days < 0 {
        "has expired".to_owned()
    } else {
        format!("expires in {}", counted(first.days, "day"))
    };
    let file = if first.file.is_empty() { String::new() } else { format!(" in {}", first.file) };
    let text = format!("the certificate \"{}\" ({}){file} {when}", first.subject, first.role);
    let severity = if first.days < URGENT_DAYS { Critical } else { Warning };
    // No certificate outlasts its CA.
    let remedy =
        if node.expiring_certificates.iter().any(|one| one.role == "authority" && one.days <= first.days) {
            "replace the CA: `meridian setup --new-ca` prints the steps for a cluster from `meridian setup`"
        } else {
            RENEW_CERTIFICATES
        };
    Some(Finding::of_nodes("expiring_certificate", severity, &[node.id], text, remedy))
}

fn when(expires_ms: u64, now_ms: u64) -> String {
    format!("{} at {}", if expires_ms <= now_ms { "has expired" } else { "expires" }, format_time(expires_ms))
}

/// The use of these tokens is not recorded, so those that were made for a few days are left out.
fn administrators(map: &ClusterMap, now_ms: u64) -> Vec<Finding> {
    let tokens: &BTreeMap<_, _> = &map.administrators.tokens;
    let findings = tokens.iter().filter_map(|(name, known)| {
        let expires_ms = near_expiry(&known.token, now_ms)?;
        let was_near_at_once = near_expiry(&known.token, known.token.created_ms.unwrap_or(0)).is_some();
        let text = format!("the token with the role {} {}", known.role, when(expires_ms, now_ms));
        let remedy = format!(
            "create another with `meridian admin token create`, and then run `meridian admin token revoke {name}`"
        );
        (!was_near_at_once).then(|| Finding::new("expiring_token", Warning, format!("administrator {name}"), text, remedy))
    });
    findings.collect()
}

fn application(map: &ClusterMap, listed: &ListedDatabase, now_ms: u64) -> Option<Finding> {
    let used = expiring_users(map, (listed.id, &listed.database), now_ms).filter(|(expires_ms, name, _)| {
        listed.last_used_ms.get(*name).is_some_and(|used_ms| is_in_use(*used_ms, *expires_ms, now_ms))
    });
    let (expires_ms, id, token) = used.min_by_key(|(expires_ms, ..)| *expires_ms)?;
    let name = &listed.database.name;
    let label = if token.label.is_empty() { String::new() } else { format!(" ({:?})", token.label) };
    let text = format!("the token {}{label} is in use, and {}", id.escape_ascii(), when(expires_ms, now_ms));
    let remedy =
        format!("deploy the application with new tokens, from `meridian db env {name}` unless you have them");
    let severity = if expires_ms <= now_ms { Critical } else { Warning };
    Some(Finding::of_database("expiring_token", severity, name, text, remedy))
}

#[cfg(test)]
mod tests {
    use super::*;

    const HOUR_MS: u64 = 3_600_000;

    #[test]
    fn a_longer_life_gets_an_earlier_warning() {
        for (days, warned_days) in [(30, 14), (90, 15), (365, 60)] {
            let token = Token { created_ms: Some(0), expires_ms: Some(days * DAY_MS), ..Token::default() };
            let is_near = |now_ms| near_expiry(&token, now_ms).is_some();
            let begin_ms = (days - warned_days) * DAY_MS;
            assert_eq!(
                [begin_ms - 1, begin_ms, (days + 1) * DAY_MS, (days + 2) * DAY_MS].map(is_near),
                [false, true, true, false]
            );
        }
    }

    #[test]
    fn a_nightly_job_is_a_use_and_an_application_that_has_moved_is_none() {
        let expires_ms = 100 * DAY_MS;
        let in_use =
            |idle_ms, left_ms| is_in_use(expires_ms - left_ms - idle_ms, expires_ms, expires_ms - left_ms);
        assert!(in_use(24 * HOUR_MS, 10 * DAY_MS) && !in_use(26 * HOUR_MS, 10 * DAY_MS));
        assert!(in_use(60_000, 1) && !in_use(HOUR_MS, HOUR_MS / 2));
        let has_met_it = |idle_ms| is_in_use(expires_ms - idle_ms, expires_ms, expires_ms + HOUR_MS);
        assert!(has_met_it(60_000) && !has_met_it(HOUR_MS));
    }
}

//! Keeps a source that has lost its data, as in a restart without persistence, from emptying the only other copy.

use std::collections::BTreeMap;

use meridian_client::{RoutedRequest, ServerAddress, ServerClient, info_field};
use meridian_resp::Value;
use meridian_transfer::server::key_counts;

use crate::error::{MigrateError, Result};

/// A field of INFO at each master, which `read` takes from the text of `section`.
fn of_masters<T>(
    client: &mut ServerClient,
    section: &str,
    read: impl Fn(&str) -> T,
) -> Result<BTreeMap<ServerAddress, T>> {
    let masters = client.masters();
    let of_master =
        |master| match client.call(0, RoutedRequest::at(&master, &[b"INFO", section.as_bytes()]))? {
            Value::Error(refusal) => Err(MigrateError::server(master, format!("INFO: {refusal}"))),
            info => Ok((master, read(info.as_str().unwrap_or_default()))),
        };
    masters.into_iter().map(of_master).collect()
}

/// The id of each master's process. It is empty at a service that reports none.
pub(crate) fn run_ids(client: &mut ServerClient) -> Result<BTreeMap<ServerAddress, String>> {
    of_masters(client, "server", |info| info_field(info, "run_id").unwrap_or_default().to_owned())
}

/// Checks that the keys of the database, `copied` in all, may be replaced by those of the masters that are new.
///
/// # Errors
/// If one of them seems to have lost more than half of its keys.
pub(crate) fn check_no_loss(
    client: &mut ServerClient,
    copied: u64,
    is_new: impl Fn(&ServerAddress) -> bool,
) -> Result<()> {
    let counts =
        of_masters(client, "keyspace", |info| key_counts(info).map(|count| count.keys).sum::<u64>())?;
    let total = counts.values().sum();
    let mut suspects = counts.iter().filter(|(master, _)| counts.len() == 1 || is_new(master));
    match suspects.find(|(_, own)| has_lost(copied, total, **own, counts.len() as u64)) {
        None => Ok(()),
        Some((master, _)) => Err(MigrateError::failed(format!(
            "{master} may have lost its data: the source has {total} keys, and the database {copied}, which are kept. \
             Restore the source, or replace them with --resync, or keep them with `meridian migrate finish --abandon`"
        ))),
    }
}

/// The other masters are assumed to be equal to their copies, apart from a lag that is small beside a master's share.
fn has_lost(copied: u64, total: u64, own: u64, masters: u64) -> bool {
    let missing = copied.saturating_sub(total);
    missing > own && missing * masters * 4 >= copied
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_master_may_lack_up_to_half_of_its_keys() {
        assert!(has_lost(1, 0, 0, 1) && has_lost(1000, 499, 499, 1) && has_lost(900, 600, 0, 3));
        assert!(!has_lost(0, 0, 0, 1) && !has_lost(1000, 500, 500, 1) && !has_lost(900, 890, 0, 3));
    }
}

//! Transfers neither create nor destroy money, and overdraw no account.

use super::Violation;

/// Accounts begin at 0, and may fall so far below.
pub(crate) const OVERDRAFT: i64 = 100;

/// Judges one atomic read of all `accounts`.
pub(crate) fn judge(balances: &[i64], accounts: usize) -> Result<(), Violation> {
    let is_covered = balances.iter().all(|balance| *balance >= -OVERDRAFT);
    if balances.len() == accounts && balances.iter().sum::<i64>() == 0 && is_covered {
        return Ok(());
    }
    Err(Violation::new("the bank's total is exact", format!("the balances are {balances:?}")))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn half_a_transfer_an_overdraft_and_a_short_reply_are_found() {
        assert_eq!(judge(&[-100, 30, 70], 3), Ok(()));
        for balances in [&[-100, 30, 0][..], &[-101, 31, 70], &[]] {
            assert!(judge(balances, 3).is_err(), "{balances:?}");
        }
    }
}

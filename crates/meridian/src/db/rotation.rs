//! `meridian db rotate`: chooses the credentials that new ones replace, and when they end.

use meridian_admin::credentials::{format_time, token_details};
use meridian_topology::{DEFAULT_USER, Database, DatabaseId, ListedDatabase, User, UserChange};

use crate::{config::DurationSetting, consent::Consent, failure::Failure, output};

#[derive(Debug, clap::Args)]
pub(super) struct Rotation {
    /// Let the old credentials work for this long, such as 1h, so that the application can be redeployed
    #[arg(long, value_name = "DURATION")]
    grace: Option<DurationSetting>,
    /// Replace only the credentials that have the same --label
    #[arg(long, requires = "label")]
    only: bool,
    #[command(flatten)]
    consent: Consent,
}

impl Rotation {
    /// The changes that end the old credentials, each of which it names. It asks before it ends one that does
    /// not have the new ones' `label`.
    ///
    /// # Errors
    /// Fails if the grace period is out of range, `--only` finds nothing, or the answer is no.
    pub(super) fn changes(&self, found: &ListedDatabase, label: &str) -> Result<Vec<UserChange>, Failure> {
        let grace = self.grace.map(|grace| grace.0).filter(|grace| !grace.is_zero());
        let ends_ms = token_details("", grace).map_err(Failure::usage)?.expires_ms;
        // The user `default` of the default database holds the cluster's password, so rotation keeps it.
        let stays = |name: &[u8], user: &User| {
            found.id == DatabaseId::DEFAULT && name == DEFAULT_USER || self.only && user.token.label != label
        };
        let ended: Vec<_> = found.database.users.iter().filter(|(name, user)| !stays(name, user)).collect();
        if self.only && ended.is_empty() {
            return Err(Failure::usage(format!("--only: no credential has the label {label:?}")));
        }
        for (name, user) in &ended {
            let own_ms = ends_ms.map(|ends_ms| ends_ms.min(user.token.expires_ms.unwrap_or(u64::MAX)));
            let when =
                own_ms.map_or_else(|| "now".to_owned(), |own_ms| format!("at {}", format_time(own_ms)));
            let label = Some(&user.token.label).filter(|label| !label.is_empty());
            let label = label.map(|label| format!(" ({label:?})")).unwrap_or_default();
            output::note(&format!("{}{label} ends {when}", name.escape_ascii()));
        }
        let names: Vec<&[u8]> = ended.iter().map(|(name, _)| &name[..]).collect();
        let has_created_users = note_created_users(&found.database, &names);
        // Without a label, nothing tells whose a credential is.
        if has_created_users || ended.iter().any(|(_, user)| label.is_empty() || user.token.label != label) {
            self.consent.confirm("the rotation ends these credentials, which other applications may use")?;
        }
        let change = |(name, user): (&Vec<u8>, &User)| match ends_ms {
            Some(ends_ms) if !user.token.has_expired(meridian_rt::clock::wall_ms()) => {
                UserChange::expiry(name, user, ends_ms)
            }
            _ => UserChange::removal(name, user),
        };
        Ok(ended.into_iter().map(change).collect())
    }
}

/// Names the further users that end with the users `ended`, and returns whether there are any.
pub(super) fn note_created_users(database: &Database, ended: &[&[u8]]) -> bool {
    let mut has_any = false;
    for creator in ended {
        for name in database.users_created_by(creator).iter().filter(|name| !ended.contains(&&name[..])) {
            output::note(&format!(
                "{} ends with its creator {}",
                name.escape_ascii(),
                creator.escape_ascii()
            ));
            has_any = true;
        }
    }
    has_any
}

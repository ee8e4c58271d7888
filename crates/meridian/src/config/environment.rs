//! Rejects environment variables that are misspelt settings.
//!
//! Other software may also use the `MERIDIAN_` prefix (tests set such variables, and orchestrators generate them), so
//! a variable that resembles no setting is ignored.

use super::ENVIRONMENT_PREFIX;
use crate::failure::Failure;

/// Variables that `start` reads although they are not settings, in lower case and without the prefix.
const NON_SETTING_VARIABLES: [&str; 1] = ["config"];
/// Names of at least this length count as misspelt within an edit distance of two, shorter names within one.
const LONG_NAME_LEN: usize = 7;

/// Returns the names of all environment variables, skipping names that are not valid Unicode.
pub(super) fn names() -> impl Iterator<Item = String> {
    std::env::vars_os().filter_map(|(name, _)| name.into_string().ok())
}

/// Returns the variables that correspond to one of the settings in `keys`, sorted.
pub(super) fn settings(variables: impl Iterator<Item = String>, keys: &[String]) -> Vec<String> {
    let is_setting = |name: &String| {
        let key = name.strip_prefix(ENVIRONMENT_PREFIX).map(str::to_ascii_lowercase);
        key.is_some_and(|key| keys.contains(&key))
    };
    let mut names: Vec<String> = variables.filter(is_setting).collect();
    names.sort_unstable();
    names
}

/// Fails on the first variable whose name is a near miss of one of the settings in `keys`.
pub(super) fn check(variables: impl Iterator<Item = String>, keys: &[String]) -> Result<(), Failure> {
    let known: Vec<&str> = keys.iter().map(String::as_str).chain(NON_SETTING_VARIABLES).collect();
    let mut names: Vec<String> = variables.filter(|name| name.starts_with(ENVIRONMENT_PREFIX)).collect();
    names.sort_unstable();
    for name in names {
        let key = name[ENVIRONMENT_PREFIX.len()..].to_ascii_lowercase();
        if known.contains(&key.as_str()) {
            continue;
        }
        if let Some(meant) = meant(&key, &known) {
            let meant = meant.to_ascii_uppercase();
            return Err(Failure::usage(format!(
                "environment variable {name}: there is no such setting; did you mean `{ENVIRONMENT_PREFIX}{meant}`?"
            )));
        }
    }
    Ok(())
}

fn meant<'a>(key: &str, known: &[&'a str]) -> Option<&'a str> {
    let differ = |candidate: &&str| strsim::osa_distance(key, candidate);
    let nearest = known.iter().copied().min_by_key(differ)?;
    let allowed = if key.len() < LONG_NAME_LEN { 1 } else { 2 };
    (differ(&nearest) <= allowed).then_some(nearest)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_misspelt_setting_is_refused_and_unrelated_variables_are_ignored() {
        let keys: Vec<String> = super::super::keys();
        let check =
            |name: &str| check([name.to_owned()].into_iter(), &keys).err().map(|error| error.to_string());
        for (wrong, right) in [
            ("MERIDIAN_CLIENT_LISEN", "MERIDIAN_CLIENT_LISTEN"),
            ("MERIDIAN_MAXCLIENTS", "MERIDIAN_MAX_CLIENTS"),
            ("MERIDIAN_REGOIN", "MERIDIAN_REGION"),
            ("MERIDIAN_LOGS", "MERIDIAN_LOG"),
            ("MERIDIAN_CONFG", "MERIDIAN_CONFIG"),
        ] {
            let said = check(wrong).unwrap_or_default();
            assert!(said.contains(wrong) && said.contains(&format!("`{right}`")), "{wrong}: {said}");
        }
        let others =
            ["BIN", "BLESS", "SEEDS", "PORT", "SERVICE_HOST", "PORT_6379_TCP_ADDR", "LISTEN", "CONFIG"];
        for name in others {
            assert_eq!(check(&format!("MERIDIAN_{name}")), None);
        }
        assert_eq!(check("MERIDIEN_LISTEN"), None);
    }
}

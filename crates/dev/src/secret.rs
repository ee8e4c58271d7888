//! Stores the random secret behind the HTTP tokens of `meridian dev`, which keeps them stable across runs and private
//! to the user.

use std::{
    env, fs,
    io::{self, Write},
    os::unix::fs::DirBuilderExt,
    path::{Path, PathBuf},
};

use meridian_rt::random;
use tempfile::NamedTempFile;

const FILE: &str = "rest-secret";

/// Loads the secret from `data`, or without `data` from the user's state directory, creating it on the first start. If
/// it cannot be stored, every run gets a new one.
pub(super) fn secret(data: Option<&Path>) -> String {
    let directory = data.map(Path::to_owned).or_else(of_user);
    match directory.map(|directory| kept(&directory).map_err(|error| (directory, error))) {
        Some(Ok(secret)) => return secret,
        Some(Err((directory, error))) => {
            let directory = directory.display();
            tracing::info!(%directory, %error, "the HTTP tokens are valid for this run only");
        }
        None => tracing::info!("the HTTP tokens are valid for this run only: HOME is not set"),
    }
    drawn()
}

/// meridian's directory in the user's XDG state directory.
fn of_user() -> Option<PathBuf> {
    let absolute = |name: &str| env::var_os(name).map(PathBuf::from).filter(|path| path.is_absolute());
    let state = absolute("XDG_STATE_HOME").or_else(|| Some(absolute("HOME")?.join(".local/state")))?;
    Some(state.join("meridian"))
}

/// Reads the secret in `directory`, creating the directory and the secret if necessary.
fn kept(directory: &Path) -> io::Result<String> {
    let path = directory.join(FILE);
    match fs::read_to_string(&path) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => {}
        read => return checked(read?),
    }
    fs::DirBuilder::new().recursive(true).mode(0o700).create(directory)?;
    // Only the owner can read a temporary file. It is renamed once complete, because another process may be starting
    // concurrently.
    let mut file = NamedTempFile::new_in(directory)?;
    let secret = drawn();
    writeln!(file, "{secret}")?;
    match file.persist_noclobber(&path) {
        Ok(_) => Ok(secret),
        Err(error) if error.error.kind() == io::ErrorKind::AlreadyExists => {
            checked(fs::read_to_string(&path)?)
        }
        Err(error) => Err(error.error),
    }
}

/// Trims a stored secret, and rejects one that is short enough to be guessed.
fn checked(text: String) -> io::Result<String> {
    match text.trim() {
        secret if secret.len() >= 32 => Ok(secret.to_owned()),
        _ => Err(io::Error::new(io::ErrorKind::InvalidData, format!("{FILE} has fewer than 32 characters"))),
    }
}

fn drawn() -> String {
    format!("{:032x}", random::next_u128())
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::PermissionsExt;

    use super::*;

    #[test]
    fn a_secret_is_kept_for_its_owner_only() {
        let parent = tempfile::tempdir().unwrap();
        let [own, other] = ["a/b", "c"].map(|name| parent.path().join(name));
        let secret = kept(&own).unwrap();
        assert_eq!((secret.len(), kept(&own).unwrap()), (32, secret.clone()));
        assert_ne!(kept(&other).unwrap(), secret);
        assert_eq!(fs::metadata(own.join(FILE)).unwrap().permissions().mode() & 0o777, 0o600);
        fs::write(own.join(FILE), "\n").unwrap();
        assert_eq!(kept(&own).unwrap_err().kind(), io::ErrorKind::InvalidData);
    }
}

//! Reads the password and the cluster secret from files, and keeps all secrets out of printed settings and the process list.

use std::{
    ffi::OsString,
    io::{self, BufRead, Read},
};

use meridian_security::secret_file::{CLUSTER_SECRET_MIN, SecretFile, comment_warning, secrets_in};

use super::{Config, ENVIRONMENT_PREFIX, StartupSettings};
use crate::{failure::Failure, output};

/// The file name that selects standard input.
const STANDARD_INPUT: &str = "-";
/// The placeholder that is printed instead of a secret.
const HIDDEN: &str = "(hidden)";
/// The most bytes of a password that are read from standard input. [`SecretFile`] has a lower limit, so a
/// truncated line is refused.
const LINE_BYTES_MAX: u64 = 1 << 20;

/// Clears both forms of a secret (inline and file) in `weaker` if `given` has either form, so that sources of
/// different precedence do not conflict.
pub(super) fn prefer(given: &StartupSettings, weaker: &mut StartupSettings) {
    let says = |text: &Option<String>| text.as_ref().is_some_and(|text| !text.is_empty());
    if says(&given.password) || says(&given.password_file) {
        (weaker.password, weaker.password_file) = (None, None);
    }
    if says(&given.cluster_secret) || says(&given.cluster_secret_file) {
        (weaker.cluster_secret, weaker.cluster_secret_file) = (None, None);
    }
    if says(&given.key_command) || given.key_file.as_ref().is_some_and(|path| !path.as_os_str().is_empty()) {
        (weaker.key_command, weaker.key_file) = (None, None);
    }
}

/// Returns the cluster secret from `given` or from `file`, or an empty string if neither is set. `name` is the setting
/// or flag to mention in errors.
///
/// # Errors
/// Fails if both are set, the file cannot be read, or a secret is too short.
pub(crate) fn read_cluster_secret(name: &str, given: &str, file: &str) -> Result<String, Failure> {
    let wrong = |reason: &dyn std::fmt::Display| Failure::usage(format!("{name}: {reason}"));
    let text = match (given, file) {
        ("", "") => return Ok(String::new()),
        (HIDDEN, _) => {
            return Err(wrong(&format!("{HIDDEN} is only the placeholder that `config print` shows")));
        }
        (given, "") => given.to_owned(),
        ("", file) => {
            let file = SecretFile::open(file).map_err(|error| wrong(&format!("{file}: {error}")))?;
            file.secrets().collect::<Vec<_>>().join("\n")
        }
        _ => return Err(wrong(&"it is given both directly and as a file, leave one of them out")),
    };
    let secrets: Vec<&str> = secrets_in(&text).collect();
    if secrets.is_empty() || secrets.iter().any(|secret| secret.chars().count() < CLUSTER_SECRET_MIN) {
        return Err(wrong(&format!(
            "it must have at least {CLUSTER_SECRET_MIN} characters, and not begin with #; generate one with `openssl rand -hex 32`"
        )));
    }
    if !file.is_empty()
        && let Some(warning) = secrets.into_iter().find_map(comment_warning)
    {
        output::note(&format!("warning: {name}: {file}: {warning}"));
    }
    Ok(text)
}

/// Validates the cluster secret and the password, and loads those that are given as files.
pub(super) fn read(config: &mut Config) -> Result<(), Failure> {
    config.cluster_secret =
        read_cluster_secret("cluster_secret", &config.cluster_secret, &config.cluster_secret_file)?;
    if config.password == HIDDEN {
        return Err(Failure::usage(format!(
            "password: {HIDDEN} is only the placeholder that `config print` shows, write the password itself"
        )));
    }
    if config.key_command == HIDDEN {
        return Err(Failure::usage(format!(
            "key_command: {HIDDEN} is only the placeholder that `config print` shows, write the command itself"
        )));
    }
    let name = config.password_file.as_str();
    if name.is_empty() {
        return Ok(());
    }
    if !config.password.is_empty() {
        return Err(Failure::usage("password and password_file are both given, leave one of them out"));
    }
    let mut line = Vec::new();
    let file = match name {
        STANDARD_INPUT => io::stdin()
            .lock()
            .take(LINE_BYTES_MAX)
            .read_until(b'\n', &mut line)
            .and_then(|_| SecretFile::decode(&line)),
        name => SecretFile::open(name),
    };
    let file = file.map_err(|error| Failure::usage(format!("password_file: {name}: {error}")))?;
    let Some(password) = file.secrets().next() else {
        return Err(Failure::usage(format!(
            "password_file: {name}: there is no password in it, and a line that begins with # is a comment"
        )));
    };
    if let Some(warning) = comment_warning(password) {
        output::note(&format!("warning: password_file: {name}: {warning}"));
    }
    password.clone_into(&mut config.password);
    Ok(())
}

/// Returns a copy of the settings with the secrets hidden, for printing.
pub(super) fn hide(config: &Config) -> Config {
    let mut shown = config.clone();
    if !shown.password.is_empty() {
        shown.password = if shown.password_file.is_empty() { HIDDEN.to_owned() } else { String::new() };
    }
    if !shown.cluster_secret.is_empty() {
        shown.cluster_secret =
            if shown.cluster_secret_file.is_empty() { HIDDEN.to_owned() } else { String::new() };
    }
    // A key command or a webhook often contains a token.
    if !shown.key_command.is_empty() {
        HIDDEN.clone_into(&mut shown.key_command);
    }
    if !shown.webhook.is_empty() {
        HIDDEN.clone_into(&mut shown.webhook);
    }
    for url in [&mut shown.metrics_push, &mut shown.traces].into_iter().filter(|url| may_hold_secret(url)) {
        HIDDEN.clone_into(url);
    }
    shown
}

/// Whether a URL has a user name or a query.
fn may_hold_secret(url: &str) -> bool {
    url.contains(['@', '?'])
}

/// Prepares a re-exec of the process that moves one secret into an environment variable. This is needed if the secret
/// is among the arguments, which every local user can see, or if the password came from standard input, which cannot
/// be read again.
///
/// Returns the remaining arguments and the variable's name and value, or `None` if no re-exec is needed.
pub(crate) fn move_secret_to_environment(
    config: &Config,
    arguments: impl Iterator<Item = OsString>,
) -> Option<(Vec<OsString>, String, &str)> {
    let arguments: Vec<OsString> = arguments.collect();
    let is_seen = |flag: &str| {
        arguments.iter().any(|argument| argument.to_string_lossy().split('=').next() == Some(flag))
    };
    // The password comes first: a later run could not read it from standard input again.
    let secrets = [
        ("PASSWORD", &config.password, is_seen("--password") || config.password_file == STANDARD_INPUT),
        ("CLUSTER_SECRET", &config.cluster_secret, is_seen("--cluster-secret")),
        ("KEY_COMMAND", &config.key_command, is_seen("--key-command")),
        ("WEBHOOK", &config.webhook, is_seen("--webhook")),
        (
            "METRICS_PUSH",
            &config.metrics_push,
            is_seen("--metrics-push") && may_hold_secret(&config.metrics_push),
        ),
        ("TRACES", &config.traces, is_seen("--traces") && may_hold_secret(&config.traces)),
    ];
    let (name, secret, _) =
        secrets.into_iter().find(|(_, secret, must_move)| *must_move && !secret.is_empty())?;
    let flag = format!("--{}", name.to_ascii_lowercase().replace('_', "-"));
    let flags = [format!("{flag}-file"), flag];
    let mut rest = Vec::new();
    let mut skips = false;
    for argument in &arguments {
        if std::mem::take(&mut skips) {
            continue;
        }
        let text = argument.to_string_lossy();
        let (flag, value) = text.split_once('=').map_or((&*text, None), |(flag, value)| (flag, Some(value)));
        if flags.iter().any(|moved| moved == flag) {
            skips = value.is_none();
        } else {
            rest.push(argument.clone());
        }
    }
    Some((rest, format!("{ENVIRONMENT_PREFIX}{name}"), secret))
}

#[cfg(test)]
mod tests {
    use std::fs;

    use super::*;

    fn config(password: &str, file: &str) -> Config {
        let settings = StartupSettings {
            password_file: Some(file.into()),
            password: Some(password.into()),
            ..StartupSettings::default()
        };
        settings.or_default()
    }

    #[test]
    fn a_password_is_read_from_a_file_without_blanks_and_comments() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("password");
        let name = path.display().to_string();
        let password_of = |password: &str| {
            let mut config = config(password, &name);
            read(&mut config).map(|()| config.password).map_err(|failure| failure.to_string())
        };
        assert!(password_of("").unwrap_err().contains(&name));
        for (text, password) in [("a b\n", "a b"), ("x\r\n", "x"), (" y ", "y"), ("# old\nz\n\n", "z")] {
            fs::write(&path, text).unwrap();
            assert_eq!(password_of("").unwrap(), password);
        }
        assert!(password_of("other").unwrap_err().contains("both"));
        fs::write(&path, "\n").unwrap();
        assert!(password_of("").unwrap_err().contains("no password"));
    }

    #[test]
    fn a_password_is_redacted_and_the_placeholder_is_refused_as_input() {
        assert_eq!(hide(&config("secret", "")).password, HIDDEN);
        assert_eq!(hide(&config("secret", "file")).password, "");
        assert_eq!(hide(&config("", "")).password, "");
        assert!(read(&mut config(HIDDEN, "")).is_err());
    }

    #[test]
    fn a_key_command_replaces_a_weaker_key_file_and_is_redacted() {
        let given = StartupSettings { key_command: Some("get TOKEN".into()), ..StartupSettings::default() };
        let mut weaker = StartupSettings { key_file: Some("node.key".into()), ..StartupSettings::default() };
        prefer(&given, &mut weaker);
        assert_eq!(weaker.key_file, None);
        let mut shown = hide(&given.or_default());
        assert_eq!(shown.key_command, HIDDEN);
        assert!(read(&mut shown).is_err());
    }

    #[test]
    fn credentials_in_urls_and_commands_are_neither_printed_nor_left_on_the_command_line() {
        let url = "http://ann:secret@collector:4317";
        let given = || Some(url.to_owned());
        let settings = StartupSettings {
            metrics_push: given(),
            traces: given(),
            webhook: given(),
            key_command: given(),
            ..StartupSettings::default()
        };
        let mut config = settings.or_default();
        assert!(!format!("{:?}", hide(&config)).contains("ann:"));
        for flag in ["--metrics-push", "--traces", "--webhook", "--key-command"] {
            let arguments = ["m", flag, url].map(OsString::from).into_iter();
            let (rest, _, value) = move_secret_to_environment(&config, arguments).unwrap();
            assert_eq!((rest, value), (vec![OsString::from("m")], url));
        }
        config.traces = "http://collector:4317".to_owned();
        assert_eq!(hide(&config).traces, config.traces);
    }

    #[test]
    fn password_arguments_are_removed_from_the_command_line() {
        let call = |line: &str, file: &str| {
            let arguments = line.split(' ').map(OsString::from);
            let config = config("secret", file);
            let (arguments, variable, _) = move_secret_to_environment(&config, arguments)?;
            assert_eq!(variable, "MERIDIAN_PASSWORD");
            Some(arguments.join(&OsString::from(" ")).into_string().unwrap())
        };
        assert_eq!(call("m start --zone b", ""), None);
        assert_eq!(call("m start --password-file x", "x"), None);
        assert_eq!(call("m start --password secret --zone b", "").unwrap(), "m start --zone b");
        assert_eq!(call("m start --password=secret --zone b", "").unwrap(), "m start --zone b");
        assert_eq!(call("m start --password-file - --zone b", "-").unwrap(), "m start --zone b");
        assert_eq!(call("m start --config x", "-").unwrap(), "m start --config x");
    }
}

//! Parses the `log` setting, accepting the level names of Redis, syslog and other programs.

/// Each `tracing` level with its aliases.
const LEVELS: [(&str, &[&str]); 6] = [
    ("off", &["none", "nothing", "0"]),
    ("error", &["err", "critical", "crit", "fatal", "severe", "alert", "emergency", "emerg", "panic", "1"]),
    ("warn", &["warning", "2"]),
    ("info", &["notice", "information", "informational", "3"]),
    ("debug", &["verbose", "4"]),
    ("trace", &["all", "5"]),
];

/// Prefixes of the modules that log. A module with such a prefix may be given without a level.
const MODULES: [&str; 7] = ["meridian", "openraft", "h2", "hyper", "tonic", "tower", "tokio"];

fn level(name: &str) -> Option<&'static str> {
    let is = |known: &str| known.eq_ignore_ascii_case(name);
    LEVELS
        .iter()
        .find(|(level, others)| is(level) || others.iter().any(|other| is(other)))
        .map(|(level, _)| *level)
}

/// Normalizes a comma-separated list of levels and `MODULE=LEVEL` directives to the filter syntax of `tracing`.
///
/// # Errors
/// Fails if the list is empty, or on an unknown level or bare module name. The message lists the valid levels.
pub(crate) fn log_filter(text: &str) -> Result<String, String> {
    let parts = text.split(',').map(str::trim).filter(|part| !part.is_empty()).map(|part| {
        // A span filter in brackets may contain its own equals sign.
        let (module, name) = match part.rsplit_once('=') {
            Some((module, name)) if !name.contains(']') => (Some(module.trim()), name.trim()),
            _ => (None, part),
        };
        match (module, level(name)) {
            (Some(module), Some(level)) => Ok(format!("{module}={level}")),
            (None, Some(level)) => Ok(level.to_owned()),
            (None, None) if MODULES.iter().any(|known| name.starts_with(known)) || name.starts_with('[') => {
                Ok(name.to_owned())
            }
            (_, None) => {
                Err(format!("{name:?} is not a log level, write error, warn, info, debug, trace or off"))
            }
        }
    });
    let parts: Vec<String> = parts.collect::<Result<_, _>>()?;
    if parts.is_empty() {
        return Err("write error, warn, info, debug, trace or off".to_owned());
    }
    Ok(parts.join(","))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn levels_are_understood_by_everybodys_names() {
        for (text, level) in [
            ("warning", "warn"),
            ("Notice", "info"),
            ("VERBOSE", "debug"),
            ("err", "error"),
            ("fatal", "error"),
            ("nothing", "off"),
            ("warning, meridian_raft=verbose", "warn,meridian_raft=debug"),
            ("meridian_raft", "meridian_raft"),
            ("info,[serve{id=3}]=debug", "info,[serve{id=3}]=debug"),
        ] {
            assert_eq!(log_filter(text).as_deref(), Ok(level), "{text}");
        }
    }

    #[test]
    fn an_unknown_level_is_refused() {
        for text in ["loud", "meridian_raft=loud", "info,loud", "", ","] {
            let said = log_filter(text).unwrap_err();
            assert!(said.contains("error, warn, info"), "{text}: {said}");
        }
    }
}

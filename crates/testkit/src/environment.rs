//! Reads the variables that `meridian db env` prints.

use anyhow::{Context, Result};

/// The value of a variable.
///
/// # Errors
/// If the output lacks it.
pub fn variable<'e>(environment: &'e str, name: &str) -> Result<&'e str> {
    let line = environment.lines().find_map(|line| line.strip_prefix(name)?.strip_prefix('='));
    Ok(line.with_context(|| format!("{name} is missing: {environment}"))?.trim_matches('"'))
}

/// Name and password of a URL for Redis clients.
///
/// # Errors
/// If the output lacks it.
pub fn login(environment: &str) -> Result<(String, String)> {
    let url = variable(environment, "REDIS_URL")?;
    let user = url.strip_prefix("redis://").and_then(|rest| rest.split_once('@')).context("no user")?.0;
    let (name, password) = user.split_once(':').context("no password")?;
    Ok((name.to_owned(), password.to_owned()))
}

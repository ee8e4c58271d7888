//! Generates the secrets of `meridian setup`, and copies the shared ones to all folders. No existing secret is replaced.

use std::{
    ffi::OsString,
    fs,
    path::{Path, PathBuf},
};

use meridian_cipher::MasterKeys;
use meridian_security::authority;

use super::{about, plan::Plan};
use crate::{failure::Failure, output};

pub(super) const CLUSTER_SECRET: &str = "cluster-secret";
pub(super) const PASSWORD: &str = "password";
pub(crate) const BACKUP_KEY: &str = "backup.key";
const SHARED: [&str; 3] = [CLUSTER_SECRET, PASSWORD, BACKUP_KEY];
/// The master key of one machine's data directory.
pub(super) const DATA_KEY: &str = "data.key";
/// The variables of the systemd unit.
const ENVIRONMENT: &str = "environment";

/// The variables that hold for another machine too. A CA bundle or a token file would not be there.
const S3_VARIABLES: [&str; 10] = [
    "AWS_ACCESS_KEY_ID",
    "AWS_SECRET_ACCESS_KEY",
    "AWS_REGION",
    "AWS_DEFAULT_REGION",
    "AWS_ENDPOINT",
    "AWS_ENDPOINT_URL",
    "AWS_ENDPOINT_URL_S3",
    "AWS_METADATA_ENDPOINT",
    "AWS_PROXY_URL",
    "AWS_TIMEOUT",
];

/// Checks that the folders of the `known` machines, which may be running, still have their secrets. New ones would look like
/// a complete copy, and decrypt nothing.
pub(super) fn check_kept(admin: &Path, known: &[PathBuf], has_data_keys: bool) -> Result<(), Failure> {
    let names = || has_data_keys.then_some(DATA_KEY).into_iter().chain(["node.key"]);
    let own = known.iter().flat_map(|folder| names().map(|name| folder.join(name)));
    let is_lost =
        |name: &&str| !admin.join(name).exists() && !known.iter().any(|folder| folder.join(name).exists());
    let shared = SHARED.into_iter().filter(is_lost).map(|name| admin.join(name));
    match own.filter(|file| !file.exists()).chain(shared).next() {
        Some(file) => Err(Failure::usage(format!(
            "{} is missing: put it back from your copy, or from /etc/meridian of the machine. For a machine that has never run or \
             is replaced, add --forget HOST before HOST=REGION",
            file.display()
        ))),
        None => Ok(()),
    }
}

/// Gives each machine its own master key if it `has_data_keys`, and all folders the same shared secrets.
pub(super) fn distribute(
    admin: &Path,
    machines: &[PathBuf],
    environment: Option<&str>,
    has_data_keys: bool,
) -> Result<(), Failure> {
    let generate = || MasterKeys::generate_line().map_err(Failure::running);
    for file in
        machines.iter().map(|folder| folder.join(DATA_KEY)).filter(|file| has_data_keys && !file.exists())
    {
        authority::write(&file, &generate()?, true)?;
    }
    let folders: Vec<&Path> = [admin].into_iter().chain(machines.iter().map(PathBuf::as_path)).collect();
    for name in SHARED {
        share(&folders, name, &generate()?)?;
    }
    share_s3_variables(&folders, environment)
}

/// The text of a folder's environment file, and its lines with S3 variables.
fn read_environment(folder: &Path) -> Result<(String, String), Failure> {
    let file = folder.join(ENVIRONMENT);
    let text = if file.exists() {
        fs::read_to_string(&file).map_err(|error| about(&file, &error))?
    } else {
        String::new()
    };
    let of_s3 =
        text.lines().filter(|line| line.starts_with("AWS_")).map(|line| format!("{line}\n")).collect();
    Ok((text, of_s3))
}

/// The S3 variables in a folder's environment file.
///
/// # Errors
/// Fails if the file cannot be read.
pub(crate) fn s3_variables(folder: &Path) -> Result<Vec<(OsString, OsString)>, Failure> {
    let (_, of_s3) = read_environment(folder)?;
    let variables = of_s3.lines().filter_map(|line| line.split_once('=')).map(|(name, value)| {
        let value = value.trim();
        let unquoted =
            ['\'', '"'].into_iter().find_map(|quote| value.strip_prefix(quote)?.strip_suffix(quote));
        (name.trim().into(), unquoted.unwrap_or(value).into())
    });
    Ok(variables.collect())
}

/// Appends the first folder's S3 variables, or else `new`, to the environment files that have none.
fn share_s3_variables(folders: &[&Path], new: Option<&str>) -> Result<(), Failure> {
    let files: Vec<_> = folders.iter().map(|folder| read_environment(folder)).collect::<Result<_, _>>()?;
    let existing = files.iter().map(|(_, of_s3)| of_s3.as_str()).find(|of_s3| !of_s3.is_empty());
    let Some(variables) = existing.or(new) else { return Ok(()) };
    for (folder, (text, _)) in folders.iter().zip(&files).filter(|(_, (_, of_s3))| of_s3.is_empty()) {
        let others: String = text.lines().map(|line| format!("{line}\n")).collect();
        authority::write(&folder.join(ENVIRONMENT), &(others + variables), true)?;
    }
    Ok(())
}

/// Copies the first existing file of that name, or else `new`, to the folders that lack it.
fn share(folders: &[&Path], name: &str, new: &str) -> Result<(), Failure> {
    let (existing, missing): (Vec<_>, Vec<_>) =
        folders.iter().map(|folder| folder.join(name)).partition(|file| file.exists());
    let read = |file: &PathBuf| fs::read_to_string(file).map_err(|error| about(file, &error));
    let texts: Vec<String> = existing.iter().map(read).collect::<Result<_, _>>()?;
    if let Some(other) = texts.iter().position(|text| *text != texts[0]) {
        let [first, other] = [0, other].map(|at| existing[at].display());
        output::note(&format!(
            "warning: {first} and {other} differ. Both are kept, but all nodes need the same"
        ));
    }
    let text = texts.first().map_or(new, String::as_str);
    Ok(missing.iter().try_for_each(|file| authority::write(file, text, true))?)
}

fn uses_s3(plan: &Plan) -> bool {
    plan.backups.as_ref().is_some_and(|destination| destination.starts_with("s3://"))
}

/// The S3 variables of this process as an environment file. `None` unless they have credentials that last.
///
/// # Errors
/// Fails if a value cannot be written so that both systemd and a shell read it.
pub(super) fn environment(plan: &Plan) -> Result<Option<String>, Failure> {
    let value = |name: &str| {
        std::env::var(name).ok().map(|text| text.trim().to_owned()).filter(|text| !text.is_empty())
    };
    let has_key = value("AWS_ACCESS_KEY_ID").and(value("AWS_SECRET_ACCESS_KEY")).is_some();
    if !uses_s3(plan)
        || value("AWS_SESSION_TOKEN").is_some()
        || !has_key && value("AWS_METADATA_ENDPOINT").is_none()
    {
        return Ok(None);
    }
    let lines = S3_VARIABLES.iter().filter_map(|name| Some((name, value(name)?))).map(|(name, value)| {
        if value.contains(|character: char| character == '\'' || character.is_control()) {
            Err(Failure::usage(format!("{name} has a quotation mark or a control character")))
        } else {
            Ok(format!("{name}='{value}'\n"))
        }
    });
    lines.collect::<Result<_, _>>().map(Some)
}

/// Says where the nodes get their S3 credentials.
pub(super) fn note_environment(admin: &Path, plan: &Plan, of_shell: Option<&str>) {
    let file = admin.join(ENVIRONMENT);
    let kept = read_environment(admin).map(|(_, of_s3)| of_s3).unwrap_or_default();
    let names = std::env::vars_os().filter_map(|(name, _)| name.into_string().ok());
    for name in names
        .filter(|name| of_shell.is_some() && name.starts_with("AWS_") && !S3_VARIABLES.contains(&&**name))
    {
        if !kept.lines().any(|line| line.split('=').next() == Some(&name)) {
            output::note(&format!(
                "warning: the nodes do not get {}. If they need it, add it to the file {ENVIRONMENT} in all folders",
                name.escape_debug()
            ));
        }
    }
    if of_shell.is_some_and(|text| !text.lines().all(|line| kept.lines().any(|other| other == line))) {
        return output::note(&format!(
            "warning: the nodes keep the S3 credentials in {}, not those of this shell. To replace them, delete the AWS_ lines \
             of that file in all folders, and run `meridian setup` again",
            file.display()
        ));
    }
    match (uses_s3(plan), !kept.is_empty()) {
        (false, _) => {}
        (true, true) => output::note(&format!("the nodes get the S3 credentials in {}", file.display())),
        (true, false) => output::note(
            "warning: the nodes have no S3 credentials. Set AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY without a session \
             token, or AWS_METADATA_ENDPOINT for the roles of EC2 instances, and run `meridian setup` again",
        ),
    }
}

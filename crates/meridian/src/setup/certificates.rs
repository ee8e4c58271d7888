//! Creates and replaces the CA of `meridian setup`, and issues its certificates.
//!
//! A running cluster gets a new CA in three steps, each of which must reach all machines before the next. So the nodes trust
//! each other at every moment.

use std::{
    fs,
    path::{Path, PathBuf},
};

use meridian_security::authority::{self, CertAuthority, CertDirectory, ExistingFiles};
use serde::{Deserialize, Serialize};

use super::{
    create_private,
    plan::{ADMIN_FOLDER, CLIENTS_CERT, Plan},
};
use crate::{consent::Consent, failure::Failure, output};

const CA_CERT: &str = "ca.crt";
const CA_KEY: &str = "ca.key";
pub(super) const NODE_CERT: &str = "node.crt";
/// This file exists from a step towards a new CA until the printed line has installed it on all machines.
pub(super) const STEP_PENDING: &str = "not-installed";
const AUTHORITY_DAYS: u32 = 3650;
/// Apple's systems accept at most 825 days, and a certificate begins a day before it is issued.
const CLIENTS_DAYS: u32 = 820;

/// The last step that the files have taken towards a new CA.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Deserialize, Serialize)]
#[serde(rename_all = "snake_case")]
pub(super) enum AuthorityStep {
    /// The machines trust both CAs, and keep their certificates. The administrator has one of the new CA.
    TrustBoth,
    /// The machines have new keys, and certificates of the new CA.
    Reissue,
    /// There is one CA.
    #[default]
    Done,
}

impl AuthorityStep {
    pub(super) fn is_done(&self) -> bool {
        *self == AuthorityStep::Done
    }

    /// The next step, once the operator has agreed to its effect.
    fn next(self, consent: Consent) -> Result<AuthorityStep, Failure> {
        let (next, effect) = match self {
            AuthorityStep::Done => (
                AuthorityStep::TrustBoth,
                "step 1 of 3 replaces ca.key and the administrator's certificate. The new one works once the machines have \
                 their files",
            ),
            AuthorityStep::TrustBoth => (
                AuthorityStep::Reissue,
                "step 2 of 3 replaces the nodes' certificates. Applications that trust only the old CA can then not connect: \
                 give them the present ca.crt first",
            ),
            AuthorityStep::Reissue => (
                AuthorityStep::Done,
                "step 3 of 3 ends the trust in the old CA, and so in all certificates of administrators and proxies that it \
                 has issued",
            ),
        };
        consent.confirm(effect).map(|()| next)
    }
}

/// Creates the CA, unless the folder has one. A new one would cut the existing nodes off.
pub(super) fn prepare_authority(dir: &Path, is_new: bool) -> Result<(), Failure> {
    let missing: Vec<PathBuf> =
        [CA_CERT, CA_KEY].iter().map(|name| dir.join(name)).filter(|file| !file.exists()).collect();
    let Some(first) = missing.first() else { return Ok(CertAuthority::read(dir).map(drop)?) };
    if !is_new || missing.len() == 1 {
        return Err(Failure::usage(format!(
            "{} is missing: put it back, because it signs the certificates, or add --new-ca",
            first.display()
        )));
    }
    if fs::read_dir(dir).is_ok_and(|mut entries| entries.next().is_some()) {
        return Err(Failure::usage(format!(
            "{} has other files: name a new directory with --dir, or add --new-ca if they are copies from the machines",
            dir.display()
        )));
    }
    create_authority(dir)
}

fn create_authority(dir: &Path) -> Result<(), Failure> {
    create_private(dir)?;
    authority::make_authority(CertDirectory { dir, existing: ExistingFiles::Overwrite }, AUTHORITY_DAYS)?;
    Ok(authority::write(&dir.join(".gitignore"), "*\n", false)?)
}

/// Takes the next step towards a new CA, unless the last has not reached all machines. Returns whether it has taken one.
pub(super) fn advance(
    dir: &Path,
    folders: &[PathBuf],
    plan: &mut Plan,
    consent: Consent,
) -> Result<bool, Failure> {
    // Without its key, a replacement that has begun must begin again.
    let has_key = dir.join(CA_KEY).exists();
    if has_key && dir.join(STEP_PENDING).exists() {
        output::note("no further step is taken until the following line has succeeded");
        return Ok(false);
    }
    plan.authority_step = if has_key { plan.authority_step } else { AuthorityStep::Done }.next(consent)?;
    take_step(dir, folders, plan.authority_step)?;
    Ok(true)
}

/// Gives `ca.crt` the CAs that the machines in `folders` trust after a step. The one that signs comes first.
fn take_step(dir: &Path, folders: &[PathBuf], step: AuthorityStep) -> Result<(), Failure> {
    let mut others = Vec::new();
    if step == AuthorityStep::TrustBoth {
        for file in folders.iter().map(|folder| folder.join(CA_CERT)).filter(|file| file.exists()) {
            others.extend(authority::certificates(&file)?);
        }
        others.sort();
        others.dedup();
        create_authority(dir)?;
    }
    CertAuthority::read(dir)?;
    let mut trusted = authority::certificates(&dir.join(CA_CERT))?;
    if step == AuthorityStep::Done {
        trusted.truncate(1);
    }
    Ok(authority::write(&dir.join(CA_CERT), &[trusted, others].concat().concat(), false)?)
}

/// The last days of the certificates that were issued, as `YYYY-MM-DD`.
pub(super) struct ValidUntil {
    /// `None` if they come from another CA.
    pub(super) clients: Option<String>,
    pub(super) others: String,
}

/// Issues the certificates of all machines and of the administrator. `has_stepped`: this run has taken the plan's step.
pub(super) fn issue(dir: &Path, plan: &Plan, has_stepped: bool) -> Result<ValidUntil, Failure> {
    // The old keys may have been lost together with the old CA.
    let with_new_keys_at = |step| {
        let is_due = has_stepped && plan.authority_step == step;
        CertDirectory {
            dir,
            existing: if is_due { ExistingFiles::Overwrite } else { ExistingFiles::Reissue },
        }
    };
    let place = with_new_keys_at(AuthorityStep::Reissue);
    let names = plan.certificate_names();
    let mut clients = None;
    for machine in &plan.machines {
        let folder = dir.join(&machine.host);
        let is_issued = |name| plan.authority_step != AuthorityStep::TrustBoth || !folder.join(name).exists();
        if is_issued(NODE_CERT) {
            authority::make_node(place, &machine.host, &names, AUTHORITY_DAYS)?;
        } else {
            authority::write(
                &folder.join(CA_CERT),
                &authority::certificates(&dir.join(CA_CERT))?.concat(),
                false,
            )?;
        }
        if plan.tls_cert.is_none() && is_issued(CLIENTS_CERT) {
            clients = Some(authority::make_for_clients(place, &machine.host, &names, CLIENTS_DAYS)?.until);
        }
    }
    let admin = authority::make_admin(
        with_new_keys_at(AuthorityStep::TrustBoth),
        ADMIN_FOLDER,
        None,
        AUTHORITY_DAYS,
    )?;
    Ok(ValidUntil { clients, others: admin.until })
}

//! `meridian cert`: creates a private certificate authority (CA), and issues, renews and revokes node and admin
//! certificates.

use std::{
    net::IpAddr,
    path::{Path, PathBuf},
};

use meridian_rt::net::tls::Certificate;
use meridian_security::authority::{
    self, CertAuthority, CertError, ExistingFiles, NEW_AUTHORITY, NewAuthority, Validity,
};
use meridian_topology::{AdminRole, AdministratorChange, DatabaseChange};

use crate::{
    cluster::target::{ClusterTarget, report_revocation},
    failure::Failure,
    output, process,
};

#[derive(Debug, clap::Args)]
pub(crate) struct CertArguments {
    #[command(subcommand)]
    verb: CertVerb,
}

#[derive(Debug, clap::Subcommand)]
enum CertVerb {
    /// Create the cluster's certificate authority (CA), once. Its key can grant access to the cluster, so keep it off
    /// the nodes
    Ca {
        #[command(flatten)]
        place: CertDirectory,
        /// Validity in days
        #[arg(long, default_value_t = 3650, value_parser = days())]
        days: u32,
    },
    /// Create a node certificate, in a directory named after the first HOST
    Node {
        /// The host in the node's `advertise` or `listen` setting, and any other names or IP addresses that nodes or
        /// clients use for it
        #[arg(required = true, value_name = "HOST", value_parser = host)]
        names: Vec<String>,
        #[command(flatten)]
        place: CertDirectory,
        /// Validity in days
        #[arg(long, default_value_t = 365, value_parser = days())]
        days: u32,
    },
    /// Create an admin certificate for commands such as `meridian status`, in a directory named NAME
    Admin {
        #[arg(default_value = "admin", value_parser = host)]
        name: String,
        /// Role of the certificate: view (status and lists), backup (also `backup create`) or admin (all commands). Nodes
        /// of earlier versions give every admin certificate the role admin [default: admin]
        #[arg(long, value_name = "ROLE")]
        role: Option<AdminRole>,
        #[command(flatten)]
        place: CertDirectory,
        /// Validity in days
        #[arg(long, default_value_t = 365, value_parser = days())]
        days: u32,
    },
    /// Extend the validity of certificates. Their names and keys stay the same
    Renew {
        /// Certificate files to renew
        #[arg(required = true, value_name = "FILE")]
        files: Vec<PathBuf>,
        /// Directory of the CA
        #[arg(long, value_name = "DIR", default_value = "certs")]
        dir: PathBuf,
        /// Validity in days from now
        #[arg(long, default_value_t = 365, value_parser = days())]
        days: u32,
    },
    /// Revoke a node or admin certificate in the cluster, including all its renewals
    Revoke {
        /// Certificate file
        file: PathBuf,
        /// Undo the revocation, so that the certificate is accepted again
        #[arg(long)]
        undo: bool,
        #[command(flatten)]
        target: Box<ClusterTarget>,
    },
}

#[derive(Debug, clap::Args)]
struct CertDirectory {
    /// Directory of the CA and of the certificates that it issues
    #[arg(long, value_name = "DIR", default_value = "certs")]
    dir: PathBuf,
    /// Overwrite existing files
    #[arg(long)]
    overwrite: bool,
}

impl CertDirectory {
    fn options(&self) -> authority::CertDirectory<'_> {
        let existing = if self.overwrite { ExistingFiles::Overwrite } else { ExistingFiles::Refuse };
        authority::CertDirectory { dir: &self.dir, existing }
    }
}

fn days() -> clap::builder::RangedI64ValueParser<u32> {
    clap::value_parser!(u32).range(1..=36_500)
}

/// Parses a bare host name or IP address, without a scheme or port.
fn host(text: &str) -> Result<String, String> {
    let is_name = |text: &str| {
        let fits = |byte: u8| byte.is_ascii_alphanumeric() || b"-_.*".contains(&byte);
        !text.is_empty() && text.bytes().all(fits) && text.bytes().any(|byte| byte != b'.')
    };
    if text.parse::<IpAddr>().is_ok() || is_name(text) {
        Ok(text.to_owned())
    } else {
        Err("write a host name or an IP address, without a port, like 10.0.0.1".to_owned())
    }
}

pub(crate) fn run(arguments: &CertArguments) -> Result<(), Failure> {
    match &arguments.verb {
        CertVerb::Ca { place, days } => make_authority(place, *days),
        CertVerb::Node { names, place, days } => {
            let validity = authority::make_node(place.options(), &names[0], &names[1..], *days)?;
            report_issued(&place.dir.join(&names[0]), "node", &validity)
        }
        CertVerb::Admin { name, role, place, days } => {
            let role = role.map(|role| role.to_string());
            let validity = authority::make_admin(place.options(), name, role.as_deref(), *days)?;
            report_issued(&place.dir.join(name), "admin", &validity)
        }
        CertVerb::Renew { files, dir, days } => {
            let authority = CertAuthority::read(dir)?;
            files.iter().try_for_each(|file| renew(&authority, file, *days))
        }
        CertVerb::Revoke { file, undo, target } => process::run_client(revoke(file, *undo, target)),
    }
}

fn make_authority(place: &CertDirectory, days: u32) -> Result<(), Failure> {
    let made = authority::make_authority(place.options(), days).map_err(|error| match error {
        CertError::Exists(_) => {
            Failure::from(error).with_advice("with a new CA, all certificates must be reissued")
        }
        _ => Failure::from(error),
    });
    let NewAuthority { certificate, key, valid_until } = made?;
    output::print(&format!(
        "{}  CA certificate, for all nodes and clients\n{}  CA key, which signs certificates: keep it secret\nvalid until {valid_until}\n",
        certificate.display(),
        key.display(),
    ))
}

fn report_issued(directory: &Path, kind: &str, validity: &Validity) -> Result<(), Failure> {
    note_if_capped(validity);
    output::print(&format!(
        "{}  {kind}.crt, {kind}.key and ca.crt, valid until {}\n",
        directory.display(),
        validity.until
    ))
}

fn renew(authority: &CertAuthority, file: &Path, days: u32) -> Result<(), Failure> {
    let name = file.display();
    let Some(validity) = authority.renew(file, days)? else {
        return output::print(&format!("{name}  skipped: this is the CA certificate\n"));
    };
    note_if_capped(&validity);
    output::print(&format!("{name}  valid until {}\n", validity.until))
}

fn note_if_capped(Validity { until, is_capped }: &Validity) {
    if *is_capped {
        output::note(&format!(
            "the certificate expires with its CA, on {until}; for a longer validity, {NEW_AUTHORITY}"
        ));
    }
}

async fn revoke(file: &Path, undo: bool, target: &ClusterTarget) -> Result<(), Failure> {
    let Certificate { name, key, .. } = authority::read_issued(file)?;
    if undo {
        target.change(DatabaseChange::Administrators(AdministratorChange::AcceptKey(key))).await?;
        return output::print("the certificate is accepted again\n");
    }
    let change = DatabaseChange::Administrators(AdministratorChange::RevokeKey { key, name });
    report_revocation(&target.change(change).await?).await
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn invalid_host_names_are_refused() {
        for name in ["10.0.0.1:7400", "https://db.example", "a b", "", "../a", ".."] {
            assert!(host(name).is_err(), "{name}");
        }
        for name in ["10.0.0.1", "::1", "db-1.example", "*.example"] {
            assert_eq!(host(name).as_deref(), Ok(name));
        }
    }
}

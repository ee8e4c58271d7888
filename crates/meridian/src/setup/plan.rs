//! The machines, names and destinations of a cluster, as all runs of `meridian setup` have given them.

use std::{
    collections::{BTreeMap, BTreeSet},
    fs,
    net::IpAddr,
    path::{self, Path, PathBuf},
    str::FromStr,
};

use meridian_rt::{
    clock::wall_ms,
    net::tls::{Credentials, Files},
};
use meridian_security::authority;
use serde::{Deserialize, Serialize};

use super::{SetupArguments, about, certificates::AuthorityStep};
use crate::{cluster::profile::ADDRESSES_MAX, config, failure::Failure, output};

/// The name of the administrator's folder and certificate.
pub(super) const ADMIN_FOLDER: &str = "admin";
/// The certificate that clients see, and its key: copies of `--tls-cert` and `--tls-key`, or else those of the cluster's CA.
pub(super) const CLIENTS_CERT: &str = "clients.crt";
pub(super) const CLIENTS_KEY: &str = "clients.key";
/// The other entries of the output directory, which no machine's folder may replace.
const RESERVED: [&str; 5] =
    [ADMIN_FOLDER, "ca.crt", "ca.key", super::PLAN_FILE, super::certificates::STEP_PENDING];
const HOST_BYTES_MAX: usize = 253;
const LABEL_BYTES_MAX: usize = 63;
/// The unit's `ProtectHome` and `PrivateTmp`.
const HIDDEN_FOLDERS: [&str; 4] = ["/home", "/root", "/tmp", "/var/tmp"];
const DEFAULT_ZONE: &str = "a";

/// The content of `setup.toml`.
#[derive(Debug, Default, Deserialize, Serialize)]
#[serde(default, deny_unknown_fields)]
pub(super) struct Plan {
    /// The names at which applications reach the cluster. The last is the current one.
    pub(super) endpoints: Vec<String>,
    /// The names that the certificates no longer have, and that the cluster's endpoints must lose.
    pub(super) forgotten_endpoints: Vec<String>,
    /// Each region has a name of its own below the current one. Not so in the folders of earlier releases.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub(super) names_regions: bool,
    /// The default home: the region of the first run's first machine.
    pub(super) home: Option<String>,
    pub(super) backups: Option<String>,
    pub(super) balancers: Vec<String>,
    /// The absolute paths of the certificate for clients, and of its key.
    pub(super) tls_cert: Option<PathBuf>,
    pub(super) tls_key: Option<PathBuf>,
    pub(super) webhook: Option<String>,
    pub(super) key_command: Option<String>,
    #[serde(skip_serializing_if = "AuthorityStep::is_done")]
    pub(super) authority_step: AuthorityStep,
    /// The hosts whose nodes `init` removes once they are dead.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub(super) forgotten_machines: Vec<String>,
    pub(super) machines: Vec<Machine>,
}

/// A node's machine.
#[derive(Clone, Debug, PartialEq, Eq, Deserialize, Serialize)]
#[serde(deny_unknown_fields)]
pub(super) struct Machine {
    pub(super) host: String,
    pub(super) region: String,
    pub(super) zone: String,
}

/// The PEM texts of a certificate for clients.
pub(super) struct PublicCertificate {
    pub(super) chain: String,
    pub(super) key: String,
    /// `None` if it has expired.
    pub(super) days_left: Option<u64>,
}

impl FromStr for Machine {
    type Err = String;

    fn from_str(text: &str) -> Result<Machine, String> {
        let (name, place) = text
            .trim()
            .trim_end_matches(',')
            .split_once('=')
            .ok_or("write HOST=REGION, like 10.0.0.1=fra")?;
        let (region, zone) = place.split_once('/').unwrap_or((place, DEFAULT_ZONE));
        Ok(Machine { host: host(name)?, region: label(region)?, zone: label(zone)? })
    }
}

/// Parses a host name or an IP address into its usual spelling. The result is safe in a path, a shell and a configuration file.
pub(super) fn host(text: &str) -> Result<String, String> {
    let text = text.trim();
    let bare = text.strip_prefix('[').and_then(|rest| rest.strip_suffix(']')).unwrap_or(text);
    if let Ok(address) = bare.parse::<IpAddr>() {
        let is_usable = !address.is_unspecified() && !address.is_multicast();
        return if is_usable {
            Ok(address.to_string())
        } else {
            Err(format!("{address} is no machine's address"))
        };
    }
    let name = text.strip_suffix('.').unwrap_or(text).to_ascii_lowercase();
    let is_label = |part: &str| !part.contains('.') && label(part).is_ok_and(|label| label == part);
    let is_numeric =
        name.rsplit('.').next().is_some_and(|last| last.bytes().all(|byte| byte.is_ascii_digit()));
    if name.len() <= HOST_BYTES_MAX && name.split('.').all(is_label) && !is_numeric {
        Ok(name)
    } else {
        Err("write a host name or an IP address, without a scheme or a port, like kv.example.com".to_owned())
    }
}

/// Parses the name of a region or a zone.
fn label(text: &str) -> Result<String, String> {
    let text = text.trim();
    let fits = text.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"-_.".contains(&byte));
    if fits && text.len() <= LABEL_BYTES_MAX && text.starts_with(|first: char| first.is_ascii_alphanumeric())
    {
        Ok(text.to_owned())
    } else {
        Err(format!(
            "a region or zone has 1 to {LABEL_BYTES_MAX} letters, digits and dashes, like 10.0.0.1=fra/a"
        ))
    }
}

/// Parses the destination of backups. The nodes check the rest when `init` probes it.
pub(super) fn destination(text: &str) -> Result<String, String> {
    let text = text.trim();
    let is_bucket = text.strip_prefix("s3://").is_some_and(|rest| !rest.is_empty() && !rest.starts_with('/'));
    if HIDDEN_FOLDERS.iter().any(|hidden| Path::new(text).starts_with(hidden)) {
        return Err(format!(
            "the systemd unit hides {} from the node: use a directory such as /mnt/backups",
            HIDDEN_FOLDERS.join(", ")
        ));
    }
    // The path becomes a line of a systemd unit.
    let is_plain = |byte: u8| byte.is_ascii_alphanumeric() || b"+-./=@_".contains(&byte);
    if text.len() <= 1024 && (is_bucket || text.starts_with('/') && text.bytes().all(is_plain)) {
        Ok(text.to_owned())
    } else {
        Err("write s3://BUCKET/PREFIX, or an absolute path of letters, digits, dots and dashes".to_owned())
    }
}

/// Appends a port to a host.
pub(crate) fn with_port(host: &str, port: u16) -> String {
    if host.contains(':') { format!("[{host}]:{port}") } else { format!("{host}:{port}") }
}

impl Plan {
    /// Leaves out machines, names or balancers.
    pub(super) fn forget(&mut self, names: &[String]) -> Result<(), Failure> {
        for given in names {
            let name = host(given).unwrap_or_else(|_| given.clone());
            let count = |plan: &Plan| plan.machines.len() + plan.endpoints.len() + plan.balancers.len();
            let before = count(self);
            self.forgotten_machines
                .extend(self.machines.extract_if(.., |machine| machine.host == name).map(|one| one.host));
            self.forgotten_endpoints.extend(self.endpoints.extract_if(.., |endpoint| *endpoint == name));
            self.balancers.retain(|network| *network != name);
            if count(self) == before {
                return Err(Failure::usage(format!("--forget: no earlier run has named {given}")));
            }
        }
        Ok(())
    }

    /// Applies the other arguments of a run.
    pub(super) fn extend(&mut self, arguments: &SetupArguments) -> Result<(), Failure> {
        for (at, machine) in arguments.machines.iter().enumerate() {
            if arguments.machines[..at].iter().any(|other| other.host == machine.host) {
                return Err(Failure::usage(format!(
                    "{} is given twice: a machine runs one node",
                    machine.host
                )));
            }
            self.forgotten_machines.retain(|host| *host != machine.host);
            match self.machines.iter_mut().find(|known| known.host == machine.host) {
                Some(known) => known.clone_from(machine),
                None => self.machines.push(machine.clone()),
            }
        }
        if let Some(name) = &arguments.endpoint {
            if self.authority_step == AuthorityStep::TrustBoth && !self.endpoints.contains(name) {
                return Err(Failure::usage(
                    "--endpoint: the certificates get no new name before step 2 of --new-ca",
                ));
            }
            self.forgotten_endpoints.retain(|known| known != name);
            self.endpoints.retain(|known| known != name);
            self.endpoints.push(name.clone());
            self.names_regions |= self.authority_step != AuthorityStep::TrustBoth;
        }
        for network in arguments.balancer.iter().filter(|network| !network.is_empty()) {
            self.balancers.retain(|known| known != network);
            self.balancers.push(network.clone());
        }
        self.backups = arguments.backups.clone().or(self.backups.take());
        self.webhook = arguments.webhook.clone().or(self.webhook.take());
        self.key_command = arguments.key_command.clone().or(self.key_command.take());
        if let Some((certificate, key)) = arguments.tls_cert.as_ref().zip(arguments.tls_key.as_ref()) {
            // Links stay unresolved, because a renewal points them to new files.
            let absolute = |file: &Path| path::absolute(file).map_err(|error| about(file, &error));
            (self.tls_cert, self.tls_key) = (Some(absolute(certificate)?), Some(absolute(key)?));
        }
        Ok(())
    }

    /// Checks the whole plan, whose file may have been edited.
    pub(super) fn check(&self) -> Result<(), Failure> {
        if self.machines.is_empty() {
            return Err(Failure::usage(
                "name the machines, like `meridian setup 10.0.0.1=fra 10.0.0.2=ams 10.0.0.3=lon`",
            ));
        }
        if self.machines.len().max(self.endpoints.len()).max(self.balancers.len()) > ADDRESSES_MAX {
            return Err(Failure::usage(format!(
                "at most {ADDRESSES_MAX} machines, names and balancers each are possible"
            )));
        }
        let check = |text: &str, parse: fn(&str) -> Result<String, String>| match parse(text) {
            Ok(parsed) if parsed == text => Ok(()),
            Ok(parsed) => Err(Failure::usage(format!("{text}: write {parsed}"))),
            Err(reason) => Err(Failure::usage(format!("{text}: {reason}"))),
        };
        for machine in &self.machines {
            check(&machine.host, host).and(check(&machine.region, label)).and(check(&machine.zone, label))?;
            if RESERVED.contains(&&*machine.host) {
                return Err(Failure::usage(format!(
                    "{}: that name is taken; use the machine's address",
                    machine.host
                )));
            }
        }
        // Neither is quoted, because it may hold a secret.
        if let Some(Err(reason)) = self.webhook.as_deref().map(meridian_server::outside::parse_url) {
            return Err(Failure::usage(format!("--webhook: {reason}")));
        }
        if self.key_command.as_ref().is_some_and(|command| command.trim().is_empty()) {
            return Err(Failure::usage("--key-command: the command is empty"));
        }
        self.endpoints.iter().try_for_each(|name| check(name, host))?;
        self.backups.iter().try_for_each(|text| check(text, destination))?;
        self.balancers
            .iter()
            .try_for_each(|text| check(text, |text| config::network(text).map_err(|error| error.to_string())))
    }

    /// The regions, each once.
    pub(super) fn regions(&self) -> BTreeSet<&str> {
        self.machines.iter().map(|machine| &*machine.region).collect()
    }

    /// The name of a region below `endpoint`. A single region needs none, and an IP address has none.
    pub(super) fn region_name(&self, region: &str, endpoint: &str) -> Option<String> {
        let needs_one = self.names_regions && self.regions().len() > 1;
        needs_one.then(|| host(&format!("{region}.{endpoint}")).ok()).flatten()
    }

    /// The names that every machine's certificates have, besides its own.
    pub(super) fn certificate_names(&self) -> Vec<String> {
        // A region's name may lead to another region while its own is lost.
        let regions = self.regions();
        let below = self
            .endpoints
            .iter()
            .flat_map(|name| regions.iter().filter_map(|region| self.region_name(region, name)));
        below.chain(self.endpoints.iter().cloned()).collect()
    }

    /// The current name of each region, if the certificate for clients is valid for it.
    pub(super) fn region_endpoints(&self, admin: &Path) -> Result<BTreeMap<String, String>, Failure> {
        let mut names = BTreeMap::new();
        for region in self.regions() {
            let Some(name) = self.endpoints.last().and_then(|endpoint| self.region_name(region, endpoint))
            else {
                continue;
            };
            if self.tls_cert.is_none() || authority::is_valid_for(&admin.join(CLIENTS_CERT), &name)? {
                names.insert(region.to_owned(), name);
            } else {
                output::note(&format!(
                    "warning: the certificate for clients is not valid for {name}, so {region} has no name of its own"
                ));
            }
        }
        Ok(names)
    }

    /// Reads the certificate for clients, if there is one. Unless this run `has_named` it, the copy in `admin` stands in for
    /// a missing file, and it may have expired: neither must keep a lost cluster from being replaced.
    ///
    /// # Errors
    /// Fails if a node or a client of the current endpoint would refuse it.
    pub(super) fn public_certificate(
        &self,
        admin: &Path,
        has_named: bool,
    ) -> Result<Option<PublicCertificate>, Failure> {
        let Some((mut certificate, mut key)) = self.tls_cert.clone().zip(self.tls_key.clone()) else {
            return Ok(None);
        };
        if !has_named && !certificate.exists() {
            output::note(&format!("warning: {} is missing, so its last copy is used", certificate.display()));
            [certificate, key] = [CLIENTS_CERT, CLIENTS_KEY].map(|name| admin.join(name));
        }
        let files = Files { certificate: certificate.clone(), key: key.clone(), authority: None };
        let seconds_left =
            Credentials::load(files).map_err(Failure::usage)?.expires() - (wall_ms() / 1000).cast_signed();
        if seconds_left < 0 && has_named {
            return Err(Failure::usage(format!("{} has expired", certificate.display())));
        }
        let name = self.endpoints.last().ok_or_else(|| Failure::usage("--tls-cert needs --endpoint"))?;
        if !authority::is_valid_for(&certificate, name)? {
            return Err(Failure::usage(format!("{} is not valid for {name}", certificate.display())));
        }
        let read = |file: &Path| fs::read_to_string(file).map_err(|error| about(file, &error));
        Ok(Some(PublicCertificate {
            chain: read(&certificate)?,
            key: read(&key)?,
            days_left: u64::try_from(seconds_left).ok().map(|seconds| seconds / 86_400),
        }))
    }

    /// The reasons for which the cluster would not pass `doctor --production`, or would not survive a region.
    pub(super) fn warnings(&self) -> impl Iterator<Item = &'static str> {
        let zones: BTreeSet<_> =
            self.machines.iter().map(|machine| (&machine.region, &machine.zone)).collect();
        let is_small = self.machines.len() < 3;
        let with_ipv6 = self.machines.iter().filter(|machine| machine.host.contains(':')).count();
        let warnings = [
            (
                (1..self.machines.len()).contains(&with_ipv6),
                "only some machines have IPv6 addresses: all must reach each other, and may need `listen = \"[::]:7400\"`",
            ),
            (is_small, "fewer than three machines do not survive the loss of one"),
            (
                !is_small && zones.len() < 3,
                "the machines are in fewer than three zones; write HOST=REGION/ZONE",
            ),
            (self.regions().len() == 2, "two regions do not survive the loss of a region"),
            (
                self.endpoints.is_empty(),
                "without --endpoint, applications are given the address of a single node",
            ),
            (self.backups.is_none(), "without --backups, `meridian init` schedules no backups"),
        ];
        warnings.into_iter().filter_map(|(applies, text)| applies.then_some(text))
    }
}

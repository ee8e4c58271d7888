//! Reads the addresses and credentials of a cluster from a profile, or from the configuration file of a node.

use std::{
    fs::File,
    net::{Ipv4Addr, Ipv6Addr, SocketAddr},
    path::{Path, PathBuf},
    str::FromStr,
};

use serde::{Deserialize, Serialize};

use crate::{
    config::{self, Config, ProcessRole},
    failure::Failure,
    output,
    security::access::AdminAccess,
};

/// The name of the file in a profile's folder.
pub(crate) const PROFILE_FILE: &str = "profile.toml";
/// The configuration file of the package and of the images.
const NODE_FILE: &str = "/etc/meridian/node.toml";
/// The most addresses in a list.
pub(crate) const ADDRESSES_MAX: usize = 256;

/// One or more addresses of nodes.
#[derive(Clone, Debug)]
pub(crate) struct AddressList(pub(crate) Vec<String>);

impl FromStr for AddressList {
    type Err = String;

    fn from_str(text: &str) -> Result<AddressList, String> {
        let mut addresses = text.split(',').map(config::node_address).collect::<Result<Vec<_>, _>>()?;
        addresses.retain(|address| !address.is_empty());
        match addresses.len() {
            0 => Err("write HOST:PORT, like \"127.0.0.1:7400\"".to_owned()),
            1..=ADDRESSES_MAX => Ok(AddressList(addresses)),
            _ => Err(format!("write at most {ADDRESSES_MAX} addresses")),
        }
    }
}

/// The content of a profile. Paths are relative to its folder, and an empty text means none.
#[derive(Debug, Default, Deserialize, Serialize)]
#[serde(default, deny_unknown_fields)]
pub(crate) struct ProfileFile {
    pub(crate) addresses: Vec<String>,
    pub(crate) node_ca: String,
    pub(crate) node_cert: String,
    pub(crate) node_key: String,
    pub(crate) admin_token_file: String,
    pub(crate) cluster_secret_file: String,
    pub(crate) init: Option<InitSettings>,
}

/// The settings that `meridian init` gives a cluster. It also limits the memory.
#[derive(Clone, Debug, Default, Deserialize, Serialize)]
#[serde(default, deny_unknown_fields)]
pub(crate) struct InitSettings {
    /// The advertised addresses of the nodes that must join.
    pub(crate) nodes: Vec<String>,
    /// The host name of the endpoints, and the names that it replaces.
    pub(crate) endpoint: Option<String>,
    pub(crate) earlier_endpoints: Vec<String>,
    /// The host names of the regions that have one of their own.
    #[serde(skip_serializing_if = "std::collections::BTreeMap::is_empty")]
    pub(crate) region_endpoints: std::collections::BTreeMap<String, String>,
    /// The home of `default`, and of databases that name none.
    pub(crate) default_home: Option<String>,
    /// The destination of encrypted backups and of the archive.
    pub(crate) backups: Option<String>,
    pub(crate) webhook: Option<String>,
    /// The addresses of machines that no longer belong to the cluster.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub(crate) forgotten_nodes: Vec<String>,
}

/// How to reach a cluster.
#[derive(Debug, Default)]
pub(crate) struct Profile {
    pub(crate) addresses: Vec<String>,
    pub(crate) access: AdminAccess,
    pub(crate) init: Option<InitSettings>,
    /// The node's file that this comes from, unless a user has named it.
    pub(crate) node_file: Option<PathBuf>,
    /// The folder of a profile from `meridian setup`, which also has the backup key and the bucket's credentials.
    pub(crate) secrets: Option<PathBuf>,
}

impl Profile {
    /// Reads a profile, given its file or its folder.
    ///
    /// # Errors
    /// Fails if it cannot be read, or names no valid address.
    pub(crate) fn read(path: &Path) -> Result<Profile, Failure> {
        let path = if path.is_dir() { path.join(PROFILE_FILE) } else { path.to_owned() };
        let file: ProfileFile =
            config::read_toml(&path).map_err(|failure| Failure::usage(format!("profile {failure}")))?;
        let wrong = |key: &str, reason: String| {
            Failure::usage(format!("profile {}: {key}: {reason}", path.display()))
        };
        let AddressList(addresses) =
            file.addresses.join(",").parse().map_err(|reason| wrong("addresses", reason))?;
        let file_of = |key: &str, text: &str| {
            config::path(text).map(|named| beside(&path, &named)).map_err(|reason| wrong(key, reason))
        };
        let access = AdminAccess {
            node_ca: file_of("node_ca", &file.node_ca)?,
            node_cert: file_of("node_cert", &file.node_cert)?,
            node_key: file_of("node_key", &file.node_key)?,
            admin_token_file: file_of("admin_token_file", &file.admin_token_file)?.display().to_string(),
            cluster_secret_file: file_of("cluster_secret_file", &file.cluster_secret_file)?
                .display()
                .to_string(),
            ..AdminAccess::default()
        };
        let secrets = file.init.as_ref().map(|_| beside(&path, Path::new(".")));
        Ok(Profile { addresses, access, init: file.init, node_file: None, secrets })
    }

    /// The profile that the file of this machine's node implies. `None` if this user can read no such file.
    pub(crate) fn of_local_node() -> Option<Profile> {
        let named = std::env::var_os("MERIDIAN_CONFIG").filter(|name| !name.is_empty());
        let path = named.map_or_else(|| PathBuf::from(NODE_FILE), PathBuf::from);
        File::open(&path).ok()?;
        let note =
            |failure: &Failure| output::note(&format!("warning: the node's file is not used: {failure}"));
        Config::of_file(&path).inspect_err(note).ok().map(|config| Profile::of_node(&path, config))
    }

    fn of_node(path: &Path, config: Config) -> Profile {
        let mut addresses = Vec::new();
        let own = config.has_role(ProcessRole::Node).then(|| own_address(&config));
        for address in own.into_iter().chain(config.join).filter(|address| !address.is_empty()) {
            if !addresses.contains(&address) {
                addresses.push(address);
            }
        }
        // A process takes a relative path from its working directory, which under systemd is the folder of the file.
        let locate =
            |named: &Path| Some(beside(path, named)).filter(|file| file.exists()).unwrap_or(named.to_owned());
        let access = AdminAccess {
            node_ca: locate(&config.node_ca),
            node_cert: locate(&config.node_cert),
            node_key: locate(&config.node_key),
            node_tls: config.node_tls,
            cluster_secret: config.cluster_secret,
            cluster_secret_file: locate(Path::new(&config.cluster_secret_file)).display().to_string(),
            ..AdminAccess::default()
        };
        Profile { addresses, access, init: None, node_file: Some(path.to_owned()), secrets: None }
    }
}

/// The address at which a command on the same machine reaches a node.
fn own_address(config: &Config) -> String {
    match config.listen.parse() {
        Ok(SocketAddr::V4(any)) if any.ip().is_unspecified() => {
            format!("{}:{}", Ipv4Addr::LOCALHOST, any.port())
        }
        Ok(SocketAddr::V6(any)) if any.ip().is_unspecified() => {
            format!("[{}]:{}", Ipv6Addr::LOCALHOST, any.port())
        }
        _ => config.listen.clone(),
    }
}

/// Resolves a path against the folder of `file`. An empty one stays empty.
fn beside(file: &Path, named: &Path) -> PathBuf {
    match file.parent() {
        Some(folder) if !named.as_os_str().is_empty() => folder.join(named),
        _ => named.to_owned(),
    }
}

#[cfg(test)]
mod tests {
    use std::fs;

    use super::*;

    #[test]
    fn a_profile_is_read_as_people_save_it_and_a_slip_is_named() {
        let folder = tempfile::tempdir().unwrap();
        let read = |text: &str| {
            fs::write(folder.path().join(PROFILE_FILE), text).unwrap();
            Profile::read(folder.path()).map_err(|failure| failure.to_string())
        };
        let profile = read("\u{feff}addresses = [\"a\", \"b:1\"]\r\nnode_ca = \"ca.crt\"\r\n").unwrap();
        assert_eq!(profile.addresses, ["a:7400", "b:1"]);
        assert_eq!(profile.access.node_ca, folder.path().join("ca.crt"));
        assert!(!profile.access.has_identity());
        assert!(read("").unwrap_err().contains("addresses: write HOST:PORT"));
        assert!(read("\nadresses = []").unwrap_err().contains("line 2: unknown field `adresses`"));
    }

    #[test]
    fn a_node_is_tried_before_the_others_of_its_file() {
        let folder = tempfile::tempdir().unwrap();
        let path = folder.path().join("node.toml");
        fs::write(folder.path().join("secret"), "").unwrap();
        let addresses = |roles: &str| {
            let text = format!(
                "roles = {roles}\nlisten = \"0.0.0.0:1\"\njoin = [\"b\"]\ncluster_secret_file = \"secret\""
            );
            fs::write(&path, text).unwrap();
            let profile = Profile::of_node(&path, Config::of_file(&path).unwrap());
            assert_eq!(Path::new(&profile.access.cluster_secret_file), folder.path().join("secret"));
            assert_eq!(profile.access.authority(), None);
            profile.addresses
        };
        assert_eq!(addresses("[\"node\"]"), ["127.0.0.1:1", "b:7400"]);
        assert_eq!(addresses("[\"proxy\"]"), ["b:7400"]);
    }
}

//! Parses and validates named listeners: `[[listener]]` in the file, or `--listener
//! name=inside,kind=cluster,listen=10.0.0.1:7000` as a flag.

use std::str::FromStr;

use meridian_server::defaults::CLUSTER;
use serde::Serialize;

use super::address::{advertised_address, cluster_address, complete};

/// The valid keys of a listener, for error messages.
const KEYS: &str = "name, kind, listen, advertise and tls";

/// How a listener presents the cluster to its clients.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
#[serde(rename_all = "lowercase")]
pub(crate) enum ListenerKindSetting {
    /// A single server, which forwards each command to its shard.
    Proxy,
    /// A Redis Cluster node, which redirects clients.
    Cluster,
    /// A second address for the cluster listener of the same name, under which a master is also listed as a replica of
    /// another master.
    Replica,
    /// A Redis Sentinel, which names the monitored listeners of the same name, or else the proxy listeners.
    Sentinel,
    /// A single server that is a master at a database's leader, and a read-only replica at the other nodes.
    Monitored,
}

/// An additional listener for Redis clients.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub(crate) struct NamedListener {
    /// Redirects and topology replies on this listener use the addresses of the other nodes' listeners with this name.
    /// Empty for `sentinel_listen` and `monitored_listen`, which belong to the default listeners.
    pub(crate) name: String,
    pub(crate) kind: ListenerKindSetting,
    pub(crate) listen: String,
    /// The address advertised to clients. If empty, it is derived from `listen` and the node's address.
    #[serde(skip_serializing_if = "String::is_empty")]
    pub(crate) advertise: String,
    /// Whether the listener uses TLS.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub(crate) tls: bool,
}

impl FromStr for NamedListener {
    type Err = String;

    fn from_str(text: &str) -> Result<NamedListener, String> {
        let mut name = None;
        let mut kind = None;
        let mut listen = None;
        let mut advertise = String::new();
        let mut tls = false;
        for part in text.split(',').map(str::trim).filter(|part| !part.is_empty()) {
            let (key, value) = part
                .split_once('=')
                .ok_or_else(|| format!("write {part} as KEY=VALUE, with the keys {KEYS}"))?;
            let value = value.trim();
            match key.trim() {
                "name" => name = Some(value.to_owned()),
                "kind" => {
                    kind = Some(match value {
                        "proxy" => ListenerKindSetting::Proxy,
                        "cluster" => ListenerKindSetting::Cluster,
                        "replica" => ListenerKindSetting::Replica,
                        "sentinel" => ListenerKindSetting::Sentinel,
                        "monitored" => ListenerKindSetting::Monitored,
                        _ => {
                            return Err(format!(
                                "kind: {value}: write \"proxy\" or \"cluster\", \"replica\" beside a cluster listener, \"sentinel\" or \
                                 \"monitored\""
                            ));
                        }
                    });
                }
                "listen" => {
                    listen = Some(cluster_address(value).map_err(|error| format!("listen: {error}"))?)
                }
                "advertise" => {
                    advertise = advertised_address(value).map_err(|error| format!("advertise: {error}"))?;
                }
                "tls" => {
                    tls = value.parse().map_err(|_| format!("tls: {value}: write true or false"))?;
                }
                other => return Err(format!("a listener has no {other}, only {KEYS}")),
            }
        }
        let missing = |key: &str| format!("a listener needs {key}");
        let name = name.ok_or_else(|| missing("a name"))?;
        let is_word = |byte: u8| byte.is_ascii_alphanumeric() || b"-_.".contains(&byte);
        if name.is_empty() || !name.bytes().all(is_word) {
            return Err(format!("name: \"{name}\": write letters, digits, - and _"));
        }
        let kind = kind.ok_or_else(|| missing("a kind, \"proxy\" or \"cluster\""))?;
        let listen =
            listen.filter(|listen| !listen.is_empty()).ok_or_else(|| missing("listen, an address"))?;
        Ok(NamedListener { name, kind, listen, advertise, tls })
    }
}

impl NamedListener {
    /// Returns the configured advertised address, if any. `port`, the listener's own port, is used if the address has
    /// none.
    pub(crate) fn advertised(&self, port: u16) -> Result<Option<String>, String> {
        let given = Some(&self.advertise).filter(|address| !address.is_empty());
        given.map(|address| complete(address, port)).transpose()
    }
}

/// Rejects listeners that the cluster map could not tell apart, replica listeners without a cluster listener of the same name and
/// TLS setting, and Sentinel listeners that have nothing to name.
pub(super) fn check(listeners: &[NamedListener]) -> Result<(), String> {
    use ListenerKindSetting::{Cluster, Monitored, Proxy, Replica, Sentinel};
    let is_replica = |listener: &NamedListener| listener.kind == Replica;
    let group = |listener: &NamedListener| if listener.kind == Cluster { Proxy } else { listener.kind };
    for (at, listener) in listeners.iter().enumerate() {
        let name = &listener.name;
        if listeners[..at].iter().any(|before| before.name == *name && group(before) == group(listener)) {
            return Err(format!("listener: two listeners have the name {name}"));
        }
        let is_its_own =
            |other: &NamedListener| other.name == *name && other.kind == Cluster && other.tls == listener.tls;
        if is_replica(listener) && !listeners.iter().any(is_its_own) {
            return Err(format!(
                "listener: the replica listener {name} needs a cluster listener with the same name and tls; the listener of \
                 cluster_listen has the name {CLUSTER}"
            ));
        }
        let is_named = |other: &NamedListener| other.name == *name && matches!(other.kind, Proxy | Monitored);
        if listener.kind == Sentinel && !name.is_empty() && !listeners.iter().any(is_named) {
            return Err(format!(
                "listener: the sentinel listener {name} needs a proxy or monitored listener with the same name"
            ));
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_listener_is_read_with_the_usual_port() {
        let read: NamedListener = "name=inside, kind=cluster, listen=10.0.0.1".parse().expect("a listener");
        assert_eq!(
            (read.listen.as_str(), read.kind, read.tls),
            ("10.0.0.1:7000", ListenerKindSetting::Cluster, false)
        );
        assert_eq!(read.advertised(7000), Ok(None));
        let read: NamedListener = "name=outside,kind=proxy,listen=0.0.0.0:1,advertise=db.example,tls=true"
            .parse()
            .expect("another");
        assert_eq!(read.advertised(9), Ok(Some("db.example:9".to_owned())));
        assert!(read.tls);
    }

    #[test]
    fn errors_name_the_missing_or_invalid_field() {
        for (text, right) in [
            ("kind=proxy,listen=a:1", "a name"),
            ("name=a,listen=a:1", "\"proxy\" or \"cluster\""),
            ("name=a,kind=node,listen=a:1", "\"proxy\" or \"cluster\""),
            ("name=a,kind=proxy", "listen"),
            ("name=a b,kind=proxy,listen=a:1", "letters"),
            ("name=a,kind=proxy,listen=7000", "127.0.0.1:7000"),
            ("name=a,port=1", "no port"),
            ("inside", "KEY=VALUE"),
        ] {
            let said = text.parse::<NamedListener>().expect_err(text);
            assert!(said.contains(right), "{text}: {said}");
        }
    }

    #[test]
    fn replica_and_sentinel_listeners_belong_to_another_listener() {
        let checked = |kinds: &[&str]| {
            let listeners = kinds
                .iter()
                .map(|kind| format!("name=a,listen=a:1,kind={kind}").parse().expect("a listener"));
            check(&listeners.collect::<Vec<_>>()).is_ok()
        };
        assert!(checked(&["replica", "cluster"]));
        assert!(checked(&["sentinel", "proxy"]) && checked(&["sentinel", "monitored", "cluster"]));
        for wrong in [
            &["replica"][..],
            &["sentinel", "cluster"],
            &["sentinel", "sentinel", "proxy"],
            &["proxy", "replica"],
            &["cluster", "proxy"],
            &["cluster", "replica,tls=true"],
            &["cluster", "replica", "replica"],
        ] {
            assert!(!checked(wrong), "{wrong:?}");
        }
    }
}

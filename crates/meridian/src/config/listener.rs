//! Listeners with names: `[[listener]]` in the file, `--listener name=inside,kind=cluster,listen=10.0.0.1:7000` as a flag.

use std::str::FromStr;

use serde::Serialize;

use super::address::{advertised_address, cluster_address, complete};

/// Names of listeners that have settings of their own.
pub(crate) const CLUSTER: &str = "cluster";
/// The keys of a listener.
const KEYS: &str = "name, kind, listen, advertise and tls";

/// What a listener is to its clients.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
#[serde(rename_all = "lowercase")]
pub(crate) enum ListenerKind {
    /// One server, which forwards.
    Proxy,
    /// A node of a Redis Cluster, which redirects.
    Cluster,
    /// The address at which a master of the cluster listener of the same name is a replica of another.
    Replica,
}

/// One more listener for Redis clients.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub(crate) struct NamedListener {
    /// Its clients are told the addresses of the listeners of the same name.
    pub(crate) name: String,
    pub(crate) kind: ListenerKind,
    pub(crate) listen: String,
    /// Empty: to be told from the others.
    #[serde(skip_serializing_if = "String::is_empty")]
    pub(crate) advertise: String,
    /// Whether it speaks TLS.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub(crate) tls: bool,
}

impl FromStr for NamedListener {
    type Err = String;

    fn from_str(text: &str) -> Result<NamedListener, String> {
        let (mut name, mut kind, mut listen) = (None, None, None);
        let (mut advertise, mut tls) = (String::new(), false);
        for part in text.split(',').map(str::trim).filter(|part| !part.is_empty()) {
            let (key, value) = part
                .split_once('=')
                .ok_or_else(|| format!("write {part} as KEY=VALUE, with the keys {KEYS}"))?;
            let value = value.trim();
            match key.trim() {
                "name" => name = Some(value.to_owned()),
                "kind" => {
                    kind = Some(match value {
                        "proxy" => ListenerKind::Proxy,
                        "cluster" => ListenerKind::Cluster,
                        "replica" => ListenerKind::Replica,
                        _ => {
                            return Err(format!(
                                "kind: {value}: write \"proxy\" or \"cluster\", or \"replica\" beside a cluster listener"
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
    /// That of `cluster_listen` and `cluster_advertise`.
    pub(super) fn of_cluster(listen: &str, advertise: &str) -> NamedListener {
        NamedListener {
            name: CLUSTER.to_owned(),
            kind: ListenerKind::Cluster,
            listen: listen.to_owned(),
            advertise: advertise.to_owned(),
            tls: false,
        }
    }

    /// Where clients reach it that listens at `port`, as the settings say.
    pub(crate) fn advertised(&self, port: u16) -> Result<Option<String>, String> {
        let given = Some(&self.advertise).filter(|address| !address.is_empty());
        given.map(|address| complete(address, port)).transpose()
    }
}

/// Refuses listeners that clients could not tell apart, and a replica listener without its cluster listener.
pub(super) fn check(listeners: &[NamedListener]) -> Result<(), String> {
    let is_replica = |listener: &NamedListener| listener.kind == ListenerKind::Replica;
    for (at, listener) in listeners.iter().enumerate() {
        let name = &listener.name;
        if listeners[..at]
            .iter()
            .any(|before| before.name == *name && is_replica(before) == is_replica(listener))
        {
            return Err(format!("listener: there are two with the name {name}"));
        }
        let is_its_own = |other: &NamedListener| {
            other.name == *name && other.kind == ListenerKind::Cluster && other.tls == listener.tls
        };
        if is_replica(listener) && !listeners.iter().any(is_its_own) {
            return Err(format!(
                "listener: the replica listener {name} needs a cluster listener with the same name and tls; that of \
                 cluster_listen has the name {CLUSTER}"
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
            ("10.0.0.1:7000", ListenerKind::Cluster, false)
        );
        assert_eq!(read.advertised(7000), Ok(None));
        let read: NamedListener = "name=outside,kind=proxy,listen=0.0.0.0:1,advertise=db.example,tls=true"
            .parse()
            .expect("another");
        assert_eq!(read.advertised(9), Ok(Some("db.example:9".to_owned())));
        assert!(read.tls);
    }

    #[test]
    fn what_is_missing_or_wrong_is_named() {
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
    fn a_replica_listener_belongs_to_a_cluster_listener() {
        let checked = |kinds: &[&str]| {
            let listeners = kinds
                .iter()
                .map(|kind| format!("name=a,listen=a:1,kind={kind}").parse().expect("a listener"));
            check(&listeners.collect::<Vec<_>>()).is_ok()
        };
        assert!(checked(&["replica", "cluster"]));
        for wrong in [
            &["replica"][..],
            &["proxy", "replica"],
            &["cluster", "proxy"],
            &["cluster", "replica,tls=true"],
            &["cluster", "replica", "replica"],
        ] {
            assert!(!checked(wrong), "{wrong:?}");
        }
    }
}

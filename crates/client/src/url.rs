//! URLs of Redis servers, in the forms that clients and providers use.
//!
//! The `url` crate cannot parse them: they may list several hosts with ports, and passwords may have an unescaped `/`, `?` or `#`.

use std::{fmt, str::FromStr};

use percent_encoding::percent_decode_str;
use serde::{Deserialize, Serialize};

use crate::ServerError;

const URL_FORM: &str = "write redis://user:password@host:port/number, or rediss:// for TLS";

/// A host and a port.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct ServerAddress {
    /// A name, or an IP address without brackets.
    pub host: String,
    /// The TCP port.
    pub port: u16,
}

impl ServerAddress {
    /// Reads `host`, `host:port` or `[v6]:port`.
    pub fn parse(text: &str, usual_port: u16) -> Option<ServerAddress> {
        let (host, port) =
            match text.rsplit_once(':').filter(|(host, _)| !host.contains(':') || host.ends_with(']')) {
                Some((host, port)) => (host, port.parse().ok()?),
                None => (text, usual_port),
            };
        let host = host.trim_start_matches('[').trim_end_matches(']');
        (!host.is_empty()).then(|| ServerAddress { host: host.to_owned(), port })
    }
}

impl fmt::Display for ServerAddress {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let ServerAddress { host, port } = self;
        if host.contains(':') { write!(f, "[{host}]:{port}") } else { write!(f, "{host}:{port}") }
    }
}

/// Credentials. It has no `Debug`, so that no message shows them.
#[derive(Clone, Default, PartialEq, Eq)]
pub(crate) enum UrlLogin {
    #[default]
    None,
    /// One word before the `@`: a password for `redis-cli`, a user without a password for other clients.
    Word(String),
    /// The user may be empty.
    Both { user: String, password: String },
}

/// A server and how to log in. Parse errors quote no part of the text, which may hold a password.
#[derive(Clone)]
pub struct RedisUrl {
    pub(crate) tls: bool,
    /// At least one. Several are nodes of one cluster, or its sentinels.
    pub(crate) addresses: Vec<ServerAddress>,
    /// The first host as it was written. A certificate for it is accepted from every address.
    pub(crate) name: String,
    pub(crate) login: UrlLogin,
    pub(crate) db: Option<u64>,
    /// The name of a master at a sentinel.
    pub(crate) master: Option<String>,
    pub(crate) sentinel_password: Option<String>,
}

impl FromStr for RedisUrl {
    type Err = ServerError;

    fn from_str(text: &str) -> Result<RedisUrl, ServerError> {
        RedisUrl::parse(text).map_err(ServerError::Invalid)
    }
}

impl RedisUrl {
    /// The numbered database that the URL names.
    pub fn db(&self) -> Option<u64> {
        self.db
    }

    /// The URL with its scheme and addresses only, which may be shown and stored.
    pub fn without_login(&self) -> String {
        let addresses: Vec<String> = self.addresses.iter().map(ToString::to_string).collect();
        format!("{}://{}", if self.tls { "rediss" } else { "redis" }, addresses.join(","))
    }

    /// Whether the URL asks for TLS.
    pub fn has_tls(&self) -> bool {
        self.tls
    }

    /// Logs in with the URL's credentials on an open connection. Returns the server's refusal, if any.
    ///
    /// # Errors
    /// If the connection fails.
    pub async fn log_in(&self, client: &mut crate::RespClient) -> std::io::Result<Option<String>> {
        super::connection::log_in(client, &self.login).await
    }

    /// The URL with another user.
    #[must_use]
    pub fn with_user(self, user: &str, password: &str) -> RedisUrl {
        RedisUrl { login: UrlLogin::Both { user: user.to_owned(), password: password.to_owned() }, ..self }
    }

    /// Its addresses, at least one.
    pub fn addresses(&self) -> &[ServerAddress] {
        &self.addresses
    }

    /// The URL with other addresses, at least one.
    #[must_use]
    pub fn with_addresses(self, addresses: Vec<ServerAddress>) -> RedisUrl {
        RedisUrl { addresses, ..self }
    }

    fn parse(text: &str) -> Result<RedisUrl, String> {
        let (scheme, rest) = text.trim().trim_matches(['"', '\'']).split_once("://").ok_or(URL_FORM)?;
        let scheme = scheme.to_ascii_lowercase();
        let (scheme, is_sentinel) = match scheme.strip_suffix("sentinel") {
            Some("") => ("redis", true),
            Some(scheme) => (scheme.trim_end_matches(['+', '-']), true),
            None => (scheme.as_str(), false),
        };
        let tls = match scheme {
            "redis" | "valkey" | "tcp" => false,
            "rediss" | "valkeys" | "tls" => true,
            "http" | "https" => {
                return Err(format!("this is the URL of an HTTP API, not of the Redis protocol: {URL_FORM}"));
            }
            _ => return Err(URL_FORM.to_owned()),
        };
        let (rest, query) = split_query(rest);
        let (login, place) = rest.rsplit_once('@').unwrap_or(("", rest));
        let (hosts, path) = place.split_once('/').unwrap_or((place, ""));
        let addresses =
            hosts.split(',').map(|host| ServerAddress::parse(host, if is_sentinel { 26379 } else { 6379 }));
        let addresses: Vec<ServerAddress> = addresses
            .collect::<Option<_>>()
            .ok_or_else(|| format!("the host or port is wrong: {URL_FORM}"))?;
        let mut path = path.split('/').filter(|part| !part.is_empty()).map(decoded);
        let master = if is_sentinel { path.next() } else { None };
        let mut number = path.next();
        let beyond = path.next();
        let (mut user, mut password) = match login.split_once(':') {
            Some((user, password)) => (decoded(user), Some(decoded(password))),
            None => (decoded(login), None),
        };
        let name = addresses[0].host.clone();
        let mut url = RedisUrl {
            tls,
            addresses,
            name,
            login: UrlLogin::None,
            db: None,
            master,
            sentinel_password: None,
        };
        for (name, value) in query.split('&').filter_map(|pair| pair.split_once('=')) {
            let value = decoded(value);
            match &name.to_ascii_lowercase().replace('_', "")[..] {
                "db" | "database" => number = Some(value),
                "user" | "username" => user = value,
                "password" => password = Some(value),
                "ssl" | "tls" => url.tls |= !["false", "0", "no"].contains(&&*value.to_ascii_lowercase()),
                "master" | "mastername" | "sentinelmasterid" => url.master = Some(value),
                "sentinelpassword" => url.sentinel_password = Some(value),
                // Options of other clients, such as timeouts.
                _ => {}
            }
        }
        let wrong_number = || format!("the number of the database is wrong: {URL_FORM}");
        if number.is_some() && beyond.is_some() {
            return Err(wrong_number());
        }
        url.db = number.map(|number| number.parse().ok().ok_or_else(wrong_number)).transpose()?;
        url.login = match password {
            Some(password) if !(user.is_empty() && password.is_empty()) => UrlLogin::Both { user, password },
            _ if user.is_empty() => UrlLogin::None,
            _ => UrlLogin::Word(user),
        };
        Ok(url)
    }
}

/// A password may hold a `?`, and a query an `@`: the query begins at the first `?` that a name and `=` follow.
fn split_query(text: &str) -> (&str, &str) {
    let is_query = |rest: &str| {
        let is_name = |name: &str| name.bytes().all(|byte| byte.is_ascii_alphabetic() || byte == b'_');
        !rest.contains('@') || rest.split_once('=').is_some_and(|(name, _)| name.len() > 1 && is_name(name))
    };
    let at = text.match_indices('?').map(|(at, _)| at).find(|at| is_query(&text[at + 1..]));
    at.map_or((text, ""), |at| (&text[..at], &text[at + 1..]))
}

fn decoded(text: &str) -> String {
    percent_decode_str(text).decode_utf8_lossy().into_owned()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn read(text: &str) -> String {
        let url: RedisUrl = text.parse().unwrap();
        let login = match url.login {
            UrlLogin::None => String::new(),
            UrlLogin::Word(word) => word,
            UrlLogin::Both { user, password } => format!("{user}|{password}"),
        };
        let addresses: Vec<String> = url.addresses.iter().map(ToString::to_string).collect();
        format!("{} {} {login} {:?} {}", url.tls, addresses.join(","), url.db, url.master.unwrap_or_default())
            .trim()
            .to_owned()
    }

    #[test]
    fn urls_are_read_as_people_write_them() {
        for (text, wanted) in [
            ("rediss://bob:p%40ss:w@db.example.com:7000/3", "true db.example.com:7000 bob|p@ss:w Some(3)"),
            ("redis://:a/b?c#d@e@[::1]:1", "false [::1]:1 |a/b?c#d@e None"),
            ("\"VALKEY://s3cret@localhost/\"\r\n", "false localhost:6379 s3cret None"),
            ("redis://h/0?socket_timeout=5&ssl=True&password=a@b", "true h:6379 |a@b Some(0)"),
            ("redis://h?db=2", "false h:6379  Some(2)"),
            ("redis+sentinel://:p@a,b:1/main/4", "false a:26379,b:1 |p Some(4) main"),
        ] {
            assert_eq!(read(text), wanted);
        }
    }

    #[test]
    fn a_wrong_url_is_refused_without_being_quoted() {
        for wrong in [
            "s3cret:6379",
            "https://s3cret",
            "redis://",
            "redis://a:s3cret",
            "redis://a/s3cret",
            "redis://a/1/2",
        ] {
            assert!(
                wrong.parse::<RedisUrl>().is_err_and(|error| !error.to_string().contains("s3cret")),
                "{wrong}"
            );
        }
    }
}

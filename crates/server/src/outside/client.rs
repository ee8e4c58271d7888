//! Sends commands to an application's URL, by RESP or HTTP.

use std::{net::SocketAddr, time::Duration};

use meridian_client::{ClientTls, RedisUrl, RespClient, ServerTls};
use meridian_resp::Value;
use reqwest::Url;
use rustls::pki_types::ServerName;

use super::{ClientError, http_client};

/// How long each step may take.
pub(super) const STEP_TIMEOUT: Duration = Duration::from_secs(5);
const TOKEN_VARIABLES: [&str; 2] = ["KV_REST_API_TOKEN", "UPSTASH_REDIS_REST_TOKEN"];
/// A longer response is not from a database.
const RESPONSE_BYTES_MAX: usize = 1 << 20;

/// The server and the credentials of an application.
pub struct ApplicationUrl {
    pub(super) host: String,
    pub(super) port: u16,
    /// Set if the URL asks for TLS.
    pub(super) tls: Option<ClientTls>,
    protocol: Protocol,
}

enum Protocol {
    Resp(RedisUrl),
    Http { url: Url, token: Option<String>, client: reqwest::Client },
}

/// Why a command has no result.
pub(super) enum CallFailure {
    /// The server has replied with this error.
    Refused(String),
    /// There was no usable reply.
    Broken(String),
}

fn broken(reason: impl ToString) -> CallFailure {
    CallFailure::Broken(reason.to_string())
}

impl ApplicationUrl {
    /// Parses the value of `--url`.
    ///
    /// # Errors
    /// Fails if it is malformed, or a file of `tls` cannot be used.
    pub fn parse(text: &str, token: Option<String>, tls: &ServerTls) -> Result<ApplicationUrl, ClientError> {
        let wrong = |reason: &dyn std::fmt::Display| ClientError::Url {
            setting: "--url",
            reason: reason.to_string(),
        };
        let (host, port, has_tls, protocol) = match http_client::parse_url(text) {
            Ok(url) => {
                let client = http_client::builder(&url, tls)?.no_proxy().build()?;
                let in_url =
                    url.query_pairs().find(|(name, _)| name == "_token").map(|(_, token)| token.into_owned());
                let token = token
                    .or(in_url)
                    .or_else(|| TOKEN_VARIABLES.iter().find_map(|name| std::env::var(name).ok()));
                let host = http_client::host(&url).to_owned();
                let port = url.port_or_known_default().unwrap_or_default();
                (host, port, url.scheme() == "https", Protocol::Http { url, token, client })
            }
            Err(_) => {
                let url: RedisUrl = text.parse().map_err(|error| wrong(&error))?;
                let first = url.addresses()[0].clone();
                (first.host, first.port, url.has_tls(), Protocol::Resp(url))
            }
        };
        let tls = has_tls.then(|| {
            let server_name = ServerName::try_from(host.clone()).map_err(|error| wrong(&error))?;
            Ok::<_, ClientError>(ClientTls { config: tls.config(&host)?, server_name })
        });
        Ok(ApplicationUrl { tls: tls.transpose()?, host, port, protocol })
    }

    /// Connects to an address of the host, and logs in.
    pub(super) async fn open(&self, address: SocketAddr) -> Result<ApplicationClient<'_>, CallFailure> {
        match &self.protocol {
            Protocol::Http { url, token, client } => {
                Ok(ApplicationClient::Http { url, token: token.as_deref(), client })
            }
            Protocol::Resp(url) => {
                let mut client =
                    RespClient::connect(address, self.tls.clone(), STEP_TIMEOUT).await.map_err(broken)?;
                if let Some(refusal) = url.log_in(&mut client).await.map_err(broken)? {
                    return Err(CallFailure::Refused(refusal));
                }
                client.set_idle_timeout(STEP_TIMEOUT);
                if let Some(number) = url.db().filter(|number| *number > 0).map(|number| number.to_string())
                    && let Value::Error(refusal) =
                        client.call(&[b"SELECT", number.as_bytes()]).await.map_err(broken)?
                {
                    return Err(CallFailure::Refused(refusal));
                }
                // Reads then go to the leader. If the user may not choose that, the database's level applies.
                client.call(&[b"CLIENT", b"CONSISTENCY", b"linearizable"]).await.map_err(broken)?;
                Ok(ApplicationClient::Resp(client))
            }
        }
    }
}

/// A client whose reads go to the leader.
pub(super) enum ApplicationClient<'u> {
    Resp(RespClient),
    Http { url: &'u Url, token: Option<&'u str>, client: &'u reqwest::Client },
}

impl ApplicationClient<'_> {
    /// Sends a command. Returns its reply if that is text, and otherwise an empty string.
    pub(super) async fn call(&mut self, words: &[&str]) -> Result<String, CallFailure> {
        match self {
            ApplicationClient::Resp(client) => {
                let words: Vec<&[u8]> = words.iter().map(|word| word.as_bytes()).collect();
                match client.call(&words).await.map_err(broken)? {
                    Value::Error(line) => Err(CallFailure::Refused(line)),
                    Value::Bulk(text) => Ok(String::from_utf8_lossy(&text).into_owned()),
                    _ => Ok(String::new()),
                }
            }
            ApplicationClient::Http { url, token, client } => {
                let request = client.post((*url).clone()).header("meridian-consistency", "linearizable");
                let request = request
                    .bearer_auth(token.unwrap_or_default().trim())
                    .body(serde_json::json!(words).to_string());
                let failed = |error| broken(http_client::cause(error));
                let mut response = request.send().await.map_err(failed)?;
                let mut body = Vec::new();
                while let Some(chunk) = response.chunk().await.map_err(failed)?
                    && body.len() < RESPONSE_BYTES_MAX
                {
                    body.extend_from_slice(&chunk);
                }
                let reply: serde_json::Value = serde_json::from_slice(&body).unwrap_or_default();
                match (reply.get("result"), reply["error"].as_str()) {
                    (Some(result), _) => Ok(result.as_str().unwrap_or_default().to_owned()),
                    (None, Some(line)) => Err(CallFailure::Refused(line.to_owned())),
                    (None, None) => Err(broken(format!(
                        "the response ({}) is not that of the REST API",
                        response.status()
                    ))),
                }
            }
        }
    }
}

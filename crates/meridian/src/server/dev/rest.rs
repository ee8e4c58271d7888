//! Creates the HTTP tokens of `meridian dev`, and the environment variables with which client libraries find the
//! cluster.
//!
//! HTTP requires a token even where Redis clients need no password ([`meridian_proxy::Caller::authenticate`]). This
//! process therefore has two local users, one of them read-only. Their passwords are derived from a random secret that
//! is stored in a file ([`super::secret()`]), so a copied token stays valid across runs and no web page can guess it.

use std::net::{Ipv4Addr, Ipv6Addr, SocketAddr};

use meridian_admin::credentials::{ClientEnvironment, TokenAccess};
use meridian_command::token;
use meridian_proxy::DatabaseState;
use sha2::{Digest, Sha256};

use crate::failure::Failure;

/// The users behind the HTTP tokens, and their access.
const USERS: [(&str, TokenAccess); 2] =
    [("rest", TokenAccess::Full), ("rest-readonly", TokenAccess::ReadOnly)];

/// Adds the HTTP users to a proxy and returns their tokens. A token is `None` if the database already has a user of
/// that name, whose password is unknown here.
pub(super) fn create_tokens(db: &DatabaseState, secret: &str) -> Result<[Option<String>; 2], Failure> {
    let mut tokens = [None, None];
    for ((user, access), shown) in USERS.into_iter().zip(&mut tokens) {
        let password = hex(&Sha256::digest(format!("meridian dev {user} {secret}"))[..16]);
        let secret_rule = format!(">{password}");
        let rules = [&["on", &secret_rule], access.rules()].concat();
        let is_known = db.add_local_user(user, &rules).map_err(|error| Failure::running(error.text()))?;
        *shown = is_known.then(|| token::encode(user, &password));
    }
    Ok(tokens)
}

/// Formats the environment variables for clients, one per line. `clients` and `http` are the Redis and HTTP listen
/// addresses.
pub(super) fn environment(tokens: &[Option<String>; 2], clients: SocketAddr, http: SocketAddr) -> String {
    let [all, reads] = tokens;
    let (redis, rest) = (format!("redis://{}", reachable(clients)), format!("http://{}", reachable(http)));
    ClientEnvironment {
        redis_url: Some(&redis),
        rest_url: Some(&rest),
        token: all.as_deref(),
        read_only_token: reads.as_deref(),
    }
    .to_dotenv()
}

/// The URL that opens the console and logs in. The token is in the fragment, which a browser does not send.
pub(super) fn console_url(token: Option<&str>, http: SocketAddr) -> String {
    let encoded = |token| percent_encoding::utf8_percent_encode(token, percent_encoding::NON_ALPHANUMERIC);
    let login = token.map(|token| format!("#token={}", encoded(token))).unwrap_or_default();
    format!("http://{}/console/{login}", reachable(http))
}

/// Replaces a wildcard address with loopback, so that a local client can connect to it.
fn reachable(mut listened: SocketAddr) -> SocketAddr {
    if listened.ip().is_unspecified() {
        listened.set_ip(if listened.is_ipv4() {
            Ipv4Addr::LOCALHOST.into()
        } else {
            Ipv6Addr::LOCALHOST.into()
        });
    }
    listened
}

fn hex(bytes: &[u8]) -> String {
    bytes.iter().map(|byte| format!("{byte:02x}")).collect()
}

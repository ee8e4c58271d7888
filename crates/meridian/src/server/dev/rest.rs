//! What an application needs to find the cluster: the variables that client libraries read.
//!
//! HTTP asks for a token where Redis clients are let in without a password ([`meridian_proxy::Caller::authenticate`]). So there
//! are two users for it that only this process knows, one of which only reads. Their passwords come of a random secret that is
//! kept in a file ([`super::secret()`]): a token that was copied once is good the next time too, and no web page can guess it.

use std::net::{Ipv4Addr, Ipv6Addr, SocketAddr};

use meridian_admin::credentials::{ClientEnvironment, TokenAccess};
use meridian_command::token;
use meridian_proxy::DatabaseState;
use sha2::{Digest, Sha256};

use crate::failure::Failure;

/// The users of tokens, and what each may do.
const USERS: [(&str, TokenAccess); 2] =
    [("rest", TokenAccess::Full), ("rest-readonly", TokenAccess::ReadOnly)];

/// Lets the users in at a proxy. Answers their tokens, but for those whose password is not known here, because the data has a
/// user of that name.
pub(super) fn let_in(db: &DatabaseState, secret: &str) -> Result<[Option<String>; 2], Failure> {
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

/// The variables for clients of this cluster, one a line. `clients` and `http` are where it listens to them.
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

/// An address that a client on this machine can use.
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

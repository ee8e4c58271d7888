//! Creates the HTTP tokens of `meridian dev`.
//!
//! HTTP requires a token even where Redis clients need no password ([`meridian_proxy::Caller::authenticate`]). This
//! process therefore has two local users, one of them read-only. Their passwords are derived from a random secret that
//! is stored in a file ([`crate::secret`]), so a copied token stays valid across runs and no web page can guess it.

use meridian_admin::credentials::TokenAccess;
use meridian_command::token;
use meridian_proxy::DatabaseState;
use sha2::{Digest, Sha256};

use crate::DevError;

/// The users behind the HTTP tokens, and their access.
const USERS: [(&str, TokenAccess); 2] =
    [("rest", TokenAccess::Full), ("rest-readonly", TokenAccess::ReadOnly)];

/// Adds the HTTP users to a proxy and returns their tokens. A token is `None` if the database already has a user of
/// that name, whose password is unknown here.
pub(super) fn create_tokens(db: &DatabaseState, secret: &str) -> Result<[Option<String>; 2], DevError> {
    let mut tokens = [None, None];
    for ((user, access), shown) in USERS.into_iter().zip(&mut tokens) {
        let password =
            data_encoding::HEXLOWER.encode(&Sha256::digest(format!("meridian dev {user} {secret}"))[..16]);
        let secret_rule = format!(">{password}");
        let rules = [&["on", &secret_rule], access.rules()].concat();
        let is_known = db.add_local_user(user, &rules).map_err(|error| DevError::User(error.text()))?;
        *shown = is_known.then(|| token::encode(user, &password));
    }
    Ok(tokens)
}

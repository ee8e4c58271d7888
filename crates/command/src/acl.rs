//! Access control lists: command categories, users, and the check of a call against a user's rules.
//!
//! The module does no I/O. The proxy checks every call of a restricted user before routing it, and the engine checks
//! the calls that such a user's scripts make. A user is stored and shown as the text of its rules
//! ([`User::describe`]). Shards receive a [`Grant`] instead, which lists commands by id, so that every replica makes
//! the same decision regardless of the categories that its version knows.

mod categories;
mod command_set;
mod grant;
mod refused;
mod rules;
mod script_report;
mod selector;
mod user;

pub use categories::Categories;
pub use grant::Grant;
pub use refused::{AclDenial, Denial};
pub use rules::RuleError;
pub use script_report::ScriptReport;
pub use selector::{KeyAccess, KeyPattern, Selector};
pub use user::{User, is_word, password_hash};

//! Identifies the callers of the management API as authors of changes, and checks them again before a change.

use meridian_command::ReplyError;
use meridian_rt::net::sha256;
use meridian_topology::{AdminRole, Author, AuthorError};

use crate::{DatabaseState, ProcessState, admission::revocation};

impl ProcessState {
    /// The name, the role and the identity of an administrator's token, if it is valid.
    pub fn administrator<'t>(&self, token: &'t str) -> Option<(&'t str, AdminRole, Author)> {
        let administrators = &self.router.map().administrators;
        let (name, role) = administrators.authenticate(token, sha256, self.router.wall_ms())?;
        Some((name, role, administrators.author(name)?))
    }

    /// Checks an author against this process's map, and returns its expiry in Unix milliseconds.
    ///
    /// # Errors
    /// If the author was revoked or changed, or has expired.
    pub fn check_author(&self, author: &Author) -> Result<Option<u64>, AuthorError> {
        self.router.map().check_author(author, self.router.wall_ms())
    }
}

impl DatabaseState {
    /// Waits until this process is confirmed to know of every revocation.
    ///
    /// # Errors
    /// If no other node confirms that within the command timeout.
    pub async fn confirm_revocations(&self) -> Result<(), ReplyError> {
        revocation::wait(self, self.process.router.deadline()).await
    }
}

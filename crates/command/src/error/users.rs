//! Error replies of authentication, user changes and permission checks.

use super::ReplyError;

/// Errors of users.
impl ReplyError {
    /// Not authenticated.
    pub const NO_AUTH: ReplyError = ReplyError::new("NOAUTH Authentication required.");
    /// Protected mode rejects a client from another host while the default user has no password.
    pub const PROTECTED: ReplyError = ReplyError::new(
        "DENIED Redis is running in protected mode because protected mode is enabled and no password is set for the default \
         user. In this mode connections are only accepted from the loopback interface. If you want to connect from external \
         computers to Redis you may adopt one of the following solutions: 1) Set a password for the whole cluster, sending the \
         command 'CONFIG SET requirepass <password>' from the loopback interface by connecting from a host on which a process \
         of the cluster is running. 2) Alternatively start every process with the setting 'password', or with the file that \
         has it in 'password_file'. 3) Just disable protected mode sending the command 'CONFIG SET protected-mode no' from the \
         loopback interface, however MAKE SURE the process is not publicly accessible from internet if you do so. Set \
         'protected_mode' to 'no' and restart the process to make this change permanent. NOTE: You only need to do one of the \
         above things in order for the server to start accepting connections from the outside.",
    );
    /// HELLO without AUTH where authentication is needed.
    pub const HELLO_NO_AUTH: ReplyError = ReplyError::new(
        "NOAUTH HELLO must be called with the client already authenticated, otherwise the HELLO <proto> AUTH <user> \
         <pass> option can be used to authenticate the client and select the RESP protocol version at the same time",
    );
    /// Wrong user or password.
    pub const WRONG_PASS: ReplyError =
        ReplyError::new("WRONGPASS invalid username-password pair or user is disabled.");
    /// AUTH with a password where none is set.
    pub const NO_PASSWORD_SET: ReplyError = ReplyError::new(
        "ERR AUTH <password> called without any password configured for the default user. Are you sure your \
         configuration is correct?",
    );
    /// The change to the users could not be sent to the meta group, and was not applied.
    pub const USERS_NOT_CHANGED: ReplyError =
        ReplyError::new(not_applied!("CLUSTERDOWN The cluster's users cannot be changed now"));
    /// The meta group did not answer in time, so the change to the users may or may not have been applied.
    pub const USERS_UNKNOWN: ReplyError =
        ReplyError::new("TIMEOUT No answer in time, the users may or may not be changed");
    /// The change to the users is applied, but did not reach this process in time.
    pub const USERS_NOT_HERE: ReplyError =
        ReplyError::new("TIMEOUT The users are changed, but this process does not know of it yet");

    /// The command must be audited, but the audit log cannot be written.
    pub fn unaudited(reason: &str) -> ReplyError {
        let rest = "Commands that must be in it are refused until it can be";
        ReplyError::from_text(format!("MISCONF {reason}. {rest}"))
    }

    /// BY or GET of SORT is denied, because the user may not read all keys.
    pub fn pattern_denied(option: &[u8]) -> ReplyError {
        let option = option.to_ascii_uppercase();
        let rest = b" option of SORT denied due to insufficient ACL permissions.";
        ReplyError::from_bytes([b"ERR ", option.as_slice(), rest].concat())
    }
}

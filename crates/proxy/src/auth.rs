//! Authentication and authorization: users, tokens as passwords, throttling of failed logins, and `ACL LOG`.

pub(crate) mod acl_log;
mod authors;
pub(crate) mod credentials;
pub(crate) mod throttle;
pub(crate) mod users;

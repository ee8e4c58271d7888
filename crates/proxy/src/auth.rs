//! Authentication and authorization: users, throttling of failed logins, and `ACL LOG`.

pub(crate) mod acl_log;
pub(crate) mod throttle;
pub(crate) mod users;

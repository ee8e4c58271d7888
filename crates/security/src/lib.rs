//! The certificates and master keys of a cluster: the private certificate authority, the sources of master keys, and
//! the tasks that reload both in a running process.
//!
//! TLS itself is in `meridian_rt::net::tls`, and encryption in `meridian_cipher`.

pub mod authority;
pub mod certificate_reload;
pub mod key_reload;
pub mod key_source;
pub mod secret_file;

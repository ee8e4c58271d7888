//! Keeps a static binary from loading the machine's modules for name resolution.
//!
//! glibc loads those that `/etc/nsswitch.conf` names, together with a second C library, and some then crash the process.

#![expect(unsafe_code, reason = "glibc offers this only as a C function")]

use std::ffi::{c_char, c_int};

unsafe extern "C" {
    fn __nss_configure_lookup(database: *const c_char, services: *const c_char) -> c_int;
}

/// Selects the services that are built into glibc. Returns whether that has succeeded.
pub(crate) fn use_built_in_services() -> bool {
    [(c"hosts", c"files dns"), (c"passwd", c"files"), (c"services", c"files")].iter().all(
        |(database, services)| {
            // SAFETY: both texts end with a zero byte, and live as long as the process.
            unsafe { __nss_configure_lookup(database.as_ptr(), services.as_ptr()) == 0 }
        },
    )
}

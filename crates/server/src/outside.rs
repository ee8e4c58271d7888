//! The parts of the doctor that call servers outside the cluster: the check of the way to an application's URL, and the
//! webhook. The findings about the cluster itself come from `meridian_doctor`.

mod client;
mod http_client;
pub mod way;
mod webhook;

pub use client::ApplicationUrl;
pub use http_client::parse_url;
pub use webhook::Webhook;

/// Why no client can be created for a URL. No message quotes the URL, because it may hold a secret.
#[derive(Debug, thiserror::Error)]
pub enum ClientError {
    /// The value of this setting or flag is malformed.
    #[error("{setting}: {reason}")]
    Url { setting: &'static str, reason: String },
    /// A certificate or key cannot be used.
    #[error(transparent)]
    Tls(#[from] meridian_client::ServerError),
    /// The HTTP library has refused its configuration.
    #[error(transparent)]
    Http(#[from] reqwest::Error),
}

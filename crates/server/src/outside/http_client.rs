//! Builds the clients with which this program calls HTTP servers: the endpoint of an application, and the webhook.

use std::{error::Error, time::Duration};

use meridian_client::ServerTls;
use reqwest::{ClientBuilder, Url, redirect::Policy};

use super::ClientError;

const REQUEST_TIMEOUT: Duration = Duration::from_secs(5);

/// Parses an `http://` or `https://` URL. The error does not quote it, because it may hold a secret.
pub fn parse_url(text: &str) -> Result<Url, &'static str> {
    let url = Url::parse(text.trim().trim_matches(['"', '\''])).ok();
    url.filter(|url| matches!(url.scheme(), "http" | "https") && url.has_host())
        .ok_or("write an http:// or https:// URL")
}

/// The host of a URL, without the brackets of an IPv6 address.
pub(crate) fn host(url: &Url) -> &str {
    url.host_str().unwrap_or_default().trim_matches(['[', ']'])
}

/// A client for the server of `url`. It follows no redirects, which could take a secret elsewhere.
///
/// # Errors
/// Fails if a file of `tls` cannot be used.
pub(crate) fn builder(url: &Url, tls: &ServerTls) -> Result<ClientBuilder, ClientError> {
    let config = rustls::ClientConfig::clone(&*tls.config(host(url))?);
    Ok(reqwest::Client::builder()
        .tls_backend_preconfigured(config)
        .redirect(Policy::none())
        .timeout(REQUEST_TIMEOUT))
}

/// The innermost cause of an error, which does not quote the URL.
pub(crate) fn cause(error: reqwest::Error) -> String {
    let error = error.without_url();
    let causes = std::iter::successors(Some(&error as &dyn Error), |error| (*error).source());
    causes.last().map(ToString::to_string).unwrap_or_default()
}

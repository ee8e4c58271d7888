//! The client of an S3 bucket, configured by the `AWS_*` variables.
//!
//! All values are checked here, before the first request: `object_store` panics on a URL or a header that is not valid, and
//! asks the metadata address of EC2 whenever it lacks a complete source of credentials.

mod checksums;
mod transport;

use std::{collections::HashMap, ffi::OsString, fs, time::Duration};

use object_store::{
    BackoffConfig, Certificate, ClientConfigKey, ClientOptions, Error, RetryConfig,
    aws::{AmazonS3Builder, AmazonS3ConfigKey as Key, Checksum},
};
use reqwest::Url;
use rustls::crypto::CryptoProvider;

use super::root_cause;
use crate::BackupReporter;
use checksums::ChecksumsOnDemand;
use transport::S3Connector;

/// The longest retry timeout. A retry carries the signature of the first attempt, which S3 accepts for 15 minutes.
pub const RETRY_TIMEOUT_MAX: Duration = Duration::from_secs(14 * 60);
const BACKOFF: BackoffConfig = BackoffConfig {
    init_backoff: Duration::from_millis(500),
    max_backoff: Duration::from_secs(15),
    base: 3.0,
};
const CA_BUNDLE: &str = "AWS_CA_BUNDLE";
/// The longest URL in a variable, in bytes.
const URL_BYTES_MAX: usize = 2048;

/// Sources of credentials that take two variables, in the order in which `object_store` tries them.
const CREDENTIAL_PAIRS: [[(Key, &str); 2]; 3] = [
    [(Key::AccessKeyId, "AWS_ACCESS_KEY_ID"), (Key::SecretAccessKey, "AWS_SECRET_ACCESS_KEY")],
    [(Key::WebIdentityTokenFile, "AWS_WEB_IDENTITY_TOKEN_FILE"), (Key::RoleArn, "AWS_ROLE_ARN")],
    [
        (Key::ContainerCredentialsFullUri, "AWS_CONTAINER_CREDENTIALS_FULL_URI"),
        (Key::ContainerAuthorizationTokenFile, "AWS_CONTAINER_AUTHORIZATION_TOKEN_FILE"),
    ],
];

/// Makes the client of a bucket. It retries each request for `retry_timeout`. No request is sent here.
///
/// # Errors
/// If a variable or the name of the bucket is not valid, or no source of credentials is complete. The text names the variable.
pub(super) fn bucket(
    name: &str,
    variables: impl IntoIterator<Item = (OsString, OsString)>,
    retry_timeout: Duration,
    reporter: BackupReporter,
) -> Result<ChecksumsOnDemand, String> {
    let settings = S3Settings::read(variables)?;
    settings.check_bucket(name)?;
    settings.check_credentials()?;
    #[expect(deprecated, reason = "the same library as in the rest of the program")]
    let provider = rustls::crypto::ring::default_provider();
    // Fails only if this process has installed a provider before.
    drop(CryptoProvider::install_default(provider));
    let own_timeout = settings.get(Key::Client(ClientConfigKey::Timeout)).is_some();
    let builder = settings
        .values
        .iter()
        .fold(AmazonS3Builder::new(), |builder, (key, variable)| builder.with_config(*key, &variable.value))
        .with_bucket_name(name)
        .with_retry(RetryConfig { backoff: BACKOFF, max_retries: usize::MAX, retry_timeout })
        .with_http_connector(S3Connector { adaptive_timeout: !own_timeout, reporter })
        .with_disable_bulk_delete(true);
    let options = settings.client_options()?;
    let build = |options| {
        let builder = builder.clone().with_client_options(options);
        let with_checksums = builder.clone().with_checksum_algorithm(Checksum::SHA256);
        builder.build().map(|plain| ChecksumsOnDemand::new(plain, with_checksums))
    };
    // The HTTP client demands the system's root certificates even if it will never use TLS.
    let built = match build(options.clone()) {
        Err(_) if settings.is_plain_http() => build(options.with_no_system_certificates(true)),
        built => built,
    };
    built.map_err(|error| settings.explain(&error))
}

/// The variables that are set and not empty.
struct S3Settings {
    /// The variable that sets each key.
    values: HashMap<Key, AwsVariable>,
    ca_bundle: Option<String>,
}

struct AwsVariable {
    name: String,
    value: String,
}

impl S3Settings {
    fn read(variables: impl IntoIterator<Item = (OsString, OsString)>) -> Result<S3Settings, String> {
        let mut settings = S3Settings { values: HashMap::new(), ca_bundle: None };
        for (name, value) in variables {
            let Some(name) = name.to_str().filter(|name| name.starts_with("AWS_") && !value.is_empty())
            else {
                continue;
            };
            let value = value.into_string().map_err(|_| format!("{name} is not valid UTF-8"));
            if name == CA_BUNDLE {
                settings.ca_bundle = Some(value?);
            } else if let Ok(key) = name.to_ascii_lowercase().parse::<Key>() {
                let value = value?;
                check_value(key, &value).map_err(|why| format!("{name} {why}"))?;
                settings.values.insert(key, AwsVariable { name: name.to_owned(), value });
            }
        }
        Ok(settings)
    }

    fn get(&self, key: Key) -> Option<&str> {
        self.values.get(&key).map(|variable| variable.value.as_str())
    }

    fn endpoint(&self) -> Option<&str> {
        self.get(Key::S3Endpoint).or_else(|| self.get(Key::Endpoint))
    }

    fn is_plain_http(&self) -> bool {
        self.endpoint().is_some_and(|endpoint| Url::parse(endpoint).is_ok_and(|url| url.scheme() == "http"))
    }

    fn check_bucket(&self, name: &str) -> Result<(), String> {
        // Ceph writes a tenant before a colon.
        if !name.bytes().all(|byte| byte.is_ascii_alphanumeric() || b".-_:".contains(&byte))
            || !name.starts_with(|first: char| first.is_ascii_alphanumeric())
            || name.len() > 255
        {
            return Err("the name of a bucket has up to 255 letters, digits, dots and hyphens".to_owned());
        }
        // Without an endpoint, both become parts of a host name.
        let region = self.get(Key::Region).or_else(|| self.get(Key::DefaultRegion)).unwrap_or("us-east-1");
        if self.endpoint().is_none()
            && check_url(&format!("https://{name}.s3.{region}.amazonaws.com")).is_err()
        {
            return Err(format!(
                "Amazon S3 has no bucket \"{name}\" in a region \"{region}\": check both, or set AWS_ENDPOINT_URL"
            ));
        }
        Ok(())
    }

    fn check_credentials(&self) -> Result<(), String> {
        let is_set = |(key, _): &(Key, &str)| self.get(*key).is_some();
        let half = |pair: &[(Key, &str); 2]| {
            let set = pair.iter().find(|one| is_set(one))?;
            let missing = pair.iter().find(|one| !is_set(one))?;
            Some(format!("{} is set, but {} is not: set both", set.1, missing.1))
        };
        // Half of a key pair hides all other sources.
        if let Some(half) = half(&CREDENTIAL_PAIRS[0]) {
            return Err(half);
        }
        let is_complete = CREDENTIAL_PAIRS.iter().any(|pair| pair.iter().all(is_set))
            || self.get(Key::ContainerCredentialsRelativeUri).is_some()
            || self.get(Key::MetadataEndpoint).is_some()
            || self.get(Key::SkipSignature) == Some("true");
        if is_complete {
            return Ok(());
        }
        Err(CREDENTIAL_PAIRS.iter().find_map(half).unwrap_or_else(|| {
            "there are no credentials: set AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY".to_owned()
        }))
    }

    fn client_options(&self) -> Result<ClientOptions, String> {
        // Unless AWS_TIMEOUT sets one, the timeout is that of the transport.
        let mut options = ClientOptions::new().with_timeout_disabled().with_allow_http(self.is_plain_http());
        for (key, AwsVariable { value, .. }) in &self.values {
            if let Key::Client(key) = key {
                options = options.with_config(*key, value);
            }
        }
        let Some(file) = &self.ca_bundle else { return Ok(options) };
        let text = fs::read(file).map_err(|error| format!("{CA_BUNDLE}: {file}: {error}"))?;
        let roots = Certificate::from_pem_bundle(&text).ok().filter(|roots| !roots.is_empty());
        let roots = roots.ok_or_else(|| format!("{CA_BUNDLE}: {file} has no certificate in PEM format"))?;
        // As in Amazon's tools, the bundle replaces the system's root certificates.
        Ok(roots
            .into_iter()
            .fold(options.with_no_system_certificates(true), ClientOptions::with_root_certificate))
    }

    /// Why the client cannot be built, with the variable whose value the error quotes.
    fn explain(&self, error: &Error) -> String {
        let whole = error.to_string();
        let reason = root_cause(error);
        if reason.contains("No CA certificates") {
            return format!(
                "this system has no root certificates: install ca-certificates, or set {CA_BUNDLE}"
            );
        }
        match self.values.values().find(|AwsVariable { value, .. }| whole.contains(&format!("\"{value}\""))) {
            Some(AwsVariable { name, .. }) => format!("{name} is not valid: {reason}"),
            None => format!("an AWS_ variable is not valid: {reason}"),
        }
    }
}

/// Checks one variable. The error continues a sentence that begins with its name, and never shows the value.
fn check_value(key: Key, value: &str) -> Result<(), &'static str> {
    if key != Key::Client(ClientConfigKey::ProxyCaCertificate) && value.contains(char::is_control) {
        return Err("contains a line break or another control character: remove it");
    }
    let is_word =
        |word: &str| word.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"-_.".contains(&byte));
    match key {
        Key::Endpoint | Key::S3Endpoint | Key::StsEndpoint | Key::MetadataEndpoint => {
            if value.contains(['?', '#', '@']) {
                return Err("has a user, a query or a fragment: write only scheme, host, port and path");
            }
            check_url(value)
        }
        Key::ContainerCredentialsFullUri => check_url(value),
        Key::ContainerCredentialsRelativeUri
            if !value.starts_with('/') || check_url(&format!("http://host{value}")).is_err() =>
        {
            Err("is not a URL path: it must begin with /")
        }
        Key::Region | Key::DefaultRegion if !is_word(value) => Err("is not a region, such as eu-central-1"),
        _ => Ok(()),
    }
}

/// `object_store` parses each URL with two libraries, which accept different things.
fn check_url(text: &str) -> Result<(), &'static str> {
    let has_scheme =
        text.parse::<http::Uri>().is_ok_and(|uri| matches!(uri.scheme_str(), Some("http" | "https")));
    if has_scheme && text.len() <= URL_BYTES_MAX && Url::parse(text).is_ok() {
        Ok(())
    } else {
        Err("is not a URL: write http://HOST:PORT or https://HOST")
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const KEYS: &str = "AWS_ACCESS_KEY_ID=a;AWS_SECRET_ACCESS_KEY=b";

    /// Variables as `NAME=value;NAME=value`.
    fn variables(text: &str) -> Vec<(OsString, OsString)> {
        let pairs = text.split(';').filter_map(|pair| pair.split_once('='));
        pairs.map(|(name, value)| (name.into(), value.into())).collect()
    }

    fn refusal(name: &str, text: &str) -> String {
        bucket(name, variables(text), Duration::ZERO, BackupReporter::new(|_| ())).map(drop).expect_err(text)
    }

    #[test]
    fn a_value_that_is_not_valid_is_refused_by_its_name() {
        for (variable, complaint) in [
            ("AWS_ENDPOINT_URL=localhost:9000", "is not a URL"),
            ("AWS_ENDPOINT_URL=127.0.0.1:9000", "is not a URL"),
            ("AWS_ENDPOINT_URL=ftp://host", "is not a URL"),
            ("AWS_ENDPOINT_URL=http://", "is not a URL"),
            ("AWS_ENDPOINT_URL=http://host:99999", "is not a URL"),
            ("AWS_ENDPOINT_URL=http://host ", "is not a URL"),
            ("AWS_ENDPOINT_URL_S3=http://host/a b", "is not a URL"),
            ("AWS_ENDPOINT_URL_S3=http://host?a", "a query"),
            ("AWS_METADATA_ENDPOINT=host", "is not a URL"),
            ("AWS_CONTAINER_CREDENTIALS_RELATIVE_URI=path", "must begin with /"),
            ("AWS_ACCESS_KEY_ID=a\r", "line break"),
            ("AWS_SECRET_ACCESS_KEY=a\n", "line break"),
            ("AWS_SESSION_TOKEN=a\n", "line break"),
            ("AWS_REGION=eu central", "is not a region"),
            ("AWS_TIMEOUT=soon", "is not valid"),
            ("AWS_CA_BUNDLE=/nowhere", "No such file"),
            ("AWS_CA_BUNDLE=Cargo.toml", "no certificate"),
        ] {
            let said = refusal("vault", &format!("{KEYS};{variable}"));
            let name = variable.split_once('=').unwrap().0;
            assert!(said.starts_with(name) && said.contains(complaint), "{variable}: {said}");
        }
        for name in ["a b", "a?b", "..", "ä"] {
            assert!(refusal(name, KEYS).contains("the name of a bucket"), "{name}");
        }
        assert!(refusal("tenant:vault", KEYS).contains("Amazon S3 has no bucket"));
    }

    #[test]
    fn half_of_a_source_of_credentials_is_refused() {
        for (text, complaint) in [
            ("", "there are no credentials"),
            ("AWS_ACCESS_KEY_ID=;AWS_SECRET_ACCESS_KEY=;AWS_SESSION_TOKEN=a", "there are no credentials"),
            ("AWS_ACCESS_KEY_ID=a;AWS_METADATA_ENDPOINT=http://host", "AWS_SECRET_ACCESS_KEY is not"),
            ("AWS_WEB_IDENTITY_TOKEN_FILE=a", "AWS_ROLE_ARN is not"),
            (
                "AWS_CONTAINER_CREDENTIALS_FULL_URI=http://host",
                "AWS_CONTAINER_AUTHORIZATION_TOKEN_FILE is not",
            ),
        ] {
            let said = refusal("vault", text);
            assert!(said.contains(complaint), "{text}: {said}");
        }
        for text in
            [KEYS, "AWS_WEB_IDENTITY_TOKEN_FILE=a;AWS_ROLE_ARN=b", "AWS_METADATA_ENDPOINT=http://host"]
        {
            assert_eq!(S3Settings::read(variables(text)).unwrap().check_credentials(), Ok(()), "{text}");
        }
    }

    #[test]
    fn empty_variables_are_unset_and_client_options_are_kept() {
        let text =
            "AWS_ENDPOINT_URL_S3=;AWS_ENDPOINT_URL=http://host;AWS_PROXY_URL=http://proxy;AWS_TIMEOUT=7s";
        let options = S3Settings::read(variables(text)).unwrap().client_options().unwrap();
        let keys = [ClientConfigKey::AllowHttp, ClientConfigKey::ProxyUrl, ClientConfigKey::Timeout];
        assert_eq!(keys.map(|key| options.get_config_value(&key).unwrap()), ["true", "http://proxy", "7s"]);
    }
}

//! One attempt of a request to S3: its timeout, and whether `object_store` may retry it.
//!
//! A fixed timeout is either too long for a dead connection or too short for a part of a file on a slow link. So it begins
//! short and doubles whenever a request exceeds it, as TCP's retransmission timeout does. Failed attempts are reported to
//! the operator, since retries can go on for minutes.

use std::{error::Error, io, time::Duration};

use http::StatusCode;
use object_store::{
    ClientOptions,
    client::{
        HttpClient, HttpConnector, HttpError, HttpErrorKind, HttpRequest, HttpResponse, HttpService,
        ReqwestConnector,
    },
};
use parking_lot::Mutex;
use tokio::time::{Instant, timeout};

use crate::BackupReporter;

/// The timeout of the first request, for sending it and reading all of its response.
const REQUEST_TIMEOUT_MIN: Duration = Duration::from_secs(30);
/// Three parts of 16 MiB in this time need 0.85 Mbit/s.
const REQUEST_TIMEOUT_MAX: Duration = Duration::from_secs(480);
/// At most one failed attempt is reported in this time.
const REPORT_INTERVAL: Duration = Duration::from_secs(30);

/// Makes the HTTP clients of a bucket.
#[derive(Debug)]
pub(super) struct S3Connector {
    /// False if the client options have a timeout of their own.
    pub(super) adaptive_timeout: bool,
    pub(super) reporter: BackupReporter,
}

impl HttpConnector for S3Connector {
    fn connect(&self, options: &ClientOptions) -> object_store::Result<HttpClient> {
        let client = ReqwestConnector::default().connect(options)?;
        Ok(HttpClient::new(S3Transport::new(client, self.adaptive_timeout, self.reporter.clone())))
    }
}

#[derive(Debug)]
struct S3Transport {
    client: HttpClient,
    reporter: BackupReporter,
    timeout: Mutex<Duration>,
    reported: Mutex<Option<Instant>>,
}

impl S3Transport {
    fn new(client: HttpClient, adaptive_timeout: bool, reporter: BackupReporter) -> S3Transport {
        let timeout = if adaptive_timeout { REQUEST_TIMEOUT_MIN } else { Duration::MAX };
        S3Transport { client, reporter, timeout: Mutex::new(timeout), reported: Mutex::default() }
    }

    /// Reads the whole response here, so that a connection that breaks within the body is retried too.
    async fn attempt(&self, request: HttpRequest) -> Result<HttpResponse, HttpError> {
        let (head, body) = self.client.execute(request).await.map_err(classify)?.into_parts();
        let body = body.bytes().await.map_err(|error| HttpError::new(HttpErrorKind::Request, error))?;
        Ok(HttpResponse::from_parts(head, body.into()))
    }

    fn report(&self, host: &str, why: &dyn std::fmt::Display) {
        let mut reported = self.reported.lock();
        if reported.is_none_or(|last| last.elapsed() >= REPORT_INTERVAL) {
            *reported = Some(Instant::now());
            self.reporter.note(&format!("{host}: {why}; retrying"));
        }
    }
}

#[async_trait::async_trait]
impl HttpService for S3Transport {
    async fn call(&self, request: HttpRequest) -> Result<HttpResponse, HttpError> {
        let host = request.uri().host().unwrap_or_default().to_owned();
        let limit = *self.timeout.lock();
        let outcome = timeout(limit, self.attempt(request)).await.unwrap_or_else(|_| {
            // Requests that time out together double it once.
            let mut next = self.timeout.lock();
            *next = (*next).max(limit.saturating_mul(2).min(REQUEST_TIMEOUT_MAX));
            let late = io::Error::other(format!("no response within {} s", limit.as_secs()));
            Err(HttpError::new(HttpErrorKind::Request, late))
        });
        match &outcome {
            Ok(response) if is_transient(response.status()) => self.report(&host, &response.status()),
            Err(error) if error.kind() == HttpErrorKind::Request => {
                self.report(&host, causes(error).last().unwrap_or(error));
            }
            _ => {}
        }
        outcome
    }
}

fn is_transient(status: StatusCode) -> bool {
    status.is_server_error() || [StatusCode::TOO_MANY_REQUESTS, StatusCode::REQUEST_TIMEOUT].contains(&status)
}

/// Gives an error the kind `Request`, which is always retried, or `Unknown`, which never is. All requests of a backup can be
/// repeated; a TLS failure is permanent.
fn classify(error: HttpError) -> HttpError {
    let of_tls = causes(&error).find_map(|cause| cause.downcast_ref::<rustls::Error>());
    let advice = match of_tls {
        Some(rustls::Error::InvalidCertificate(why)) => format!(
            "the certificate of the endpoint is not accepted ({why}): if it is of a private authority, set AWS_CA_BUNDLE"
        ),
        Some(rustls::Error::InvalidMessage(_)) if error.kind() == HttpErrorKind::Connect => {
            "the endpoint does not speak TLS: write its URL with http://".to_owned()
        }
        _ if causes(&error).any(|cause| cause.downcast_ref().is_some_and(reqwest::Error::is_builder)) => {
            return error;
        }
        _ => return HttpError::new(HttpErrorKind::Request, error),
    };
    HttpError::new(HttpErrorKind::Unknown, io::Error::other(advice))
}

/// An error and its causes, including those that `io::Error` wraps and does not give as its source.
fn causes<'e>(error: &'e (dyn Error + 'static)) -> impl Iterator<Item = &'e (dyn Error + 'static)> {
    std::iter::successors(Some(error), |&error| match error.downcast_ref().and_then(io::Error::get_ref) {
        Some(inner) => Some(inner as &(dyn Error + 'static)),
        None => error.source(),
    })
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;

    use super::*;

    /// A server that needs this long for every request.
    #[derive(Debug)]
    struct SlowServer(Duration);

    #[async_trait::async_trait]
    impl HttpService for SlowServer {
        async fn call(&self, _: HttpRequest) -> Result<HttpResponse, HttpError> {
            tokio::time::sleep(self.0).await;
            Ok(HttpResponse::new(Bytes::new().into()))
        }
    }

    #[tokio::test(start_paused = true)]
    async fn the_timeout_doubles_until_a_slow_request_fits() {
        let transport = S3Transport::new(
            HttpClient::new(SlowServer(Duration::from_secs(100))),
            true,
            BackupReporter::new(|_| ()),
        );
        let call = || transport.call(HttpRequest::new(Bytes::new().into()));
        for seconds in [30, 60] {
            let (one, other) = tokio::join!(call(), call());
            for error in [one.unwrap_err(), other.unwrap_err()] {
                assert_eq!(error.kind(), HttpErrorKind::Request);
                assert!(error.to_string().contains(&format!("within {seconds} s")), "{error}");
            }
        }
        assert!(call().await.is_ok());
    }

    #[test]
    fn broken_connections_are_retried_and_refused_certificates_are_not() {
        let reset =
            HttpError::new(HttpErrorKind::Interrupted, io::Error::from(io::ErrorKind::ConnectionReset));
        assert_eq!(classify(reset).kind(), HttpErrorKind::Request);
        let refused = io::Error::other(rustls::Error::from(rustls::CertificateError::UnknownIssuer));
        let refused = classify(HttpError::new(HttpErrorKind::Connect, io::Error::other(refused)));
        assert_eq!(refused.kind(), HttpErrorKind::Unknown);
        assert!(refused.to_string().contains("AWS_CA_BUNDLE"), "{refused}");
    }
}

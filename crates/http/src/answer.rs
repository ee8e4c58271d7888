//! Builds HTTP responses with their common headers, and maps error replies to status codes.

use std::sync::Arc;

use bytes::Bytes;
use futures_util::{StreamExt, stream};
use http::{
    HeaderMap, HeaderValue, Response, StatusCode,
    header::{
        ACCESS_CONTROL_ALLOW_HEADERS, ACCESS_CONTROL_ALLOW_METHODS, ACCESS_CONTROL_ALLOW_ORIGIN,
        ACCESS_CONTROL_EXPOSE_HEADERS, ACCESS_CONTROL_MAX_AGE, ACCESS_CONTROL_REQUEST_HEADERS, ALLOW,
        CACHE_CONTROL, CONTENT_LENGTH, CONTENT_TYPE, RETRY_AFTER, WWW_AUTHENTICATE,
    },
};
use http_body_util::{BodyExt, Either, Full, StreamBody, combinators::UnsyncBoxBody};
use hyper::body::{Body as _, Frame};
use meridian_command::ReplyError;
use meridian_proxy::{BufferLease, QuotaAllowance, Rejection};
use meridian_rt::clock::wall_ms;

use crate::{
    json::{self, JsonResults, MalformedReply},
    peer::HttpConnection,
};

/// A response body, either buffered or streamed.
pub(crate) type Body = Either<Full<Bytes>, UnsyncBoxBody<Bytes, MalformedReply>>;

/// Replies larger than this many bytes are converted to JSON while they are sent.
const LONG: usize = 256 << 10;
/// The size in bytes of a chunk of a streamed body. Converting one takes less than a millisecond.
const PIECE: usize = 128 << 10;

/// The request and response header that carries the client's session token.
pub(crate) const SYNC_TOKEN: &str = "upstash-sync-token";

/// The request header that selects the read level.
pub(crate) const CONSISTENCY: &str = "meridian-consistency";

const METHODS: &str = "GET, HEAD, POST, PUT, OPTIONS";

/// A response with the content type `kind`. Caching is disabled, because the body is the reply to a command.
pub(crate) fn response(status: StatusCode, kind: HeaderValue, body: Body) -> Response<Body> {
    let mut response = Response::new(body);
    *response.status_mut() = status;
    let headers = response.headers_mut();
    headers.insert(CONTENT_TYPE, kind);
    headers.insert(CACHE_CONTROL, const { HeaderValue::from_static("no-store") });
    headers.insert(ACCESS_CONTROL_ALLOW_ORIGIN, const { HeaderValue::from_static("*") });
    headers.insert(ACCESS_CONTROL_EXPOSE_HEADERS, const { HeaderValue::from_static(SYNC_TOKEN) });
    response
}

/// A JSON response with the results of commands. Large results are converted as the client reads them, so that only
/// the RESP replies are held in memory.
pub(crate) fn results(status: StatusCode, mut results: JsonResults) -> Response<Body> {
    let length = results.bytes_left();
    if length <= LONG {
        let mut text = Vec::with_capacity(length + 32);
        return match results.write(&mut text, usize::MAX) {
            Ok(_) => json(status, text),
            Err(MalformedReply) => {
                error_as(StatusCode::INTERNAL_SERVER_ERROR, ReplyError::INTERNAL_MALFORMED.line())
            }
        };
    }
    let pieces = stream::unfold(Some(results), |results| async move {
        let mut results = results?;
        let mut text = Vec::with_capacity(PIECE);
        Some(match results.write(&mut text, PIECE) {
            Ok(more) => (Ok(Frame::data(Bytes::from(text))), more.then_some(results)),
            // Abort the response, so that the client cannot mistake the partial body for a complete one.
            Err(malformed) => (Err(malformed), None),
        })
    });
    let body = Either::Right(BodyExt::boxed_unsync(StreamBody::new(pieces)));
    response(status, HeaderValue::from_static("application/json"), body)
}

/// A response whose body is already serialized JSON.
pub(crate) fn json(status: StatusCode, text: Vec<u8>) -> Response<Body> {
    response(status, const { HeaderValue::from_static("application/json") }, whole(text))
}

/// A successful response whose body is CSV.
pub(crate) fn csv(text: String) -> Response<Body> {
    response(StatusCode::OK, HeaderValue::from_static("text/csv; charset=utf-8"), whole(text.into_bytes()))
}

/// A response with a raw binary body.
pub(crate) fn binary(status: StatusCode, bytes: Vec<u8>) -> Response<Body> {
    response(status, HeaderValue::from_static("application/octet-stream"), whole(bytes))
}

fn whole(bytes: Vec<u8>) -> Body {
    Either::Left(Full::new(Bytes::from(bytes)))
}

/// An `{"error":…}` response whose status is derived from the error line.
pub(crate) fn error(line: &[u8]) -> Response<Body> {
    with_retry_after(error_as(status(line), line), line)
}

/// An `{"error":…}` response with the given status.
pub(crate) fn error_as(status: StatusCode, line: &[u8]) -> Response<Body> {
    let mut text = Vec::new();
    json::error(line, &mut text);
    let mut response = json(status, text);
    match status {
        StatusCode::UNAUTHORIZED => {
            response.headers_mut().insert(WWW_AUTHENTICATE, HeaderValue::from_static("Bearer"));
        }
        StatusCode::METHOD_NOT_ALLOWED => {
            response.headers_mut().insert(ALLOW, HeaderValue::from_static(METHODS));
        }
        _ => {}
    }
    response
}

/// The response to a request whose body has stalled.
pub(crate) fn stalled() -> Response<Body> {
    error_as(StatusCode::REQUEST_TIMEOUT, b"ERR the body of the request has stopped arriving")
}

/// Adds the `x-ratelimit-*` headers, which tell the client how much of its database's command quota is left.
pub(crate) fn add_rate_limit_headers(
    headers: &mut HeaderMap,
    QuotaAllowance { limit, remaining, reset_seconds }: QuotaAllowance,
) {
    const EXPOSED: &str =
        "upstash-sync-token, x-ratelimit-limit, x-ratelimit-remaining, x-ratelimit-reset, retry-after";
    headers.insert("x-ratelimit-limit", limit.into());
    headers.insert("x-ratelimit-remaining", remaining.into());
    headers.insert("x-ratelimit-reset", reset_seconds.into());
    headers.insert(ACCESS_CONTROL_EXPOSE_HEADERS, HeaderValue::from_static(EXPOSED));
}

/// Streams a large body in chunks, so that the connection can detect a client that has stopped reading. `lease` is
/// held until such a body is dropped.
pub(crate) fn stream_if_large(
    mut response: Response<Body>,
    peer: &Arc<HttpConnection>,
    lease: BufferLease,
) -> Response<Body> {
    match response.body().size_hint().exact() {
        Some(length) if length <= PIECE as u64 => return response,
        Some(length) => drop(response.headers_mut().insert(CONTENT_LENGTH, length.into())),
        None => {}
    }
    let sending = peer.begin_sending();
    response.map(|body| {
        let begin = (body.into_data_stream(), Bytes::new(), sending, lease);
        let pieces = stream::unfold(begin, |(mut body, mut rest, sending, lease)| async move {
            sending.advance();
            if rest.is_empty() {
                match body.next().await? {
                    Ok(next) => rest = next,
                    Err(_) => return Some((Err(MalformedReply), (body, rest, sending, lease))),
                }
            }
            let piece = rest.split_to(rest.len().min(PIECE));
            Some((Ok(Frame::data(piece)), (body, rest, sending, lease)))
        });
        Either::Right(BodyExt::boxed_unsync(StreamBody::new(pieces)))
    })
}

/// The `Retry-After` delay in seconds for an error that reports an exhausted limit; `None` for other errors.
pub(crate) fn retry_after_seconds(line: &[u8]) -> Option<u64> {
    const DAY_SECONDS: u64 = 24 * 60 * 60;
    /// A guess: memory is freed only when keys expire or are deleted.
    const OUT_OF_MEMORY_SECONDS: u64 = 10;
    match Rejection::of(line)? {
        Rejection::DailyLimit => Some(DAY_SECONDS - wall_ms() / 1000 % DAY_SECONDS),
        Rejection::OutOfMemory => Some(OUT_OF_MEMORY_SECONDS),
        Rejection::RateLimit
        | Rejection::ConnectionLimit
        | Rejection::BufferLimit
        | Rejection::AuditRate
        | Rejection::FailedLogins => Some(1),
        Rejection::Address => None,
    }
}

/// Adds `Retry-After` if the error reports an exhausted limit.
pub(crate) fn with_retry_after(mut response: Response<Body>, line: &[u8]) -> Response<Body> {
    if let Some(seconds) = retry_after_seconds(line) {
        response.headers_mut().insert(RETRY_AFTER, HeaderValue::from(seconds));
    }
    response
}

/// Maps an error line to an HTTP status.
///
/// 503 means that nothing was applied and a retry is safe, and 504 that the outcome is unknown. All other errors are
/// client errors (4xx).
pub(crate) fn status(line: &[u8]) -> StatusCode {
    match line.split(|byte| *byte == b' ').next() {
        Some(b"CLUSTERDOWN" | b"TRYAGAIN" | b"LOADING") => StatusCode::SERVICE_UNAVAILABLE,
        _ if Rejection::of(line) == Some(Rejection::Address) => StatusCode::FORBIDDEN,
        Some(b"IDEMPOTENCY") => StatusCode::UNPROCESSABLE_ENTITY,
        Some(b"TIMEOUT") => StatusCode::GATEWAY_TIMEOUT,
        _ if retry_after_seconds(line).is_some() => StatusCode::TOO_MANY_REQUESTS,
        _ => StatusCode::BAD_REQUEST,
    }
}

/// The response to a CORS preflight request.
pub(crate) fn preflight(request: &HeaderMap) -> Response<Body> {
    let mut response = Response::new(whole(Vec::new()));
    *response.status_mut() = StatusCode::NO_CONTENT;
    let headers = response.headers_mut();
    headers.insert(ACCESS_CONTROL_ALLOW_ORIGIN, HeaderValue::from_static("*"));
    headers.insert(ACCESS_CONTROL_ALLOW_METHODS, HeaderValue::from_static(METHODS));
    let wanted = request.get(ACCESS_CONTROL_REQUEST_HEADERS).cloned();
    let allowed = wanted.unwrap_or(HeaderValue::from_static("authorization, content-type, idempotency-key"));
    headers.insert(ACCESS_CONTROL_ALLOW_HEADERS, allowed);
    headers.insert(ACCESS_CONTROL_MAX_AGE, HeaderValue::from_static("86400"));
    response
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_error_has_the_status_that_tells_whether_to_try_again() {
        for (line, expected) in [
            ("ERR syntax error", 400),
            ("WRONGTYPE Operation", 400),
            ("CLUSTERDOWN nothing was applied", 503),
            ("TIMEOUT may or may not be applied", 504),
            ("ERR max daily request limit exceeded. Limit: 5, Usage: 5.", 429),
            ("ERR max request size exceeded", 400),
            ("OOM command not allowed when used memory > 'maxmemory'.", 429),
            ("TRYAGAIN not executed", 503),
            ("LOADING Redis is loading the dataset in memory", 503),
            ("IDEMPOTENCY not executed", 422),
            ("", 400),
        ] {
            assert_eq!(status(line.as_bytes()), expected, "{line}");
        }
    }
}

//! Responses, and the headers that all of them have.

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

/// What is sent at once, or bit by bit.
pub(crate) type Body = Either<Full<Bytes>, UnsyncBoxBody<Bytes, MalformedReply>>;

/// Replies of more bytes are written as JSON while they are sent.
const LONG: usize = 256 << 10;
/// Bytes of JSON that are written at a time. It takes less than a millisecond.
const PIECE: usize = 128 << 10;

/// The header with which a client says, and is told, how far it has seen the data.
pub(crate) const SYNC_TOKEN: &str = "upstash-sync-token";

/// The header with which a client says how new what it reads has to be.
pub(crate) const CONSISTENCY: &str = "meridian-consistency";

const METHODS: &str = "GET, HEAD, POST, PUT, OPTIONS";

/// A response with a body of that kind. No cache may keep it: it is an answer to a command.
pub(crate) fn response(status: StatusCode, kind: HeaderValue, body: Body) -> Response<Body> {
    let mut response = Response::new(body);
    *response.status_mut() = status;
    let headers = response.headers_mut();
    headers.insert(CONTENT_TYPE, kind);
    headers.insert(CACHE_CONTROL, HeaderValue::from_static("no-store"));
    headers.insert(ACCESS_CONTROL_ALLOW_ORIGIN, HeaderValue::from_static("*"));
    headers.insert(ACCESS_CONTROL_EXPOSE_HEADERS, HeaderValue::from_static(SYNC_TOKEN));
    response
}

/// Results as JSON. Long ones are written as fast as the client takes them, so that only the replies are held.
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
            // The connection is broken off: the client must not take what it has for the whole.
            Err(malformed) => (Err(malformed), None),
        })
    });
    let body = Either::Right(BodyExt::boxed_unsync(StreamBody::new(pieces)));
    response(status, HeaderValue::from_static("application/json"), body)
}

/// JSON that is written already.
pub(crate) fn json(status: StatusCode, text: Vec<u8>) -> Response<Body> {
    response(status, HeaderValue::from_static("application/json"), whole(text))
}

/// Bytes as they are.
pub(crate) fn binary(status: StatusCode, bytes: Vec<u8>) -> Response<Body> {
    response(status, HeaderValue::from_static("application/octet-stream"), whole(bytes))
}

fn whole(bytes: Vec<u8>) -> Body {
    Either::Left(Full::new(Bytes::from(bytes)))
}

/// `{"error":…}` with the status that fits the error.
pub(crate) fn error(line: &[u8]) -> Response<Body> {
    with_retry_after(error_as(status(line), line), line)
}

/// `{"error":…}` with a status.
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

/// The answer to a request whose body does not come.
pub(crate) fn stalled() -> Response<Body> {
    error_as(StatusCode::REQUEST_TIMEOUT, b"ERR the body of the request has stopped arriving")
}

/// Tells the client of a database with a limit of commands how much of it is left.
pub(crate) fn allowing(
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

/// Hands a long body over in pieces, so that the connection knows whether its client takes them. `lease` ends with it.
pub(crate) fn watched(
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

/// After how many seconds it is worth trying again, where a limit is used up.
pub(crate) fn retry_after_seconds(line: &[u8]) -> Option<u64> {
    const DAY_SECONDS: u64 = 24 * 60 * 60;
    /// A guess: memory is freed only when keys expire or are deleted.
    const OUT_OF_MEMORY_SECONDS: u64 = 10;
    match Rejection::of(line)? {
        Rejection::DailyLimit => Some(DAY_SECONDS - wall_ms() / 1000 % DAY_SECONDS),
        Rejection::OutOfMemory => Some(OUT_OF_MEMORY_SECONDS),
        Rejection::RateLimit | Rejection::ConnectionLimit | Rejection::BufferLimit => Some(1),
        Rejection::Address => None,
    }
}

/// Says when to try again, where that is known.
pub(crate) fn with_retry_after(mut response: Response<Body>, line: &[u8]) -> Response<Body> {
    if let Some(seconds) = retry_after_seconds(line) {
        response.headers_mut().insert(RETRY_AFTER, HeaderValue::from(seconds));
    }
    response
}

/// What an error means to an HTTP client. By the first word: nothing was applied and it may be tried again; or nobody knows
/// whether it was. Everything else is about the request.
pub(crate) fn status(line: &[u8]) -> StatusCode {
    match line.split(|byte| *byte == b' ').next() {
        Some(b"CLUSTERDOWN" | b"TRYAGAIN") => StatusCode::SERVICE_UNAVAILABLE,
        _ if Rejection::of(line) == Some(Rejection::Address) => StatusCode::FORBIDDEN,
        Some(b"IDEMPOTENCY") => StatusCode::UNPROCESSABLE_ENTITY,
        Some(b"TIMEOUT") => StatusCode::GATEWAY_TIMEOUT,
        _ if retry_after_seconds(line).is_some() => StatusCode::TOO_MANY_REQUESTS,
        _ => StatusCode::BAD_REQUEST,
    }
}

/// The answer to a browser that asks whether a page may send a request.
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
            ("IDEMPOTENCY not executed", 422),
            ("", 400),
        ] {
            assert_eq!(status(line.as_bytes()), expected, "{line}");
        }
    }
}

//! Handles one HTTP request: authenticates it, reads its body, executes its commands and builds the response.

use std::{
    convert::Infallible,
    sync::{Arc, atomic::Ordering},
};

use base64::{Engine, engine::general_purpose::URL_SAFE_NO_PAD};
use bytes::{Bytes, BytesMut};
use futures_util::{FutureExt, future::BoxFuture};
use http::{
    HeaderMap, HeaderName, HeaderValue, Method, Request, Response, StatusCode, Version,
    header::{AUTHORIZATION, CONNECTION, EXPECT},
    request::Parts,
};
use http_body_util::{BodyExt, Either};
use hyper::body::{Body as _, Frame, Incoming};
use meridian_command::ReplyError;
use meridian_proxy::{BufferLease, CallError, Caller, Calls, LoginOutcome, ProcessSettings};
use meridian_rt::blocking;
use meridian_topology::ReadLevel;
use tokio::time::timeout;

use crate::{
    answer::{self, Body, CONSISTENCY, SYNC_TOKEN},
    attempt::{self, AttemptHeaders},
    console,
    encoding::decoded,
    events::{self, EventFraming},
    health::HealthProbe,
    json::{self, JsonResults, ReplyPlaceholders, StringEncoding},
    limits::LocalReply,
    manage,
    peer::{HttpConnection, RequestInFlight, STALL_TIMEOUT},
    request::{self, RequestCommands, RestEndpoint},
};

const WRONG_TOKEN: &[u8] = b"WRONGPASS invalid or missing auth token";
/// The error for a command that got no reply. If the token's user was deleted, the retry reports that.
const NOT_EXECUTED: &[u8] =
    b"ERR not executed, try again: the server is stopping, or the user of the token was changed";
/// The header that makes a write idempotent: it is executed once, however often the request is retried.
const IDEMPOTENCY_KEY: &str = "idempotency-key";
/// The header in which a load balancer states the address of a client.
const FORWARDED_FOR: &str = "x-forwarded-for";
/// The number of bytes of an oversized request that are read and discarded, so that the client gets to read the error
/// response.
const DISCARD_BYTES_MAX: u64 = 1 << 30;

/// The size in bytes from which parsing or encoding may take milliseconds.
const BLOCKING_BYTES: usize = 256 << 10;

/// Runs `work`, whose cost is proportional to `bytes`. Large inputs run as blocking work, so that they do not delay
/// the thread's other tasks.
fn blocking_if_large<T>(bytes: usize, work: impl FnOnce() -> T) -> T {
    if bytes < BLOCKING_BYTES { work() } else { blocking::in_place(work) }
}

/// The response format that a client requests in its headers.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum ReplyFormat {
    Json(StringEncoding),
    Resp,
}

/// The first value of each optional header of a request.
#[derive(Clone, Copy, Default)]
struct ApiHeaders<'h> {
    session_token: Option<&'h HeaderValue>,
    consistency: Option<&'h HeaderValue>,
    idempotency_key: Option<&'h HeaderValue>,
    encoding: Option<&'h HeaderValue>,
    response_format: Option<&'h HeaderValue>,
    content_encoding: Option<&'h HeaderValue>,
    sdk: Option<&'h HeaderValue>,
    retry: Option<&'h HeaderValue>,
}

impl ApiHeaders<'_> {
    /// Finds them in one pass, which is several times cheaper than hashing each name.
    fn of(headers: &HeaderMap) -> ApiHeaders<'_> {
        let mut found = ApiHeaders::default();
        for (name, value) in headers {
            let field = match name.as_str() {
                SYNC_TOKEN => &mut found.session_token,
                CONSISTENCY => &mut found.consistency,
                IDEMPOTENCY_KEY => &mut found.idempotency_key,
                "upstash-encoding" => &mut found.encoding,
                "upstash-response-format" => &mut found.response_format,
                "content-encoding" => &mut found.content_encoding,
                attempt::SDK => &mut found.sdk,
                attempt::RETRY => &mut found.retry,
                _ => continue,
            };
            field.get_or_insert(value);
        }
        found
    }

    /// `None` unless the client marks its retries. An idempotency key makes that unnecessary.
    fn of_attempt(&self) -> Option<AttemptHeaders<'_>> {
        if self.idempotency_key.is_some() {
            return None;
        }
        let sdk = self.sdk?;
        Some(AttemptHeaders { sdk, is_retry: self.retry.is_some(), session_token: self.session_token })
    }
}

impl ReplyFormat {
    fn of(headers: &ApiHeaders<'_>) -> Result<ReplyFormat, &'static [u8]> {
        let is = |given: Option<&HeaderValue>, value: &str| {
            given.is_some_and(|given| given.as_bytes().eq_ignore_ascii_case(value.as_bytes()))
        };
        let strings =
            if is(headers.encoding, "base64") { StringEncoding::Base64 } else { StringEncoding::Text };
        if headers.response_format.is_none() || is(headers.response_format, "json") {
            return Ok(ReplyFormat::Json(strings));
        }
        match (is(headers.response_format, "resp2"), strings) {
            (true, StringEncoding::Text) => Ok(ReplyFormat::Resp),
            (true, StringEncoding::Base64) => {
                Err(b"ERR Upstash-Encoding is for JSON: leave it out with Upstash-Response-Format: resp2")
            }
            (false, _) => Err(b"ERR Upstash-Response-Format must be json or resp2"),
        }
    }
}

impl HttpConnection {
    /// Answers a request. The future is allocated and copied for each request, so its rare branches are boxed.
    pub(crate) fn answer(
        self: Arc<HttpConnection>,
        request: Request<Incoming>,
    ) -> BoxFuture<'static, Result<Response<Body>, Infallible>> {
        let in_flight = self.begin();
        let version = request.version();
        self.streams_events.store(false, Ordering::Relaxed);
        *self.input_end.lock() = None;
        let is_command = matches!(*request.method(), Method::GET | Method::HEAD | Method::POST | Method::PUT)
            && HealthProbe::of(request.method(), request.uri()).is_none()
            && !manage::is_for(request.uri().path())
            && !console::is_for(&request);
        if !is_command {
            return Box::pin(async move {
                let response = self.answer_other(request).await;
                drop(in_flight);
                Ok(self.close_if_stopping(response, version))
            });
        }
        let (head, body) = request.into_parts();
        Box::pin(async move {
            let response = self.execute(&head, body, in_flight).await.unwrap_or_else(|refused| *refused);
            Ok(self.close_if_stopping(response, version))
        })
    }

    fn close_if_stopping(&self, mut response: Response<Body>, version: Version) -> Response<Body> {
        if self.db.process().is_stopping() && version < Version::HTTP_2 {
            // The client reconnects to another process before this one closes the connection under its next request.
            response.headers_mut().insert(CONNECTION, HeaderValue::from_static("close"));
        }
        response
    }

    /// Answers a request that carries no Redis commands.
    async fn answer_other(self: &Arc<HttpConnection>, request: Request<Incoming>) -> Response<Body> {
        if let Some(probe) = HealthProbe::of(request.method(), request.uri()) {
            probe.answer(|level| self.db.process().ready(level)).await.map(Either::Left)
        } else if request.method() == Method::OPTIONS {
            answer::preflight(request.headers())
        } else if console::is_for(&request) {
            console::answer(request.uri().path())
        } else if manage::is_for(request.uri().path()) {
            manage::answer(self, request).await
        } else {
            answer::error_as(StatusCode::METHOD_NOT_ALLOWED, b"ERR the method must be GET, HEAD, POST or PUT")
        }
    }

    async fn execute(
        self: &Arc<HttpConnection>,
        head: &Parts,
        body: Incoming,
        in_flight: RequestInFlight,
    ) -> Result<Response<Body>, Box<Response<Body>>> {
        let mut caller = self.authenticate(&head.headers, head.uri.query().unwrap_or_default()).await?;
        let headers = ApiHeaders::of(&head.headers);
        if let Some(token) = headers.session_token {
            // An invalid session token is ignored, because client libraries let their users set it.
            caller.follow(&URL_SAFE_NO_PAD.decode(token).unwrap_or_default());
        }
        let level = headers.consistency.map(|level| level.to_str().unwrap_or_default().parse::<ReadLevel>());
        let answered = match level.transpose() {
            Ok(level) => {
                caller.read_at(level);
                respond(self, &mut caller, head, &headers, body).await
            }
            Err(error) => Err(refuse(format!("ERR {error}").as_bytes())),
        };
        let token = URL_SAFE_NO_PAD.encode(caller.token());
        let allowance = caller.allowance();
        let lease = caller.lease_replies();
        let mut response = match answered {
            Ok(RequestOutcome::Events(begun)) => {
                self.streams_events.store(head.version < Version::HTTP_2, Ordering::Relaxed);
                events::events(caller, begun, EventFraming::of(head), in_flight)
            }
            Ok(RequestOutcome::Response(response)) => {
                self.keep(caller);
                response
            }
            Err(refused) => {
                self.keep(caller);
                *refused
            }
        };
        let token = HeaderValue::try_from(token).expect("base64 is text");
        response.headers_mut().insert(const { HeaderName::from_static(SYNC_TOKEN) }, token);
        if let Some(allowance) = allowance {
            answer::add_rate_limit_headers(response.headers_mut(), allowance);
        }
        Ok(answer::stream_if_large(response, self, lease))
    }

    /// Keeps a caller for the next request, unless it was closed.
    fn keep(&self, caller: Box<Caller>) {
        if caller.is_open() {
            self.idle.lock().push(caller);
        }
    }

    /// The address of a request's client, which a trusted load balancer may state. The error is the response to send.
    pub(crate) fn client_address(
        &self,
        headers: &HeaderMap,
    ) -> Result<std::net::SocketAddr, Box<Response<Body>>> {
        let Some(balancers) = &self.balancers else { return Ok(self.address) };
        let stated = headers.get_all(FORWARDED_FOR).into_iter().map(HeaderValue::as_bytes);
        balancers
            .forwarded_client(self.address, self.local, stated)
            .map_err(|error| refuse(error.to_string().as_bytes()))
    }

    /// Authenticates a request, and returns a caller that is logged in as the token's user. The error is the response
    /// to send.
    pub(crate) async fn authenticate(
        &self,
        headers: &HeaderMap,
        query: &str,
    ) -> Result<Box<Caller>, Box<Response<Body>>> {
        let address = self.client_address(headers)?;
        let wrong = || {
            Box::new(if self.db.lacks_passwords(address.ip(), self.local.ip()) {
                // Protected mode applies and no user has a password, so no token could succeed.
                answer::error_as(StatusCode::FORBIDDEN, ReplyError::PROTECTED.line())
            } else {
                answer::error_as(StatusCode::UNAUTHORIZED, WRONG_TOKEN)
            })
        };
        let in_query;
        let token = match headers.get(AUTHORIZATION) {
            Some(value) => bearer(value.as_bytes()).ok_or_else(wrong)?,
            None => {
                in_query = request::token(query).ok_or_else(wrong)?;
                &in_query
            }
        };
        if token.is_empty() {
            return Err(wrong());
        }
        loop {
            // A load balancer sends the requests of many clients over one connection, and a caller belongs to one.
            let idle = std::iter::from_fn(|| self.idle.lock().pop())
                .find(|caller| caller.is_open() && caller.address() == address);
            let is_new = idle.is_none();
            let mut caller = match idle {
                Some(caller) => caller,
                None => Caller::new(&self.db, address, self.local).map(Box::new).map_err(|error| {
                    Box::new(answer::error_as(StatusCode::SERVICE_UNAVAILABLE, error.line()))
                })?,
            };
            match caller.authenticate(token).await {
                Ok(LoginOutcome::Succeeded) => return Ok(caller),
                Ok(LoginOutcome::Wrong) => return Err(wrong()),
                Ok(LoginOutcome::Refused(reason)) => return Err(refuse(reason.line())),
                Err(_) if is_new => return Err(Box::new(not_executed())),
                // The idle caller was closed because of the previous request's user, which says nothing about this
                // token. Retry with another.
                Err(_) => {}
            }
        }
    }
}

/// The outcome of an authenticated request.
enum RequestOutcome {
    Response(Response<Body>),
    /// An event stream that starts with these replies.
    Events(Vec<u8>),
}

async fn respond(
    peer: &HttpConnection,
    caller: &mut Caller,
    head: &Parts,
    headers: &ApiHeaders<'_>,
    body: Incoming,
) -> Result<RequestOutcome, Box<Response<Body>>> {
    let settings = caller.settings();
    let format = ReplyFormat::of(headers).map_err(refuse)?;
    let mut lease = caller.lease_request();
    let limit = request_limit(&settings);
    let body = read(body, &head.headers, limit, &mut lease).await?;
    let body = match headers.content_encoding {
        Some(_) => decoded(body, &head.headers, limit, |bytes| lease.arrived(bytes))?,
        None => body,
    };
    let largest = settings.max_bulk;
    let has_body = matches!(head.method, Method::POST | Method::PUT);
    let malformed = |error: request::MalformedBody| refuse(error.to_string().as_bytes());
    let key = headers.idempotency_key.map(HeaderValue::as_bytes);
    let prepare = |commands: &mut RequestCommands| {
        if commands.takes_entries && head.version < Version::HTTP_2 {
            commands.calls.input_end = Some(peer.input_end.lock().get_or_insert_default().clone());
        }
        key.map_or(Ok(()), |key| commands.set_idempotency_key(key).map_err(|error| refuse(error.line())))
    };
    let endpoint = RestEndpoint::of(head.uri.path());
    let is_in_path = matches!(&endpoint, RestEndpoint::Command(words) if !words.is_empty());
    let body: &[u8] = if is_in_path && !has_body { &[] } else { &body };
    let query = head.uri.query().unwrap_or_default();
    let json_bytes = if is_in_path { 0 } else { body.len() };
    let parse = |endpoint| {
        let commands = blocking_if_large(json_bytes, || RequestCommands::of(endpoint, query, body, largest));
        let answered = commands.iter().flat_map(|commands| commands.answered.values());
        answered.filter_map(LocalReply::error).for_each(|line| caller.note_refusal(line));
        commands.map_err(malformed)
    };
    let is_transaction = endpoint == RestEndpoint::Transaction;
    let is_single = match endpoint {
        RestEndpoint::Command(_) => true,
        RestEndpoint::Pipeline | RestEndpoint::Transaction if has_body => false,
        RestEndpoint::Pipeline | RestEndpoint::Transaction => {
            return Err(Box::new(answer::error_as(
                StatusCode::METHOD_NOT_ALLOWED,
                b"ERR commands for /pipeline and /multi-exec must be sent with POST",
            )));
        }
        RestEndpoint::Events(_) => {
            let calls = parse(endpoint)?.calls;
            return Box::pin(begin_events(caller, calls)).await.map(RequestOutcome::Events);
        }
    };
    let mut commands = parse(endpoint)?;
    if let Some(marks) = headers.of_attempt()
        && blocking_if_large(body.len(), || attempt::attach(caller, &mut commands, marks, (head, body)))
    {
        Box::pin(attempt::admit(caller, &mut commands)).await.map_err(|error| refuse(error.line()))?;
    }
    let response = if is_transaction {
        Box::pin(transaction(caller, commands, key, format)).await
    } else {
        prepare(&mut commands)?;
        if is_single {
            single_command(caller, &mut commands, format).await
        } else {
            pipeline(caller, commands, format).await
        }
    };
    Ok(RequestOutcome::Response(response))
}

fn refuse(line: &[u8]) -> Box<Response<Body>> {
    Box::new(answer::error(line))
}

/// The token in `Bearer <token>`.
pub(crate) fn bearer(value: &[u8]) -> Option<&[u8]> {
    let (scheme, token) = value.split_at_checked(7)?;
    scheme.eq_ignore_ascii_case(b"bearer ").then(|| token.trim_ascii())
}

/// The maximum size of a body in bytes: twice the largest value, to allow for JSON escapes, but at most the query
/// buffer limit.
fn request_limit(settings: &ProcessSettings) -> u64 {
    settings.max_bulk.saturating_mul(2).min(settings.query_buffer_limit)
}

/// Reads a body of at most `limit` bytes, and charges its memory to `lease`. The error is the response to send.
async fn read(
    mut body: Incoming,
    headers: &HeaderMap,
    limit: u64,
    lease: &mut BufferLease,
) -> Result<Bytes, Box<Response<Body>>> {
    let announced = body.size_hint().exact();
    let too_large = |length| {
        let line = format!("ERR max request size exceeded. Limit: {limit} bytes, Actual: {length} bytes");
        Box::new(answer::error_as(StatusCode::PAYLOAD_TOO_LARGE, line.as_bytes()))
    };
    if let Some(length) = announced.filter(|length| *length > limit && headers.contains_key(EXPECT)) {
        // With `Expect`, the client waits before it sends the body, so there is nothing to discard.
        return Err(too_large(length));
    }
    let mut length = 0;
    let mut whole = Bytes::new();
    let mut parts = BytesMut::new();
    while let Some(frame) = next_frame(&mut body).await? {
        let frame =
            frame.map_err(|error| refuse(format!("ERR cannot read the request body: {error}").as_bytes()))?;
        let Ok(data) = frame.into_data() else { continue };
        length += data.len() as u64;
        if length > DISCARD_BYTES_MAX {
            break;
        }
        if length.max(announced.unwrap_or(0)) > limit {
            (whole, parts) = (Bytes::new(), BytesMut::new());
        } else if whole.is_empty() && parts.is_empty() {
            whole = data;
        } else {
            parts.extend_from_slice(&std::mem::take(&mut whole));
            parts.extend_from_slice(&data);
        }
        lease.arrived(whole.len() + parts.len()).map_err(|error| refuse(error.line()))?;
    }
    let length = length.max(announced.unwrap_or(0));
    if length > limit {
        return Err(too_large(length));
    }
    Ok(if parts.is_empty() { whole } else { parts.freeze() })
}

/// The next frame of a body. The error is the response for a body that has stalled.
async fn next_frame(body: &mut Incoming) -> Result<Option<hyper::Result<Frame<Bytes>>>, Box<Response<Body>>> {
    // A short body arrives with the head, and needs no timer.
    match body.frame().now_or_never() {
        Some(frame) => Ok(frame),
        None => Box::pin(timeout(STALL_TIMEOUT, body.frame())).await.map_err(|_| Box::new(answer::stalled())),
    }
}

/// The response for a command that was not executed and can be retried.
fn not_executed() -> Response<Body> {
    answer::error_as(StatusCode::SERVICE_UNAVAILABLE, NOT_EXECUTED)
}

/// The response for a call that failed without any replies.
fn unanswered(reason: CallError) -> Response<Body> {
    let status = match reason {
        CallError::TooLarge { .. } => StatusCode::BAD_REQUEST,
        CallError::Closed => StatusCode::GATEWAY_TIMEOUT,
    };
    answer::error_as(status, reason.to_string().as_bytes())
}

/// Executes one command.
async fn single_command(
    caller: &mut Caller,
    commands: &mut RequestCommands,
    format: ReplyFormat,
) -> Response<Body> {
    let replies = match commands.answered.pop_first() {
        Some((_, answered)) => answered.reply().to_vec(),
        None => match caller.call(&mut commands.calls).await {
            Ok(replies) => replies,
            Err(reason) => return unanswered(reason),
        },
    };
    if replies.is_empty() {
        return not_executed();
    }
    let error = replies.strip_prefix(b"-").and_then(json::line).map(|(line, _)| line.to_vec());
    let status = error.as_deref().map_or(StatusCode::OK, answer::status);
    let response = match format {
        ReplyFormat::Resp => answer::binary(status, replies),
        ReplyFormat::Json(strings) => {
            answer::results(status, JsonResults::one(Bytes::from(replies), strings))
        }
    };
    match error {
        Some(line) => answer::with_retry_after(response, &line),
        None => response,
    }
}

/// Executes commands in order. Each has its own result or error.
async fn pipeline(caller: &mut Caller, mut commands: RequestCommands, format: ReplyFormat) -> Response<Body> {
    let replies = match caller.call(&mut commands.calls).await {
        Ok(replies) => replies,
        Err(reason) => return unanswered(reason),
    };
    if commands.answered.is_empty()
        && let Some(line) = longest_limit_error(&replies, commands.calls.len())
    {
        let status = answer::status(line);
        let response = match format {
            ReplyFormat::Resp => answer::binary(status, replies.clone()),
            ReplyFormat::Json(_) => answer::error_as(status, line),
        };
        return answer::with_retry_after(response, line);
    }
    let count = commands.len();
    let ReplyFormat::Json(strings) = format else {
        return answer::binary(
            StatusCode::OK,
            blocking_if_large(replies.len(), || merge_local_replies(replies, &commands)),
        );
    };
    let others = ReplyPlaceholders { answered: commands.answered, unanswered: NOT_EXECUTED };
    answer::results(StatusCode::OK, JsonResults::many(Bytes::from(replies), strings, count, others))
}

/// If all `count` commands were rejected by exhausted limits, returns the error with the longest `Retry-After`.
fn longest_limit_error(replies: &[u8], count: usize) -> Option<&[u8]> {
    let mut rest = replies;
    let mut longest = None;
    for _ in 0..count {
        let (line, behind) = json::line(rest.strip_prefix(b"-")?)?;
        longest = longest.max(Some((answer::retry_after_seconds(line)?, line)));
        rest = behind;
    }
    longest.map(|(_, line)| line)
}

/// Completes the RESP replies of a pipeline: inserts the local replies at their positions, and an error for each
/// command without a reply.
fn merge_local_replies(replies: Vec<u8>, commands: &RequestCommands) -> Vec<u8> {
    let mut others = Vec::new();
    let mut at = 0;
    for place in 0..commands.len() {
        let rest = &replies[at..];
        if let Some(answered) = commands.answered.get(&place) {
            others.push((at, answered.clone()));
        } else if rest.is_empty() {
            others.push((at, LocalReply::of(&ReplyError::from_bytes(NOT_EXECUTED.to_vec()))));
        } else {
            at += meridian_resp::reply_length(rest).ok().flatten().unwrap_or(rest.len());
        }
    }
    if others.is_empty() {
        return replies;
    }
    let mut whole = Vec::with_capacity(replies.len() + others.len() * 64);
    let mut copied = 0;
    for (at, answered) in others {
        whole.extend_from_slice(&replies[copied..at]);
        whole.extend_from_slice(answered.reply());
        copied = at;
    }
    whole.extend_from_slice(&replies[copied..]);
    whole
}

/// Executes commands atomically, between MULTI and EXEC.
async fn transaction(
    caller: &mut Caller,
    commands: RequestCommands,
    key: Option<&[u8]>,
    format: ReplyFormat,
) -> Response<Body> {
    // Transactions are always answered in JSON, even if RESP was requested.
    let strings = if let ReplyFormat::Json(strings) = format { strings } else { StringEncoding::Text };
    if let Some(line) = commands.answered.values().find_map(LocalReply::error) {
        return answer::error(line);
    }
    // Send MULTI alone: if it were rejected in a pipeline, the commands after it would run outside a transaction.
    let mut begin = Calls::default();
    begin.add(&[b"MULTI"]);
    if let Some(key) = key
        && let Err(error) = begin.set_idempotency_key(key, [0])
    {
        return answer::error(error.line());
    }
    match caller.call(&mut begin).await {
        Ok(reply) if reply == b"+OK\r\n" => {}
        Ok(reply) => {
            let refused = reply.strip_prefix(b"-").and_then(json::line);
            return refused.map_or_else(not_executed, |(line, _)| answer::error(line));
        }
        // No command of the transaction was sent, so nothing was applied.
        Err(_) => return not_executed(),
    }
    let mut calls = Calls::default();
    calls.attempt = commands.calls.attempt;
    for call in 0..commands.calls.len() {
        commands.calls.words(call).for_each(|word| calls.word(word));
        calls.end();
    }
    calls.add(&[b"EXEC"]);
    match caller.call(&mut calls).await {
        Ok(replies) => outcome(&Bytes::from(replies), commands, strings),
        Err(reason) => unanswered(reason),
    }
}

/// Builds the response to a transaction from the replies to its queued commands and to EXEC.
fn outcome(replies: &Bytes, commands: RequestCommands, strings: StringEncoding) -> Response<Body> {
    let mut rest = &replies[..];
    // Report the first command that failed to queue: its error is more specific than the EXECABORT that it causes.
    for _ in 0..commands.calls.len() {
        match (rest.first(), json::line(rest)) {
            (Some(b'-'), Some((line, _))) => return answer::error(&line[1..]),
            (_, Some((_, behind))) => rest = behind,
            (_, None) => return not_executed(),
        }
    }
    match (rest.first(), json::line(rest)) {
        (Some(b'-'), Some((line, _))) => answer::error(&line[1..]),
        (Some(b'*'), Some((head, results))) if head != b"*-1" => {
            let count = str::from_utf8(&head[1..]).ok().and_then(|count| count.parse::<usize>().ok());
            let count = count.unwrap_or_default() + commands.answered.len();
            let results = replies.slice(replies.len() - results.len()..);
            let others = ReplyPlaceholders { answered: commands.answered, ..ReplyPlaceholders::default() };
            let results = JsonResults::many(results, strings, count, others);
            answer::results(StatusCode::OK, results)
        }
        _ => not_executed(),
    }
}

/// Executes the command that starts an event stream, and returns its replies.
async fn begin_events(caller: &mut Caller, mut calls: Calls) -> Result<Vec<u8>, Box<Response<Body>>> {
    let replies = caller.call(&mut calls).await.map_err(|reason| Box::new(unanswered(reason)))?;
    match replies.strip_prefix(b"-").and_then(json::line) {
        Some((line, _)) => Err(refuse(line)),
        None if replies.is_empty() => Err(Box::new(not_executed())),
        None => Ok(replies),
    }
}

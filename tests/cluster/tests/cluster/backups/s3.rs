//! A small S3: one bucket in memory, with the requests that backups need.
//!
//! It answers as Amazon's does where the difference could show: parts of a file must have 5 MiB, names are listed in their order
//! and at most so many at once, and a request that is not signed with the right key is refused.

use std::{
    collections::BTreeMap,
    io::{BufRead, BufReader, Write},
    net::{IpAddr, Ipv4Addr, SocketAddr, TcpListener, TcpStream},
    sync::{Arc, Mutex, MutexGuard, PoisonError},
    thread,
};

use anyhow::{Context, Result};
use meridian_testkit::until;
use sha2::{Digest, Sha256};

use crate::WITHIN;

pub(crate) const BUCKET: &str = "vault";
pub(super) const KEY: &str = "AKIATEST";
/// All parts but the last have this size at least.
const PART_MIN: usize = 5 << 20;
/// How many names are listed at once.
const LISTED_MAX: usize = 3;

/// A server. It ends with the process.
pub(crate) struct S3 {
    address: SocketAddr,
    state: Arc<Mutex<State>>,
}

#[derive(Default)]
pub(super) struct State {
    pub(super) objects: BTreeMap<String, Vec<u8>>,
    /// Uploads in parts that are neither finished nor given up: the name of the object, and its parts.
    pub(super) uploads: BTreeMap<usize, (String, BTreeMap<usize, Vec<u8>>)>,
    /// How many files were uploaded in parts.
    pub(super) in_parts: usize,
    /// So many of the next requests that write are answered with "slow down".
    pub(super) busy: usize,
    /// So many of the next requests that write get no response.
    pub(super) hanging: usize,
    /// Writes of keys that end like this get no response.
    pub(super) stuck: Option<&'static str>,
    /// Reads of keys that end like this wait until it is unset.
    pub(super) held: Option<&'static str>,
    /// Such a read has arrived.
    pub(super) is_holding: bool,
    /// Requests with one of these methods, for keys that end like this, are refused with 403 and this code.
    pub(super) denied: Vec<(&'static str, &'static str, &'static str)>,
    /// Uploads without a checksum are refused, as with a default Object Lock retention.
    pub(super) is_locked: bool,
    has_full_pages: bool,
    next: usize,
}

struct Request {
    method: String,
    /// What stands behind the bucket.
    key: String,
    bucket: String,
    query: BTreeMap<String, String>,
    headers: BTreeMap<String, String>,
    body: Vec<u8>,
}

struct Reply {
    status: u16,
    headers: Vec<(&'static str, String)>,
    body: Vec<u8>,
}

impl S3 {
    pub(super) fn start() -> Result<S3> {
        S3::start_at(Ipv4Addr::LOCALHOST.into())
    }

    pub(crate) fn start_at(address: IpAddr) -> Result<S3> {
        let listener = TcpListener::bind((address, 0))?;
        let address = listener.local_addr()?;
        let state = Arc::new(Mutex::new(State::default()));
        let shared = Arc::clone(&state);
        thread::spawn(move || {
            for stream in listener.incoming().flatten() {
                let shared = Arc::clone(&shared);
                // A client that breaks off sees that for itself.
                thread::spawn(move || serve(stream, &shared));
            }
        });
        Ok(S3 { address, state })
    }

    /// Lists as many names at once as Amazon's.
    pub(crate) fn with_full_pages(self) -> S3 {
        self.state().has_full_pages = true;
        self
    }

    /// What the client has to have in its environment.
    pub(crate) fn environment(&self) -> [(&'static str, String); 4] {
        [
            ("AWS_ENDPOINT_URL", format!("http://{}", self.address)),
            ("AWS_ACCESS_KEY_ID", KEY.to_owned()),
            ("AWS_SECRET_ACCESS_KEY", "secret".to_owned()),
            ("AWS_REGION", "us-east-1".to_owned()),
        ]
    }

    pub(super) fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

fn serve(stream: TcpStream, state: &Mutex<State>) -> Result<()> {
    let mut reader = BufReader::new(stream.try_clone()?);
    let mut writer = stream;
    while let Some(request) = read(&mut reader)? {
        let is_head = request.method == "HEAD";
        let lock = || state.lock().unwrap_or_else(PoisonError::into_inner);
        until(WITHIN, "the release of a read", || {
            let mut state = lock();
            let is_held = request.method == "GET" && state.held.is_some_and(|end| request.key.ends_with(end));
            state.is_holding |= is_held;
            !is_held
        })?;
        let mut state = lock();
        if request.method == "PUT" && state.hanging > 0 {
            state.hanging -= 1;
            continue;
        }
        if request.method == "PUT" && state.stuck.is_some_and(|end| request.key.ends_with(end)) {
            continue;
        }
        let Reply { status, headers, body } = answer(request, &mut state);
        drop(state);
        let mut head = format!("HTTP/1.1 {status} Answer\r\ncontent-length: {}\r\n", body.len());
        for (name, value) in headers {
            head += &format!("{name}: {value}\r\n");
        }
        writer.write_all((head + "\r\n").as_bytes())?;
        if !is_head {
            writer.write_all(&body)?;
        }
    }
    Ok(())
}

/// `None` when the client has closed the connection.
fn read(reader: &mut impl BufRead) -> Result<Option<Request>> {
    let mut line = String::new();
    if reader.read_line(&mut line)? == 0 {
        return Ok(None);
    }
    let mut words = line.split_whitespace();
    let method = words.next().context("a method")?.to_owned();
    let target = words.next().context("a path")?;
    let (path, query) = target.split_once('?').unwrap_or((target, ""));
    let (bucket, key) = path.trim_start_matches('/').split_once('/').unwrap_or((&path[1..], ""));
    let pairs = query.split('&').map(|pair| pair.split_once('=').unwrap_or((pair, "")));
    let query = pairs.map(|(name, value)| (name.to_owned(), decoded(value))).collect();
    let bucket = bucket.to_owned();
    let key = decoded(key);
    let mut headers = BTreeMap::new();
    loop {
        let mut line = String::new();
        reader.read_line(&mut line)?;
        let Some((name, value)) = line.trim_end().split_once(':') else { break };
        headers.insert(name.to_ascii_lowercase(), value.trim().to_owned());
    }
    let length = headers.get("content-length").map_or(Ok(0), |length| length.parse())?;
    let mut body = vec![0; length];
    reader.read_exact(&mut body)?;
    Ok(Some(Request { method, key, bucket, query, headers, body }))
}

fn decoded(text: &str) -> String {
    let mut parts = text.split('%');
    let mut bytes = parts.next().unwrap_or_default().as_bytes().to_vec();
    for part in parts {
        bytes.extend(part.get(..2).and_then(|code| u8::from_str_radix(code, 16).ok()));
        bytes.extend(part.get(2..).unwrap_or_default().as_bytes());
    }
    String::from_utf8_lossy(&bytes).into_owned()
}

fn reply(status: u16, body: impl Into<Vec<u8>>) -> Reply {
    let modified = "Tue, 01 Dec 2026 00:00:00 GMT".to_owned();
    Reply {
        status,
        headers: vec![("etag", "\"tag\"".to_owned()), ("last-modified", modified)],
        body: body.into(),
    }
}

fn error(status: u16, code: &str, message: &str) -> Reply {
    let text =
        format!("<?xml version=\"1.0\"?><Error><Code>{code}</Code><Message>{message}</Message></Error>");
    reply(status, text)
}

/// What is wrong with a request whatever it asks for.
fn refusal(request: &Request, state: &mut State) -> Option<Reply> {
    let Request { method, bucket, key, headers, body, .. } = request;
    let credential = format!("Credential={KEY}/");
    let sum: String = Sha256::digest(body).iter().map(|byte| format!("{byte:02x}")).collect();
    let (status, code, message) = if !headers
        .get("authorization")
        .is_some_and(|signed| signed.contains(&credential))
    {
        (403, "InvalidAccessKeyId", "The AWS Access Key Id you provided does not exist in our records.")
    } else if headers.get("x-amz-content-sha256") != Some(&sum) {
        (400, "XAmzContentSHA256Mismatch", "The provided checksum does not match what was computed.")
    } else if bucket != BUCKET {
        (404, "NoSuchBucket", "The specified bucket does not exist")
    } else if let Some((.., code)) =
        state.denied.iter().find(|(methods, end, _)| methods.contains(method.as_str()) && key.ends_with(end))
    {
        (403, *code, "Denied")
    } else if state.is_locked && method == "PUT" && !headers.contains_key("x-amz-checksum-sha256") {
        (400, "InvalidRequest", "An upload needs a Content-MD5 or x-amz-checksum- header with Object Lock.")
    } else if state.busy > 0 && method == "PUT" {
        state.busy -= 1;
        (503, "SlowDown", "Please reduce your request rate.")
    } else {
        return None;
    };
    Some(error(status, code, message))
}

fn answer(request: Request, state: &mut State) -> Reply {
    if let Some(refusal) = refusal(&request, state) {
        return refusal;
    }
    let Request { method, key, query, headers, body, .. } = request;
    let upload = query.get("uploadId").and_then(|id| id.parse::<usize>().ok());
    match (method.as_str(), upload) {
        ("GET", _) if key.is_empty() => list(state, &query),
        ("POST", None) if query.contains_key("uploads") => {
            state.next += 1;
            state.uploads.insert(state.next, (key, BTreeMap::new()));
            let id = state.next;
            reply(
                200,
                format!(
                    "<InitiateMultipartUploadResult><UploadId>{id}</UploadId></InitiateMultipartUploadResult>"
                ),
            )
        }
        ("PUT", Some(id)) => {
            let number = query.get("partNumber").and_then(|number| number.parse().ok()).unwrap_or(0);
            match state.uploads.get_mut(&id) {
                Some((_, parts)) => drop(parts.insert(number, body)),
                None => return error(404, "NoSuchUpload", "The specified upload does not exist."),
            }
            reply(200, "")
        }
        ("POST", Some(id)) => {
            let Some((key, parts)) = state.uploads.remove(&id) else {
                return error(404, "NoSuchUpload", "The specified upload does not exist.");
            };
            let last = parts.keys().copied().max();
            if parts.iter().any(|(number, part)| Some(*number) != last && part.len() < PART_MIN) {
                return error(
                    400,
                    "EntityTooSmall",
                    "Your proposed upload is smaller than the minimum allowed size",
                );
            }
            state.in_parts += 1;
            state.objects.insert(key, parts.into_values().flatten().collect());
            reply(200, "<CompleteMultipartUploadResult><ETag>tag</ETag></CompleteMultipartUploadResult>")
        }
        ("DELETE", Some(id)) => {
            state.uploads.remove(&id);
            reply(204, "")
        }
        ("PUT", None) => {
            state.objects.insert(key, body);
            reply(200, "")
        }
        ("DELETE", None) => {
            state.objects.remove(&key);
            reply(204, "")
        }
        ("GET" | "HEAD", None) => match state.objects.get(&key) {
            None => error(404, "NoSuchKey", "The specified key does not exist."),
            Some(object) => part(object, headers.get("range")),
        },
        _ => error(
            501,
            "NotImplemented",
            "A header you provided implies functionality that is not implemented",
        ),
    }
}

/// An object, or what was asked for of it.
fn part(object: &[u8], range: Option<&String>) -> Reply {
    let range = range.and_then(|range| {
        let (first, last) = range.strip_prefix("bytes=")?.split_once('-')?;
        Some((first.parse::<usize>().ok()?, last.parse::<usize>().ok()?.min(object.len().checked_sub(1)?)))
    });
    let Some((first, last)) = range.filter(|(first, last)| first <= last) else { return reply(200, object) };
    let mut reply = reply(206, &object[first..=last]);
    reply.headers.push(("content-range", format!("bytes {first}-{last}/{}", object.len())));
    reply
}

fn list(state: &State, query: &BTreeMap<String, String>) -> Reply {
    let given = |name: &str| query.get(name).map_or("", String::as_str);
    let prefix = given("prefix");
    let delimiter = given("delimiter");
    let after = given("continuation-token").max(given("start-after"));
    // A common beginning is listed once, in the place of all that have it.
    let mut listed: BTreeMap<String, Option<usize>> = BTreeMap::new();
    for (key, object) in state.objects.iter().filter(|(key, _)| key.starts_with(prefix)) {
        let found = if delimiter.is_empty() { None } else { key[prefix.len()..].find(delimiter) };
        match found {
            Some(end) => listed.insert(key[..prefix.len() + end + 1].to_owned(), None),
            None => listed.insert(key.clone(), Some(object.len())),
        };
    }
    let rest: Vec<_> = listed.into_iter().filter(|(name, _)| name.as_str() > after).collect();
    let mut text = "<ListBucketResult>".to_owned();
    let page = if state.has_full_pages { 1000 } else { LISTED_MAX };
    for (name, size) in rest.iter().take(page) {
        text += &match size {
            None => format!("<CommonPrefixes><Prefix>{name}</Prefix></CommonPrefixes>"),
            Some(size) => format!(
                "<Contents><Key>{name}</Key><Size>{size}</Size><LastModified>2026-12-01T00:00:00Z</LastModified></Contents>"
            ),
        };
    }
    if let Some((last, _)) = rest.get(page - 1)
        && rest.len() > page
    {
        text += &format!("<NextContinuationToken>{last}</NextContinuationToken>");
    }
    reply(200, text + "</ListBucketResult>")
}

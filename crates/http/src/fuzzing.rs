//! Exposes the two conversions that handle untrusted bytes to the fuzz targets, without a server.

use bytes::Bytes;
use meridian_proxy::Calls;

use crate::{
    json::{JsonResults, StringEncoding},
    request::{RequestCommands, RestEndpoint},
};

/// Parses a POST request into the commands that would be executed. `target` is the path with its query, and
/// `max_argument_bytes` is the setting `proto-max-bulk-len`. Commands that this crate answers itself are left out.
///
/// # Errors
/// The error line for the client, if the body holds no commands.
pub fn parse_request(target: &str, body: &[u8], max_argument_bytes: u64) -> Result<Calls, String> {
    let (path, query) = target.split_once('?').unwrap_or((target, ""));
    let commands = RequestCommands::of(RestEndpoint::of(path), query, body, max_argument_bytes);
    commands.map(|commands| commands.calls).map_err(|error| error.to_string())
}

/// Converts the first RESP2 reply to `{"result":…}` or `{"error":…}`. `None` if the reply is malformed or incomplete.
pub fn reply_to_json(reply: &[u8], base64: bool) -> Option<Vec<u8>> {
    let strings = if base64 { StringEncoding::Base64 } else { StringEncoding::Text };
    let mut json = Vec::new();
    JsonResults::one(Bytes::copy_from_slice(reply), strings).write(&mut json, usize::MAX).ok()?;
    Some(json)
}

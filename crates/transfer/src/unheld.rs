//! Tells why meridian cannot hold a key whose payload it does not decode.

use meridian_client::{RoutedRequest, ServerClient};
use meridian_resp::Value;

use crate::{TransferError, import::values::has_type};

/// The start of a module's payload: its RDB type, and the mark of the 64-bit id that follows.
const MODULE_START: [u8; 2] = [7, 0x81];
/// An id has the nine letters of the module's type, in six bits each.
const MODULE_LETTERS: &[u8; 64] = b"ABCDEFGHIJKLMNOPQRSTUVWXYZabcdefghijklmnopqrstuvwxyz0123456789-_";

/// The reason for a key whose type `TYPE` calls `kind`.
pub fn reason_for_type(kind: &str) -> String {
    match has_type(kind) {
        true => format!("its value of the type {kind} is damaged, or in an encoding that meridian lacks"),
        false => format!("it has the type {kind}, which meridian lacks"),
    }
}

/// The reason for a key of a file. The payload of a module names its type.
pub fn reason_for_payload(payload: &[u8]) -> String {
    let Some(id) = payload.strip_prefix(&MODULE_START).and_then(<[u8]>::first_chunk) else {
        return format!("its value of the RDB type {} cannot be decoded", payload.first().unwrap_or(&0));
    };
    let id = u64::from_be_bytes(*id);
    let letter = |at: u64| char::from(MODULE_LETTERS[(id >> (58 - 6 * at) & 63) as usize]);
    reason_for_type(&(0..9).map(letter).collect::<String>())
}

/// The reason for each of these keys in the numbered database `db` of a server.
///
/// # Errors
/// If the server stays unavailable.
pub fn reasons_at(server: &mut ServerClient, db: u64, names: &[&[u8]]) -> Result<Vec<String>, TransferError> {
    let requests: Vec<_> = names.iter().map(|name| RoutedRequest::keyed(&[b"TYPE", name])).collect();
    let reasons =
        server.run(db, &requests)?.into_iter().map(|reply| match (&reply.value, reply.value.as_str()) {
            (Value::Error(refusal), _) => {
                format!("its value cannot be decoded, and TYPE is refused: {refusal}")
            }
            (_, Some("none") | None) => {
                "its value cannot be decoded, and the source has deleted it since".to_owned()
            }
            (_, Some(kind)) => reason_for_type(kind),
        });
    Ok(reasons.collect())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_module_s_payload_names_its_type() {
        let module = |id: u64| reason_for_payload(&[&MODULE_START[..], &id.to_be_bytes()].concat());
        assert!(module(0x3016_e5a2_89be_f804).starts_with("its value of the type MBbloom-- is damaged"));
        assert_eq!(module(0), "it has the type AAAAAAAAA, which meridian lacks");
        assert_eq!(reason_for_payload(&[4, 9]), "its value of the RDB type 4 cannot be decoded");
    }
}

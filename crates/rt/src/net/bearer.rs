//! The credential and the format that a process sends with every call to a node.

use meridian_topology::Format;
use sha2::{Digest, Sha256};
use tonic::{
    Request, Status,
    metadata::{AsciiMetadataValue, errors::InvalidMetadataValue},
    service::Interceptor,
};

/// The header that carries the credential.
pub const AUTHORIZATION: &str = "authorization";

/// The SHA-256 of `bytes`, in hexadecimal.
pub fn sha256(bytes: &[u8]) -> String {
    data_encoding::HEXLOWER.encode(&Sha256::digest(bytes))
}

/// A gRPC interceptor that sends a cluster secret, an administrator's token, or no credential.
#[derive(Clone, Default, derive_more::Debug)]
#[debug("Bearer({})", _0.is_some())]
pub struct Bearer(Option<AsciiMetadataValue>);

impl Bearer {
    /// The authorization scheme for an administrator's token.
    pub const TOKEN_SCHEME: &str = "Bearer ";
    /// The header with which a caller asks to be rejected unless it has the named role, so that a long command fails
    /// at its start.
    pub const ROLE_HEADER: &str = "meridian-role";
    /// The header with the newest format that the caller knows. Releases before 0.7 do not send it.
    pub const FORMAT_HEADER: &str = "meridian-format";

    /// The value of the header for a cluster secret. It is a hash, so that a secret may have any characters.
    pub fn header_of_secret(secret: &str) -> String {
        format!("Secret {}", sha256(format!("meridian cluster secret {secret}").as_bytes()))
    }

    /// An interceptor that sends a cluster secret.
    pub fn secret(secret: &str) -> Bearer {
        Bearer::of(&Bearer::header_of_secret(secret)).expect("a hash is text")
    }

    /// An interceptor that sends an administrator's token.
    ///
    /// # Errors
    /// If the token has characters that are invalid in a header.
    pub fn token(token: &str) -> Result<Bearer, InvalidMetadataValue> {
        Bearer::of(&format!("{}{token}", Bearer::TOKEN_SCHEME))
    }

    fn of(header: &str) -> Result<Bearer, InvalidMetadataValue> {
        let mut value: AsciiMetadataValue = header.parse()?;
        value.set_sensitive(true);
        Ok(Bearer(Some(value)))
    }
}

impl Interceptor for Bearer {
    fn call(&mut self, mut request: Request<()>) -> Result<Request<()>, Status> {
        request.metadata_mut().insert(Bearer::FORMAT_HEADER, Format::NEWEST.number().into());
        if let Some(value) = &self.0 {
            request.metadata_mut().insert(AUTHORIZATION, value.clone());
        }
        Ok(request)
    }
}

//! Loads certificates and keys from PEM files. Every error names the file, the cause and the remedy.

use std::{io, path::Path, sync::Arc};

use rustls::{
    crypto::CryptoProvider,
    pki_types::{CertificateDer, PrivateKeyDer, pem::PemObject},
    sign::{CertifiedKey, SigningKey},
};
use x509_parser::{certificate::X509Certificate, x509::X509Version};

use super::{Files, about};

/// The key types that `ring` supports, for error messages.
pub(super) const USUAL_KEYS: &str = "RSA of 2048 to 4096 bits, ECDSA on P-256 or P-384, or Ed25519";
/// The remedy for a certificate of X.509 version 1.
pub(super) const MAKE_VERSION_3: &str =
    "make it with `meridian cert`, or give `openssl x509 -req` an -extfile with a subjectAltName";

/// Removes the byte order marks that Windows editors prepend. Concatenated files may have several.
pub fn without_byte_order_marks(text: &[u8]) -> String {
    String::from_utf8_lossy(text).replace('\u{feff}', "")
}

/// The certificates in a file, of which there is at least one.
///
/// # Errors
/// If `text`, the contents of `path`, has none in PEM format.
pub fn certificates(path: &Path, text: &[u8]) -> io::Result<Vec<CertificateDer<'static>>> {
    let pem = without_byte_order_marks(text);
    let convert = "convert it with `openssl x509 -in FILE -out NEW`";
    if pem.contains("BEGIN TRUSTED CERTIFICATE") || pem.contains("BEGIN X509 CERTIFICATE") {
        return Err(about(path, format!("it is in a format of OpenSSL's own: {convert}")));
    }
    match CertificateDer::pem_slice_iter(pem.as_bytes()).collect::<Result<Vec<_>, _>>() {
        Ok(found) if !found.is_empty() => Ok(found),
        Ok(_) if x509_parser::parse_x509_certificate(text).is_ok() => {
            Err(about(path, format!("it is in DER format, not in PEM: {convert}")))
        }
        Ok(_) => Err(about(path, "there is no certificate in PEM format in it")),
        Err(_) => Err(damaged(path)),
    }
}

/// Parses one of the certificates of a file.
pub(super) fn parse<'d>(path: &Path, der: &'d [u8]) -> io::Result<X509Certificate<'d>> {
    x509_parser::parse_x509_certificate(der).map(|(_, parsed)| parsed).map_err(|_| damaged(path))
}

pub(super) fn damaged(path: &Path) -> io::Error {
    about(path, "a certificate in it is damaged or cut short: copy the file again")
}

/// Pairs a certificate chain with its private key, and checks that they match. `for_peers` allows only the kinds that
/// other processes of the cluster accept, which are fewer than OpenSSL clients do.
pub(super) fn certified(
    files: &Files,
    chain: Vec<CertificateDer<'static>>,
    key: &[u8],
    provider: &CryptoProvider,
    for_peers: bool,
) -> io::Result<CertifiedKey> {
    let key = private_key(&files.key, key, provider, for_peers)?;
    let own = parse(&files.certificate, &chain[0])?;
    // rustls would compare them too, but cannot parse a certificate of version 1.
    if key.public_key().is_some_and(|public| public.as_ref() != own.public_key().raw) {
        let why = format!("the key in {} belongs to another certificate", files.key.display());
        return Err(about(&files.certificate, why));
    }
    if for_peers && own.version() != X509Version::V3 {
        let why = format!("it is of X.509 version 1, which nodes do not accept: {MAKE_VERSION_3}");
        return Err(about(&files.certificate, why));
    }
    Ok(CertifiedKey::new(chain, key))
}

/// The private key in a file. `for_peers` allows only the kinds that other processes of the cluster verify.
///
/// # Errors
/// If `text`, the contents of `path`, has no key of a supported kind, or an encrypted one.
pub fn private_key(
    path: &Path,
    text: &[u8],
    provider: &CryptoProvider,
    for_peers: bool,
) -> io::Result<Arc<dyn SigningKey>> {
    let pem = without_byte_order_marks(text);
    if pem.contains("BEGIN ENCRYPTED PRIVATE KEY") || pem.contains("Proc-Type: 4,ENCRYPTED") {
        return Err(about(
            path,
            "the key needs a password: decrypt it with `openssl pkey -in FILE -out NEW`",
        ));
    }
    let der = PrivateKeyDer::from_pem_slice(pem.as_bytes()).map_err(|_| {
        about(path, format!("there is no private key in PEM format in it: it takes {USUAL_KEYS}"))
    })?;
    let key = provider.key_provider.load_private_key(der.clone_key()).ok().or_else(|| {
        if for_peers { None } else { super::p521::P521Key::parse(&der).map(|key| Arc::new(key) as _) }
    });
    let place = if for_peers { " between nodes" } else { "" };
    key.ok_or_else(|| {
        about(path, format!("this kind of key is not supported{place}: make a certificate with {USUAL_KEYS}"))
    })
}

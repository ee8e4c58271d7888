//! The TLS settings of `rediss://` URLs, and the verification of certificates.

use std::{
    io,
    path::{Path, PathBuf},
    sync::Arc,
};

use meridian_rt::net::tls::pem;
use rustls::{
    ClientConfig, DigitallySignedStruct, Error, RootCertStore, SignatureScheme,
    client::{
        WebPkiServerVerifier,
        danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier},
    },
    crypto::{WebPkiSupportedAlgorithms, verify_tls12_signature, verify_tls13_signature},
    pki_types::{CertificateDer, ServerName, UnixTime},
    sign::{CertifiedKey, SingleCertAndKey},
};
use serde::{Deserialize, Serialize};

use crate::ServerError;

/// The system's authorities on Debian, Red Hat and macOS.
const SYSTEM_CA_FILES: [&str; 3] =
    ["/etc/ssl/certs/ca-certificates.crt", "/etc/pki/tls/certs/ca-bundle.crt", "/etc/ssl/cert.pem"];

/// The TLS settings for `rediss://` URLs. All files are in PEM format.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct ServerTls {
    /// Authorities, or self-signed certificates of servers, that are trusted besides those of the system.
    pub ca: Vec<PathBuf>,
    /// The client certificate.
    pub cert: Option<PathBuf>,
    /// Its private key, unless that is in the same file.
    pub key: Option<PathBuf>,
    /// Certificates of servers are not verified.
    pub insecure: bool,
}

impl ServerTls {
    /// The TLS configuration for the server at `host`, and for the other nodes of its cluster.
    ///
    /// # Errors
    /// If a file cannot be used.
    pub fn config(&self, host: &str) -> Result<Arc<ClientConfig>, ServerError> {
        #[expect(deprecated, reason = "the same library as in the rest of the program")]
        let provider = Arc::new(rustls::crypto::ring::default_provider());
        let pinned =
            self.ca.iter().map(|file| certificates("--ca", file)).collect::<Result<Vec<_>, _>>()?.concat();
        let system = std::env::var_os("SSL_CERT_FILE")
            .map(PathBuf::from)
            .into_iter()
            .chain(SYSTEM_CA_FILES.map(PathBuf::from));
        let system = system.filter_map(|file| certificates("", &file).ok()).next().unwrap_or_default();
        let mut roots = RootCertStore::empty();
        roots.add_parsable_certificates(pinned.iter().cloned().chain(system));
        let verifier = ServerVerifier {
            // Without any authority, no chain is accepted.
            chains: WebPkiServerVerifier::builder_with_provider(roots.into(), Arc::clone(&provider))
                .build()
                .ok(),
            pinned,
            name_in_url: ServerName::try_from(host.to_owned()).map_err(ServerError::invalid)?,
            insecure: self.insecure,
            algorithms: provider.signature_verification_algorithms,
        };
        let config =
            ClientConfig::builder_with_provider(Arc::clone(&provider)).with_safe_default_protocol_versions();
        let config = config
            .map_err(ServerError::invalid)?
            .dangerous()
            .with_custom_certificate_verifier(Arc::new(verifier));
        let Some(cert) = &self.cert else { return Ok(Arc::new(config.with_no_client_auth())) };
        let file = self.key.as_ref().unwrap_or(cert);
        let key = pem::private_key(file, &read("--key", file)?, &provider, false)
            .map_err(|error| invalid("--key", &error))?;
        let identity = SingleCertAndKey::from(CertifiedKey::new(certificates("--cert", cert)?, key));
        Ok(Arc::new(config.with_client_cert_resolver(Arc::new(identity))))
    }
}

fn invalid(flag: &str, error: &io::Error) -> ServerError {
    ServerError::invalid(format!("{flag} {error}"))
}

fn read(flag: &str, file: &Path) -> Result<Vec<u8>, ServerError> {
    std::fs::read(file).map_err(|error| ServerError::invalid(format!("{flag} {}: {error}", file.display())))
}

fn certificates(flag: &str, file: &Path) -> Result<Vec<CertificateDer<'static>>, ServerError> {
    pem::certificates(file, &read(flag, file)?).map_err(|error| invalid(flag, &error))
}

#[derive(Debug)]
struct ServerVerifier {
    chains: Option<Arc<WebPkiServerVerifier>>,
    /// Certificates that are accepted without a chain, if a server presents one as its own.
    pinned: Vec<CertificateDer<'static>>,
    /// The nodes of a managed cluster announce IP addresses, but present a certificate for this name.
    name_in_url: ServerName<'static>,
    insecure: bool,
    algorithms: WebPkiSupportedAlgorithms,
}

impl ServerCertVerifier for ServerVerifier {
    fn verify_server_cert(
        &self,
        own: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        name: &ServerName<'_>,
        ocsp: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        if self.insecure || self.pinned.iter().any(|pinned| pinned == own) {
            return Ok(ServerCertVerified::assertion());
        }
        let chains = self.chains.as_ref().ok_or(rustls::CertificateError::UnknownIssuer)?;
        let verify = |name| chains.verify_server_cert(own, intermediates, name, ocsp, now);
        verify(name).or_else(|error| verify(&self.name_in_url).map_err(|_| error))
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        own: &CertificateDer<'_>,
        signed: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        if self.insecure {
            Ok(HandshakeSignatureValid::assertion())
        } else {
            verify_tls12_signature(message, own, signed, &self.algorithms)
        }
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        own: &CertificateDer<'_>,
        signed: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        if self.insecure {
            Ok(HandshakeSignatureValid::assertion())
        } else {
            verify_tls13_signature(message, own, signed, &self.algorithms)
        }
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.algorithms.supported_schemes()
    }
}

/// The cause and remedy of an error of TLS.
pub(crate) fn explained(error: &Error) -> String {
    match error {
        Error::InvalidCertificate(_) => {
            format!(
                "its certificate is not accepted ({error}): give its authority or the certificate itself with --ca, or use --insecure"
            )
        }
        Error::AlertReceived(_) => format!(
            "it refuses the connection ({error}): if it wants a client certificate, give --cert and --key"
        ),
        Error::InvalidMessage(_) => "it does not speak TLS: write redis://".to_owned(),
        _ => error.to_string(),
    }
}

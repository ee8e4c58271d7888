//! Verifies the certificates of clients, including those with a role.
//!
//! Earlier versions know no roles, and give every client certificate all rights. A certificate with a role therefore has
//! [`Certificate::ROLE_USAGE`] as its only extended key usage, so that they refuse it.

use std::sync::Arc;

use rustls::{
    CertificateError, DigitallySignedStruct, DistinguishedName, Error, RootCertStore, SignatureScheme,
    client::danger::HandshakeSignatureValid,
    crypto::CryptoProvider,
    pki_types::{CertificateDer, UnixTime},
    server::{
        WebPkiClientVerifier,
        danger::{ClientCertVerified, ClientCertVerifier},
    },
};
use webpki::{EndEntityCert, KeyUsage};

use super::Certificate;

/// [`Certificate::ROLE_USAGE`] in DER.
const ROLE_USAGE: KeyUsage =
    KeyUsage::required_if_present(&[0x69, 0xce, 0x93, 0xc3, 0xb7, 0xd2, 0xcf, 0xa5, 0xf6, 0x40]);

/// The standard verifier, and a second path for certificates with a role.
#[derive(Debug)]
pub(super) struct ClientVerifier {
    standard: Arc<dyn ClientCertVerifier>,
    roots: Arc<RootCertStore>,
    provider: Arc<CryptoProvider>,
}

impl ClientVerifier {
    /// # Errors
    /// If `roots` is empty.
    pub(super) fn new(
        provider: &Arc<CryptoProvider>,
        roots: &Arc<RootCertStore>,
        accepts_anonymous: bool,
    ) -> Result<ClientVerifier, Error> {
        let builder = WebPkiClientVerifier::builder_with_provider(Arc::clone(roots), Arc::clone(provider));
        let builder = if accepts_anonymous { builder.allow_unauthenticated() } else { builder };
        let standard = builder.build().map_err(|error| Error::General(error.to_string()))?;
        Ok(ClientVerifier { standard, roots: Arc::clone(roots), provider: Arc::clone(provider) })
    }
}

impl ClientCertVerifier for ClientVerifier {
    fn verify_client_cert(
        &self,
        own: &CertificateDer<'_>,
        chain: &[CertificateDer<'_>],
        now: UnixTime,
    ) -> Result<ClientCertVerified, Error> {
        let refusal = match self.standard.verify_client_cert(own, chain, now) {
            Err(refusal) if Certificate::parse(own).is_some_and(|holder| holder.role.is_some()) => refusal,
            outcome => return outcome,
        };
        let algorithms = self.provider.signature_verification_algorithms.all;
        let verified = EndEntityCert::try_from(own).and_then(|own| {
            own.verify_for_usage(algorithms, &self.roots.roots, chain, now, ROLE_USAGE, None, None).map(drop)
        });
        match verified {
            Ok(()) => Ok(ClientCertVerified::assertion()),
            Err(webpki::Error::UnknownIssuer) => Err(CertificateError::UnknownIssuer.into()),
            Err(_) => Err(refusal),
        }
    }

    fn client_auth_mandatory(&self) -> bool {
        self.standard.client_auth_mandatory()
    }

    fn root_hint_subjects(&self) -> &[DistinguishedName] {
        self.standard.root_hint_subjects()
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        self.standard.verify_tls12_signature(message, certificate, signature)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        self.standard.verify_tls13_signature(message, certificate, signature)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.standard.supported_verify_schemes()
    }
}

#[cfg(test)]
mod tests {
    use rcgen::{
        BasicConstraints, CertificateParams, DnType, ExtendedKeyUsagePurpose, IsCa, Issuer, KeyPair,
    };

    use super::*;

    #[test]
    fn the_usage_for_roles_is_accepted_only_here_with_a_role_and_from_the_authority() {
        let authority = |name: &str| {
            let mut params = CertificateParams::default();
            params.distinguished_name.push(DnType::CommonName, name);
            params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
            let key = KeyPair::generate().unwrap();
            (params.self_signed(&key).unwrap(), Issuer::new(params, key))
        };
        let (root, ours) = authority("ours");
        let (_, theirs) = authority("theirs");
        let mut roots = RootCertStore::empty();
        roots.add(root.der().clone()).unwrap();
        let verifier =
            ClientVerifier::new(&Arc::new(super::super::provider()), &Arc::new(roots), true).unwrap();
        let verdicts = |unit: &str, issuer: &Issuer<'_, KeyPair>| {
            let mut params = CertificateParams::default();
            params.distinguished_name.push(DnType::OrganizationalUnitName, unit);
            params.extended_key_usages = vec![ExtendedKeyUsagePurpose::Other(Certificate::ROLE_USAGE.into())];
            let own = params.signed_by(&KeyPair::generate().unwrap(), issuer).unwrap();
            let both: [&dyn ClientCertVerifier; 2] = [&verifier, &*verifier.standard];
            both.map(|one| one.verify_client_cert(own.der(), &[], UnixTime::now()).is_ok())
        };
        assert_eq!(verdicts("meridian-role:view", &ours), [true, false]);
        assert_eq!(verdicts("sales", &ours), [false, false]);
        assert_eq!(verdicts("meridian-role:view", &theirs), [false, false]);
    }
}

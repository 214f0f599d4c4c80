//! What each side verifies of the other.

use crate::restate::Restated;
use crate::revoked::Revoked;
use crate::trust::{Trust, refused};
use crate::{TlsOptions, inspect};
use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::client::verify_server_name;
use rustls::crypto::{WebPkiSupportedAlgorithms, verify_tls12_signature, verify_tls13_signature};
use rustls::pki_types::{CertificateDer, ServerName, UnixTime};
use rustls::server::ParsedCertificate;
use rustls::server::danger::{ClientCertVerified, ClientCertVerifier};
use rustls::{CertificateError, DigitallySignedStruct, DistinguishedName, Error, SignatureScheme};
use std::sync::Arc;
use webpki::KeyUsage;

/// Checks the signatures of a handshake, and says which there are, with the algorithms in `self.algorithms`.
macro_rules! signatures {
    () => {
        fn verify_tls12_signature(
            &self,
            message: &[u8],
            certificate: &CertificateDer<'_>,
            signed: &DigitallySignedStruct,
        ) -> Result<HandshakeSignatureValid, Error> {
            verify_tls12_signature(message, Restated::of(certificate).certificate(), signed, &self.algorithms)
        }

        fn verify_tls13_signature(
            &self,
            message: &[u8],
            certificate: &CertificateDer<'_>,
            signed: &DigitallySignedStruct,
        ) -> Result<HandshakeSignatureValid, Error> {
            verify_tls13_signature(message, Restated::of(certificate).certificate(), signed, &self.algorithms)
        }

        fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
            self.algorithms.supported_schemes()
        }
    };
}

/// Takes callers whose certificates are trusted and not revoked, and whose names are among those allowed.
#[derive(Debug)]
pub(crate) struct Callers {
    pub(crate) trust: Arc<Trust>,
    pub(crate) revoked: Arc<Revoked>,
    pub(crate) allowed: AllowedNames,
    pub(crate) algorithms: WebPkiSupportedAlgorithms,
}

/// The common names and host names that the other side's certificate may have. An empty list allows all.
#[derive(Debug, Clone)]
pub(crate) struct AllowedNames {
    names: Vec<String>,
    hosts: Vec<String>,
}

impl AllowedNames {
    pub(crate) fn new(options: &TlsOptions) -> Self {
        Self { names: options.allowed_names.clone(), hosts: options.allowed_hosts.clone() }
    }

    fn check(&self, certificate: &CertificateDer<'_>) -> Result<(), Error> {
        if !self.names.is_empty() {
            let name = inspect::common_name(certificate).unwrap_or_default();
            if !self.names.contains(&name) {
                return Err(refused(format!("its common name `{name}` is not among those allowed")));
            }
        }
        if !self.hosts.is_empty() {
            let restated = Restated::of(certificate);
            let parsed = ParsedCertificate::try_from(restated.certificate())?;
            let is_for = |host: &String| ServerName::try_from(host.as_str()).is_ok_and(|host| verify_server_name(&parsed, &host).is_ok());
            if !self.hosts.iter().any(is_for) {
                return Err(refused("it is for none of the host names allowed".into()));
            }
        }
        Ok(())
    }
}

impl ClientCertVerifier for Callers {
    fn root_hint_subjects(&self) -> &[DistinguishedName] {
        self.trust.subjects()
    }

    fn verify_client_cert(
        &self,
        end_entity: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        now: UnixTime,
    ) -> Result<ClientCertVerified, Error> {
        self.trust.verify(end_entity, intermediates, now, KeyUsage::client_auth(), self.algorithms)?;
        // Each that was shown, as etcd looks at them: who has a certificate from a revoked authority is refused with it.
        if std::iter::once(end_entity).chain(intermediates).any(|shown| self.revoked.has(shown)) {
            return Err(CertificateError::Revoked.into());
        }
        self.allowed.check(end_entity)?;
        Ok(ClientCertVerified::assertion())
    }

    signatures!();
}

/// Takes servers whose certificates are trusted, for the name that was dialled, and whose names are allowed.
#[derive(Debug)]
pub(crate) struct Servers {
    pub(crate) trust: Arc<Trust>,
    pub(crate) allowed: AllowedNames,
    pub(crate) algorithms: WebPkiSupportedAlgorithms,
}

impl ServerCertVerifier for Servers {
    fn verify_server_cert(
        &self,
        end_entity: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        server_name: &ServerName<'_>,
        _: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        self.trust.verify(end_entity, intermediates, now, KeyUsage::server_auth(), self.algorithms)?;
        verify_server_name(&ParsedCertificate::try_from(Restated::of(end_entity).certificate())?, server_name)?;
        self.allowed.check(end_entity)?;
        Ok(ServerCertVerified::assertion())
    }

    signatures!();
}

/// Takes whatever server answers, if it has the key to what it shows.
#[derive(Debug)]
pub(crate) struct Anyone {
    pub(crate) algorithms: WebPkiSupportedAlgorithms,
}

impl ServerCertVerifier for Anyone {
    fn verify_server_cert(
        &self,
        _: &CertificateDer<'_>,
        _: &[CertificateDer<'_>],
        _: &ServerName<'_>,
        _: &[u8],
        _: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        Ok(ServerCertVerified::assertion())
    }

    signatures!();
}

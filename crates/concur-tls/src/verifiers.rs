//! The rustls certificate verifiers for clients and servers.

use crate::normalization::NormalizedCertificate;
use crate::revocation::RevokedSerials;
use crate::trust::{TrustStore, rejection};
use crate::{TlsOptions, certificate_info};
use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::client::verify_server_name;
use rustls::crypto::{WebPkiSupportedAlgorithms, verify_tls12_signature, verify_tls13_signature};
use rustls::pki_types::{CertificateDer, ServerName, UnixTime};
use rustls::server::ParsedCertificate;
use rustls::server::danger::{ClientCertVerified, ClientCertVerifier};
use rustls::{CertificateError, DigitallySignedStruct, DistinguishedName, Error, SignatureScheme};
use std::sync::Arc;
use webpki::KeyUsage;

/// Implements a verifier's handshake signature methods with `self.algorithms`.
macro_rules! signatures {
    () => {
        fn verify_tls12_signature(
            &self,
            message: &[u8],
            certificate: &CertificateDer<'_>,
            signed: &DigitallySignedStruct,
        ) -> Result<HandshakeSignatureValid, Error> {
            verify_tls12_signature(message, NormalizedCertificate::new(certificate).certificate(), signed, &self.algorithms)
        }

        fn verify_tls13_signature(
            &self,
            message: &[u8],
            certificate: &CertificateDer<'_>,
            signed: &DigitallySignedStruct,
        ) -> Result<HandshakeSignatureValid, Error> {
            verify_tls13_signature(message, NormalizedCertificate::new(certificate).certificate(), signed, &self.algorithms)
        }

        fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
            self.algorithms.supported_schemes()
        }
    };
}

/// Accepts a client whose certificate is trusted, is not revoked and has an allowed name.
#[derive(Debug)]
pub(crate) struct ClientVerifier {
    pub(crate) trust: Arc<TrustStore>,
    pub(crate) revoked: Arc<RevokedSerials>,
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
            let name = certificate_info::common_name(certificate).unwrap_or_default();
            if !self.names.contains(&name) {
                return Err(rejection(format!("its common name `{name}` is not allowed")));
            }
        }
        if !self.hosts.is_empty() {
            let normalized = NormalizedCertificate::new(certificate);
            let parsed = ParsedCertificate::try_from(normalized.certificate())?;
            let matches_host =
                |host: &String| ServerName::try_from(host.as_str()).is_ok_and(|host| verify_server_name(&parsed, &host).is_ok());
            if !self.hosts.iter().any(matches_host) {
                return Err(rejection("it matches none of the allowed host names".into()));
            }
        }
        Ok(())
    }
}

impl ClientCertVerifier for ClientVerifier {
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
        // Like etcd, check every presented certificate, so that revoking an intermediate CA revokes the certificates that it issued.
        if std::iter::once(end_entity).chain(intermediates).any(|certificate| self.revoked.contains(certificate)) {
            return Err(CertificateError::Revoked.into());
        }
        self.allowed.check(end_entity)?;
        Ok(ClientCertVerified::assertion())
    }

    signatures!();
}

/// Accepts a server whose certificate is trusted, matches the dialled host and has an allowed name.
#[derive(Debug)]
pub(crate) struct ServerVerifier {
    pub(crate) trust: Arc<TrustStore>,
    pub(crate) allowed: AllowedNames,
    pub(crate) algorithms: WebPkiSupportedAlgorithms,
}

impl ServerCertVerifier for ServerVerifier {
    fn verify_server_cert(
        &self,
        end_entity: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        server_name: &ServerName<'_>,
        _: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        self.trust.verify(end_entity, intermediates, now, KeyUsage::server_auth(), self.algorithms)?;
        verify_server_name(&ParsedCertificate::try_from(NormalizedCertificate::new(end_entity).certificate())?, server_name)?;
        self.allowed.check(end_entity)?;
        Ok(ServerCertVerified::assertion())
    }

    signatures!();
}

/// Accepts any server that holds the private key of the certificate that it presents.
#[derive(Debug)]
pub(crate) struct InsecureServerVerifier {
    pub(crate) algorithms: WebPkiSupportedAlgorithms,
}

impl ServerCertVerifier for InsecureServerVerifier {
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

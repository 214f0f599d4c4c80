//! `Authority` is a generated CA, which issues either the nodes' or the clients' certificates.

use super::credentials::{NodeCredentials, NodeIdentity};
use super::trusted_cas::TrustedCas;
use crate::Error;
use aws_lc_rs::digest::{SHA256, digest};
use concur_tls::CertificateSummary;
use rcgen::{
    BasicConstraints, CertificateParams, DistinguishedName, DnType, ExtendedKeyUsagePurpose, IsCa, Issuer, KeyPair, KeyUsagePurpose,
};
use std::time::SystemTime;
use time::{Duration, OffsetDateTime};

const CA_LIFETIME: Duration = Duration::days(3653);
const CERTIFICATE_LIFETIME: Duration = Duration::days(365);
/// Certificates start this long before they are issued, so that a machine whose clock is behind accepts them.
const CLOCK_SKEW_MAX: Duration = Duration::days(1);

const CA_NAME_HASH_BYTES: usize = 6;

/// Whose certificates a CA signs.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Purpose {
    Nodes,
    Clients,
}

pub(super) struct Authority {
    purpose: Purpose,
    key: KeyPair,
    not_after: OffsetDateTime,
}

/// A new CA, in PEM.
pub(super) struct GeneratedCa {
    pub(super) certificate_pem: String,
    pub(super) key_pem: String,
}

pub(super) fn generate_ca(purpose: Purpose, now: SystemTime) -> Result<GeneratedCa, Error> {
    let now = OffsetDateTime::from(now);
    let key = concur_tls::generate_key().map_err(generation_error)?;
    let mut parameters = ca_parameters(purpose, &key);
    parameters.not_before = now - CLOCK_SKEW_MAX;
    parameters.not_after = now + CA_LIFETIME;

    let certificate = parameters.self_signed(&key).map_err(generation_error)?;
    Ok(GeneratedCa { certificate_pem: certificate.pem(), key_pem: key.serialize_pem() })
}

/// Whether [`generate_ca`] has made this CA for nodes.
pub(super) fn is_generated(ca: &CertificateSummary) -> bool {
    Purpose::Nodes.has_generated(ca)
}

impl Purpose {
    /// Whether [`generate_ca`] has made this CA for this purpose.
    pub(super) fn has_generated(self, ca: &CertificateSummary) -> bool {
        ca.subject.strip_prefix("CN=").is_some_and(|name| name.starts_with(self.name_prefix()))
    }

    /// The start of a CA's common name. A hash of its key follows, so the old and the new CA of a rotation have different names.
    fn name_prefix(self) -> &'static str {
        match self {
            Self::Nodes => "Concur CA ",
            Self::Clients => "Concur client CA ",
        }
    }
}

impl Authority {
    /// The generated CA among `trusted` that has this key, if there is one.
    pub(super) fn find(purpose: Purpose, key_pem: &[u8], trusted: &TrustedCas) -> Option<Self> {
        let key = concur_tls::private_key(key_pem).ok()?;
        let key = KeyPair::try_from(key.secret_der()).ok()?;

        let subject = format!("CN={}", ca_name(purpose, &key));
        let ca = trusted.summaries().into_iter().find(|ca| ca.subject == subject)?;
        let not_after = OffsetDateTime::from_unix_timestamp(ca.validity.not_after_s.try_into().ok()?).ok()?;
        Some(Self { purpose, key, not_after })
    }

    /// Issues a certificate with a new key. It lasts a year, or until the CA expires.
    pub(super) fn issue(&self, node: &NodeIdentity, now: SystemTime) -> Result<NodeCredentials, Error> {
        let parameters = CertificateParams::new(node.hosts.clone());
        let mut parameters =
            parameters.map_err(|_| Error::invalid(format!("the hosts of {} must be ASCII names or IP addresses", node.name)))?;
        parameters.distinguished_name = common_name(format!("Concur node {}", node.name));
        self.sign(parameters, now, CERTIFICATE_LIFETIME)
    }

    /// Like [`issue`](Self::issue), for a client that logs in as `user`.
    pub(super) fn issue_for_user(&self, user: &str, now: SystemTime) -> Result<NodeCredentials, Error> {
        let mut parameters = CertificateParams::default();
        parameters.distinguished_name = common_name(user.to_owned());
        self.sign(parameters, now, CERTIFICATE_LIFETIME)
    }

    /// Issues a certificate for a client that logs in with a password. It names no user and so grants no right, and lasts as long as the CA.
    pub(super) fn issue_for_profile(&self, now: SystemTime) -> Result<NodeCredentials, Error> {
        let mut parameters = CertificateParams::default();
        parameters.distinguished_name = DistinguishedName::new();
        parameters.distinguished_name.push(DnType::OrganizationName, "Concur client profile");
        self.sign(parameters, now, CA_LIFETIME)
    }

    fn sign(&self, mut parameters: CertificateParams, now: SystemTime, lifetime: Duration) -> Result<NodeCredentials, Error> {
        let now = OffsetDateTime::from(now);
        parameters.not_before = now - CLOCK_SKEW_MAX;
        parameters.not_after = (now + lifetime).min(self.not_after);
        parameters.is_ca = IsCa::ExplicitNoCa;
        parameters.key_usages = vec![KeyUsagePurpose::DigitalSignature];
        parameters.extended_key_usages = match self.purpose {
            Purpose::Nodes => vec![ExtendedKeyUsagePurpose::ServerAuth, ExtendedKeyUsagePurpose::ClientAuth],
            Purpose::Clients => vec![ExtendedKeyUsagePurpose::ClientAuth],
        };
        // Strict verifiers, such as Python's, require this extension.
        parameters.use_authority_key_identifier_extension = true;

        let key = concur_tls::generate_key().map_err(generation_error)?;
        let issuer = Issuer::new(ca_parameters(self.purpose, &self.key), &self.key);
        let certificate = parameters.signed_by(&key, &issuer).map_err(generation_error)?;
        Ok(NodeCredentials { certificate_pem: certificate.pem(), key_pem: key.serialize_pem() })
    }
}

/// All that an issued certificate takes from its CA follows from the CA's key.
fn ca_parameters(purpose: Purpose, key: &KeyPair) -> CertificateParams {
    let mut parameters = CertificateParams::default();
    parameters.distinguished_name = common_name(ca_name(purpose, key));
    parameters.is_ca = IsCa::Ca(BasicConstraints::Constrained(0));
    parameters.key_usages = vec![KeyUsagePurpose::KeyCertSign, KeyUsagePurpose::CrlSign];
    if purpose == Purpose::Clients {
        // Nothing that this CA signs can then pass as a server.
        parameters.extended_key_usages = vec![ExtendedKeyUsagePurpose::ClientAuth];
    }
    parameters
}

fn ca_name(purpose: Purpose, key: &KeyPair) -> String {
    let hash = digest(&SHA256, key.public_key_raw());
    let suffix = base16ct::lower::encode_string(&hash.as_ref()[..CA_NAME_HASH_BYTES]);
    format!("{}{suffix}", purpose.name_prefix())
}

fn common_name(text: String) -> DistinguishedName {
    let mut name = DistinguishedName::new();
    name.push(DnType::CommonName, text);
    name
}

fn generation_error(error: rcgen::Error) -> Error {
    Error::failed(format!("cannot generate a certificate: {error}"))
}

//! A tolerant PEM parser. It accepts byte-order marks, UTF-16, CRLF, indentation, headers and text around the sections.

use rustls::pki_types::pem::{Error, PemObject};
use rustls::pki_types::{CertificateDer, PrivateKeyDer, SubjectPublicKeyInfoDer};
use webpki::EndEntityCert;

use crate::normalisation::NormalisedCertificate;

/// The start of a section's first line.
const BEGIN_PREFIX: &str = "-----BEGIN ";

/// The maximum length of a label in error messages.
const LABEL_CHARS_MAX: usize = 40;

/// The normalised text of a PEM file.
#[derive(Debug)]
pub(crate) struct Pem {
    lines: Vec<u8>,
    /// The labels of the sections.
    labels: Vec<String>,
    /// Whether a key uses legacy `Proc-Type` encryption, which does not change its label.
    has_legacy_encryption: bool,
}

impl Pem {
    pub(crate) fn parse(bytes: &[u8]) -> Self {
        let (text, ..) = encoding_rs::UTF_8.decode(bytes);
        let lines = || text.split(['\n', '\r']).map(str::trim);
        let labels = lines().filter_map(|line| line.strip_prefix(BEGIN_PREFIX)?.strip_suffix("-----"));
        let labels = labels.map(|label| label.chars().take(LABEL_CHARS_MAX).collect()).collect();
        let has_legacy_encryption = lines().any(|line| line.starts_with("Proc-Type:") && line.ends_with("ENCRYPTED"));
        // Drop RFC 1421 headers. No other relevant line contains a colon.
        let body_lines = lines().filter(|line| !line.contains(':')).flat_map(|line| [line, "\n"]).collect::<String>();
        Self { lines: body_lines.into_bytes(), labels, has_legacy_encryption }
    }

    /// Returns all sections of type `T`, in order.
    pub(crate) fn sections<T: PemObject>(&self) -> Result<Vec<T>, Error> {
        T::pem_slice_iter(&self.lines).collect()
    }

    /// Returns the private key, unless it is missing or encrypted.
    pub(crate) fn private_key(&self) -> Option<PrivateKeyDer<'static>> {
        PrivateKeyDer::from_pem_slice(&self.lines).ok().filter(|_| !self.has_legacy_encryption)
    }

    /// Whether the text contains a password-protected key.
    pub(crate) fn is_encrypted(&self) -> bool {
        self.has_legacy_encryption || self.labels.iter().any(|label| label == "ENCRYPTED PRIVATE KEY")
    }

    /// Whether a section has this label.
    pub(crate) fn has_section(&self, label: &str) -> bool {
        self.labels.iter().any(|section_label| section_label == label)
    }

    /// Describes each section, for error messages.
    pub(crate) fn section_descriptions(&self) -> Vec<String> {
        self.labels.iter().map(|label| describe_label(label)).collect()
    }
}

fn describe_label(label: &str) -> String {
    match label {
        "CERTIFICATE" => "a certificate".into(),
        "PUBLIC KEY" | "RSA PUBLIC KEY" => "a public key".into(),
        "PRIVATE KEY" | "RSA PRIVATE KEY" | "EC PRIVATE KEY" => "a private key".into(),
        "X509 CRL" => "a certificate revocation list".into(),
        "CERTIFICATE REQUEST" => "a certificate signing request".into(),
        other => format!("`{other}`"),
    }
}

/// Extracts the private key from PEM text, as DER.
///
/// # Errors
///
/// Returns a description of what the text contains instead.
pub fn private_key(bytes: &[u8]) -> Result<PrivateKeyDer<'static>, String> {
    let pem = Pem::parse(bytes);
    let content_description = match pem.section_descriptions() {
        _ if pem.is_encrypted() => "it is encrypted, and password-protected keys are not supported".into(),
        descriptions if descriptions.is_empty() => "it is not PEM".into(),
        descriptions => format!("it holds {}", descriptions.join(" and ")),
    };
    pem.private_key().ok_or(content_description)
}

/// Extracts a bare public key, or a certificate's public key, from PEM text, as DER.
pub fn public_key(bytes: &[u8]) -> Option<SubjectPublicKeyInfoDer<'static>> {
    let pem = Pem::parse(bytes);
    let bare_key = pem.sections::<SubjectPublicKeyInfoDer<'static>>().ok()?.into_iter().next();
    bare_key.or_else(|| public_key_of(pem.sections::<CertificateDer<'static>>().ok()?.first()?))
}

/// Returns the public key of a certificate.
pub(crate) fn public_key_of(certificate: &CertificateDer<'_>) -> Option<SubjectPublicKeyInfoDer<'static>> {
    let normalised_certificate = NormalisedCertificate::new(certificate);
    EndEntityCert::try_from(normalised_certificate.certificate()).ok().map(|certificate| certificate.subject_public_key_info())
}

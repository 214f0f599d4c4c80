//! Normalises a leaf certificate into a form that webpki accepts.
//!
//! webpki requires a leaf to be version 3 and not a CA. Go accepts both cases, and common tools produce them: `openssl x509 -req` without
//! extensions makes a version 1 certificate, and `openssl req -x509 -CA` makes a CA. So webpki receives a copy with version 3 and without
//! `basicConstraints`; the issuer, validity, usages and key are unchanged. The signature covers the original body, so
//! [`OriginalBodyVerifier`] verifies it against that.

use crate::certificate_info;
use rustls::pki_types::{AlgorithmIdentifier, CertificateDer, InvalidSignature, SignatureVerificationAlgorithm};
use x509_cert::der::asn1::Any;
use x509_cert::der::{Decode, Encode, Tag, TagNumber, Tagged};

/// The tags of the version and extensions fields in a certificate body.
const VERSION: Tag = Tag::ContextSpecific { constructed: true, number: TagNumber(0) };
const EXTENSIONS: Tag = Tag::ContextSpecific { constructed: true, number: TagNumber(3) };

/// The DER encoding of version 3.
const VERSION_3: [u8; 3] = [2, 1, 2];

/// The DER-encoded OID that starts a `basicConstraints` extension.
const BASIC_CONSTRAINTS: [u8; 5] = [6, 3, 0x55, 0x1d, 19];

/// A certificate in the form that webpki accepts as a leaf.
#[derive(Debug)]
pub(crate) struct NormalisedCertificate<'c> {
    certificate: CertificateDer<'c>,
    /// The body after and before normalisation. Both are empty if the certificate is unchanged.
    normalised_body: Vec<u8>,
    original_body: Vec<u8>,
}

impl<'c> NormalisedCertificate<'c> {
    pub(crate) fn new(certificate: &'c CertificateDer<'c>) -> Self {
        let unchanged_certificate =
            || Self { certificate: certificate.as_ref().into(), normalised_body: Vec::new(), original_body: Vec::new() };
        // An unparsable certificate is left for webpki to reject.
        if certificate_info::is_v3_end_entity(certificate) {
            unchanged_certificate()
        } else {
            normalise(certificate).unwrap_or_else(unchanged_certificate)
        }
    }

    pub(crate) fn certificate(&self) -> &CertificateDer<'_> {
        &self.certificate
    }

    /// Wraps an algorithm so that it verifies this certificate's signature against the original body.
    pub(crate) fn wrap_algorithm(&self, algorithm: &'static dyn SignatureVerificationAlgorithm) -> OriginalBodyVerifier<'_> {
        OriginalBodyVerifier { algorithm, normalised_body: &self.normalised_body, original_body: &self.original_body }
    }
}

fn normalise(certificate: &CertificateDer<'_>) -> Option<NormalisedCertificate<'static>> {
    let mut certificate_fields = Vec::<Any>::from_der(certificate).ok()?;
    let original_body = certificate_fields.first()?.to_der().ok()?;
    let mut body = Vec::<Any>::from_der(&original_body).ok()?;
    if body.first()?.tag() == VERSION {
        body.remove(0);
    }
    body.insert(0, Any::new(VERSION, VERSION_3).ok()?);
    if let Some(extensions) = body.iter_mut().find(|field| field.tag() == EXTENSIONS) {
        let mut retained_extensions = Vec::<Any>::from_der(extensions.value()).ok()?;
        retained_extensions.retain(|extension| !extension.value().starts_with(&BASIC_CONSTRAINTS));
        *extensions = Any::new(EXTENSIONS, retained_extensions.to_der().ok()?).ok()?;
    }
    let normalised_body = body.to_der().ok()?;
    *certificate_fields.first_mut()? = Any::from_der(&normalised_body).ok()?;
    Some(NormalisedCertificate { certificate: certificate_fields.to_der().ok()?.into(), normalised_body, original_body })
}

/// Substitutes the original body when it verifies a normalised certificate. Other messages are verified unchanged.
#[derive(Debug)]
pub(crate) struct OriginalBodyVerifier<'r> {
    algorithm: &'static dyn SignatureVerificationAlgorithm,
    normalised_body: &'r [u8],
    original_body: &'r [u8],
}

impl SignatureVerificationAlgorithm for OriginalBodyVerifier<'_> {
    fn verify_signature(&self, public_key: &[u8], message: &[u8], signature: &[u8]) -> Result<(), InvalidSignature> {
        let message = if !self.normalised_body.is_empty() && message == self.normalised_body { self.original_body } else { message };
        self.algorithm.verify_signature(public_key, message, signature)
    }

    fn public_key_alg_id(&self) -> AlgorithmIdentifier {
        self.algorithm.public_key_alg_id()
    }

    fn signature_alg_id(&self) -> AlgorithmIdentifier {
        self.algorithm.signature_alg_id()
    }
}

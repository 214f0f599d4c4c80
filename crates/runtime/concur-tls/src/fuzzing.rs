//! Entry points for `tools/parser-fuzz`.

use crate::normalisation::NormalisedCertificate;

/// Returns a certificate in the form that is passed to webpki.
pub fn normalise(certificate: &[u8]) -> Vec<u8> {
    NormalisedCertificate::new(&certificate.into()).certificate().to_vec()
}

/// The common name of a certificate's subject.
pub fn common_name(certificate: &[u8]) -> Option<String> {
    crate::certificate_info::common_name(&certificate.into())
}

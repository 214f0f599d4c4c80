//! Entry points for `tools/parser-fuzz`.

use crate::restate::Restated;

/// A certificate as webpki receives it.
pub fn restate(certificate: &[u8]) -> Vec<u8> {
    Restated::of(&certificate.into()).certificate().to_vec()
}

/// The common name of a certificate's subject.
pub fn common_name(certificate: &[u8]) -> Option<String> {
    crate::inspect::common_name(&certificate.into())
}

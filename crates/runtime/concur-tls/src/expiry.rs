//! Determines when a certificate stops working. Open connections outlive that moment, so nothing else reveals it before a restart.

use crate::path_validation::format_date;
use crate::x509::Certificate;
use rustls::pki_types::CertificateDer;

const CHAIN_LENGTH_MAX: usize = 8;

/// The validity period of a certificate, in Unix time.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Validity {
    /// The first valid second.
    pub not_before_s: u64,
    /// The last valid second.
    pub not_after_s: u64,
}

impl Validity {
    /// The end of the period, as text.
    pub fn end_date(&self) -> String {
        format_date(self.not_after_s)
    }
}

/// The validity of the certificate that expires first, among the leaf of `chain` and its known issuers. Of several copies of an issuer,
/// the latest counts.
pub(crate) fn shortest_validity(chain: &[CertificateDer<'_>], trusted: &[CertificateDer<'_>]) -> Option<Validity> {
    let (leaf, intermediates) = chain.split_first()?;
    let leaf = Certificate::decode(leaf).ok()?;
    let issuers: Vec<_> = intermediates.iter().chain(trusted).filter_map(|der| Certificate::decode(der).ok()).collect();

    let path = std::iter::successors(Some(&leaf), |child| {
        issuers.iter().filter(|issuer| issuer.subject == child.issuer).max_by_key(|issuer| issuer.not_after_s)
    });
    let first = path.take(CHAIN_LENGTH_MAX).min_by_key(|certificate| certificate.not_after_s)?;
    Some(Validity { not_before_s: first.not_before_s, not_after_s: first.not_after_s })
}

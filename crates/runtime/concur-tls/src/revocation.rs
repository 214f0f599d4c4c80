//! Certificate revocation by serial number, as in etcd.
//!
//! The CRL's signature, expiry and issuer are ignored, so version 1 CRLs and CRLs from CAs without the `cRLSign` usage also apply.

use crate::{TlsError, certificate_info, files};
use rustls::pki_types::CertificateDer;
use std::collections::HashSet;
use std::path::Path;
use x509_cert::der::asn1::Any;
use x509_cert::der::{Decode, Tag, Tagged};

/// Revoked serial numbers, without leading zeros.
#[derive(Debug, Default)]
pub(crate) struct RevokedSerials(HashSet<Vec<u8>>);

impl RevokedSerials {
    /// Reads all CRLs in a file. An empty path gives an empty set.
    pub(crate) fn read(file: &Path) -> Result<Self, TlsError> {
        let mut serials = HashSet::new();
        if !file.as_os_str().is_empty() {
            for crl in files::read_crls(file)? {
                let reason = || "it is not a valid certificate revocation list".into();
                serials.extend(parse_serials(&crl).ok_or_else(|| TlsError::Unusable { path: file.into(), why: reason() })?);
            }
        }
        Ok(Self(serials))
    }

    /// Whether a certificate is revoked.
    pub(crate) fn contains(&self, certificate: &CertificateDer<'_>) -> bool {
        !self.0.is_empty()
            && certificate_info::serial_number(certificate)
                .is_none_or(|serial| self.0.contains(certificate_info::strip_leading_zeros(&serial)))
    }
}

/// Returns a CRL's serial numbers (RFC 5280 §5.1). The entries follow one or two time fields, and are omitted if there are none.
fn parse_serials(crl: &[u8]) -> Option<Vec<Vec<u8>>> {
    let crl_fields = Vec::<Any>::from_der(crl).ok()?;
    let body = crl_fields.first()?.decode_as::<Vec<Any>>().ok()?;
    let is_time = |field: &Any| matches!(field.tag(), Tag::UtcTime | Tag::GeneralizedTime);
    let last_time = body.iter().rposition(is_time)?;
    let Some(entries) = body.get(last_time + 1).filter(|field| field.tag() == Tag::Sequence) else { return Some(Vec::new()) };
    let entries = entries.decode_as::<Vec<Any>>().ok()?;
    entries
        .iter()
        .map(|entry| Some(certificate_info::strip_leading_zeros(entry.decode_as::<Vec<Any>>().ok()?.first()?.value()).to_vec()))
        .collect()
}

//! Extracts names, serial numbers and weaknesses from certificates.

use rustls::pki_types::CertificateDer;
use std::time::{Duration, SystemTime, UNIX_EPOCH};
use x509_cert::certificate::{Certificate, Version};
use x509_cert::der::asn1::{Any, ObjectIdentifier};
use x509_cert::der::{Decode, Encode, Tag, Tagged};
use x509_cert::ext::pkix::BasicConstraints;
use x509_cert::name::Name;

const COMMON_NAME: ObjectIdentifier = ObjectIdentifier::new_unwrap("2.5.4.3");
const RSA: ObjectIdentifier = ObjectIdentifier::new_unwrap("1.2.840.113549.1.1.1");

/// Signature algorithms whose hashes are broken.
const WEAK_SIGNATURE_ALGORITHMS: [(ObjectIdentifier, &str); 3] = [
    (ObjectIdentifier::new_unwrap("1.2.840.113549.1.1.4"), "MD5"),
    (ObjectIdentifier::new_unwrap("1.2.840.113549.1.1.5"), "SHA-1"),
    (ObjectIdentifier::new_unwrap("1.2.840.10045.4.1"), "SHA-1"),
];

/// The maximum length of a common name.
const NAME_BYTES_MAX: usize = 256;

/// The smallest RSA key whose signatures rustls verifies.
const RSA_BITS_MIN: usize = 2048;

fn parse(certificate: &CertificateDer<'_>) -> Option<Certificate> {
    Certificate::from_der(certificate).ok()
}

/// Returns the subject's common name, if it is valid text. As in etcd, the last of several wins.
pub(crate) fn common_name(certificate: &CertificateDer<'_>) -> Option<String> {
    let certificate = parse(certificate)?;
    let attribute = certificate.tbs_certificate().subject().iter().filter(|candidate| candidate.oid == COMMON_NAME).last()?;
    let text = decode_string(&attribute.value)?;
    (!text.is_empty() && text.len() <= NAME_BYTES_MAX && !text.contains(char::is_control)).then_some(text)
}

/// Returns the subject's distinguished name.
pub(crate) fn subject(certificate: &CertificateDer<'_>) -> Option<Name> {
    parse(certificate).map(|certificate| certificate.tbs_certificate().subject().clone())
}

pub(crate) fn decode_string(value: &Any) -> Option<String> {
    match value.tag() {
        Tag::Utf8String | Tag::PrintableString | Tag::Ia5String | Tag::NumericString | Tag::TeletexString => {
            std::str::from_utf8(value.value()).ok().map(ToOwned::to_owned)
        }
        Tag::BmpString => {
            let units: Vec<u16> =
                value.value().chunks(2).map(|pair| pair.iter().fold(0, |unit, byte| unit << 8 | u16::from(*byte))).collect();
            String::from_utf16(&units).ok()
        }
        _ => None,
    }
}

/// Returns the serial number.
pub(crate) fn serial_number(certificate: &CertificateDer<'_>) -> Option<Vec<u8>> {
    parse(certificate).map(|certificate| certificate.tbs_certificate().serial_number().as_bytes().to_vec())
}

pub(crate) fn strip_leading_zeros(number: &[u8]) -> &[u8] {
    &number[number.iter().take_while(|byte| **byte == 0).count()..]
}

/// Whether the certificate is version 3 and not a CA. Also true if it cannot be parsed.
pub(crate) fn is_v3_end_entity(certificate: &CertificateDer<'_>) -> bool {
    parse(certificate).is_none_or(|certificate| {
        let body = certificate.tbs_certificate();
        let is_ca = matches!(body.get_extension::<BasicConstraints>(), Ok(Some((_, constraints))) if constraints.ca);
        body.version() == Version::V3 && !is_ca
    })
}

/// Returns the issuer's name, in DER.
pub(crate) fn issuer(certificate: &CertificateDer<'_>) -> Option<Vec<u8>> {
    parse(certificate)?.tbs_certificate().issuer().to_der().ok()
}

/// Returns an error message if the certificate's key is too weak.
pub(crate) fn weak_key_error(certificate: &CertificateDer<'_>) -> Option<String> {
    let certificate = parse(certificate)?;
    let (body, key) = (certificate.tbs_certificate(), certificate.tbs_certificate().subject_public_key_info());
    if key.algorithm.oid != RSA {
        return None;
    }
    // The modulus is the first of the key's two integers.
    let numbers = Vec::<Any>::from_der(key.subject_public_key.raw_bytes()).ok()?;
    let modulus = strip_leading_zeros(numbers.first()?.value());
    let bits = modulus.len() * 8 - modulus.first().map_or(0, |byte| byte.leading_zeros() as usize);
    (bits < RSA_BITS_MIN).then(|| {
        format!(
            "the RSA key of `{}` has {bits} bits, but the minimum is {RSA_BITS_MIN}: generate a new key and certificate",
            body.subject()
        )
    })
}

/// Returns an error message if the certificate's signature algorithm is broken.
pub(crate) fn weak_signature_error(certificate: &CertificateDer<'_>) -> Option<String> {
    let certificate = parse(certificate)?;
    let (_, hash) = WEAK_SIGNATURE_ALGORITHMS.iter().find(|(oid, _)| *oid == certificate.signature_algorithm().oid)?;
    let subject = certificate.tbs_certificate().subject();
    Some(format!("the certificate of `{subject}` is signed with {hash}, which can be forged: reissue it with SHA-256"))
}

/// Returns an error message if `now` is outside the certificate's validity period.
pub(crate) fn validity_error(certificate: &CertificateDer<'_>, now: SystemTime) -> Option<String> {
    let certificate = parse(certificate)?;
    let validity = certificate.tbs_certificate().validity();
    let now = now.duration_since(UNIX_EPOCH).unwrap_or(Duration::ZERO);
    let (not_before, not_after) = (validity.not_before.to_unix_duration(), validity.not_after.to_unix_duration());
    if now > not_after {
        return Some(format!("expired on {}", validity.not_after));
    }
    (now < not_before).then(|| format!("is not valid before {}", validity.not_before))
}

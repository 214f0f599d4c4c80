//! What a certificate says.

use rustls::pki_types::CertificateDer;
use std::time::{Duration, SystemTime, UNIX_EPOCH};
use x509_cert::certificate::{Certificate, Version};
use x509_cert::der::asn1::{Any, ObjectIdentifier};
use x509_cert::der::{Decode, Encode, Tag, Tagged};
use x509_cert::ext::pkix::BasicConstraints;

const COMMON_NAME: ObjectIdentifier = ObjectIdentifier::new_unwrap("2.5.4.3");
const RSA: ObjectIdentifier = ObjectIdentifier::new_unwrap("1.2.840.113549.1.1.1");

/// Signatures with hashes that can be forged.
const FORGEABLE: [(ObjectIdentifier, &str); 3] = [
    (ObjectIdentifier::new_unwrap("1.2.840.113549.1.1.4"), "MD5"),
    (ObjectIdentifier::new_unwrap("1.2.840.113549.1.1.5"), "SHA-1"),
    (ObjectIdentifier::new_unwrap("1.2.840.10045.4.1"), "SHA-1"),
];

/// The longest name that is taken.
const NAME_BYTES_MAX: usize = 256;

/// The smallest RSA key whose signatures *ring* verifies.
const RSA_BITS_MIN: usize = 2048;

fn read(certificate: &CertificateDer<'_>) -> Option<Certificate> {
    Certificate::from_der(certificate).ok()
}

/// The common name of a certificate's subject, if it has one that is text. The last of several counts, as with etcd.
pub(crate) fn common_name(certificate: &CertificateDer<'_>) -> Option<String> {
    let certificate = read(certificate)?;
    let named = certificate.tbs_certificate().subject().iter().filter(|part| part.oid == COMMON_NAME).last()?;
    let text = text(&named.value)?;
    (!text.is_empty() && text.len() <= NAME_BYTES_MAX && !text.contains(char::is_control)).then_some(text)
}

fn text(value: &Any) -> Option<String> {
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

/// Its serial number.
pub(crate) fn serial(certificate: &CertificateDer<'_>) -> Option<Vec<u8>> {
    read(certificate).map(|certificate| certificate.tbs_certificate().serial_number().as_bytes().to_vec())
}

/// A number without the zeros in front.
pub(crate) fn bare(number: &[u8]) -> &[u8] {
    &number[number.iter().take_while(|byte| **byte == 0).count()..]
}

/// Whether it is of version 3 and does not say that it is an authority.
pub(crate) fn is_plain(certificate: &CertificateDer<'_>) -> bool {
    read(certificate).is_none_or(|certificate| {
        let body = certificate.tbs_certificate();
        let is_authority = matches!(body.get_extension::<BasicConstraints>(), Ok(Some((_, constraints))) if constraints.ca);
        body.version() == Version::V3 && !is_authority
    })
}

/// The name of what signed it, in DER.
pub(crate) fn issuer(certificate: &CertificateDer<'_>) -> Option<Vec<u8>> {
    read(certificate)?.tbs_certificate().issuer().to_der().ok()
}

/// Why its key is too weak, if it is.
pub(crate) fn weak_key(certificate: &CertificateDer<'_>) -> Option<String> {
    let certificate = read(certificate)?;
    let (body, key) = (certificate.tbs_certificate(), certificate.tbs_certificate().subject_public_key_info());
    if key.algorithm.oid != RSA {
        return None;
    }
    // The modulus is the first of its two numbers.
    let numbers = Vec::<Any>::from_der(key.subject_public_key.raw_bytes()).ok()?;
    let modulus = bare(numbers.first()?.value());
    let bits = modulus.len() * 8 - modulus.first().map_or(0, |byte| byte.leading_zeros() as usize);
    (bits < RSA_BITS_MIN).then(|| {
        format!(
            "the RSA key of `{}` has {bits} bits, and fewer than {RSA_BITS_MIN} are not taken: make a new key, and a certificate for it",
            body.subject()
        )
    })
}

/// Why what signed it proves nothing, if so.
pub(crate) fn weak_signature(certificate: &CertificateDer<'_>) -> Option<String> {
    let certificate = read(certificate)?;
    let (_, hash) = FORGEABLE.iter().find(|(oid, _)| *oid == certificate.signature_algorithm().oid)?;
    let subject = certificate.tbs_certificate().subject();
    Some(format!("the certificate of `{subject}` is signed with {hash}, which can be forged: sign it anew with SHA-256"))
}

/// What is wrong with the time in which a certificate counts, at `now`.
pub(crate) fn out_of_time(certificate: &CertificateDer<'_>, now: SystemTime) -> Option<String> {
    let certificate = read(certificate)?;
    let validity = certificate.tbs_certificate().validity();
    let now = now.duration_since(UNIX_EPOCH).unwrap_or(Duration::ZERO);
    let (from, to) = (validity.not_before.to_unix_duration(), validity.not_after.to_unix_duration());
    if now > to {
        return Some(format!("expired on {}", validity.not_after));
    }
    (now < from).then(|| format!("does not count before {}", validity.not_before))
}

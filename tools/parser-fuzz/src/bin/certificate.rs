//! The rewriting of a certificate for webpki. The input is the certificate in DER.

#![no_main]

use concur_tls::fuzzing::{common_name, normalise};
use rcgen::{BasicConstraints, CertificateParams, ExtendedKeyUsagePurpose, IsCa, KeyPair};
use x509_cert::certificate::{Certificate, Version};
use x509_cert::der::asn1::{Any, ObjectIdentifier};
use x509_cert::der::{Decode, Encode};
use x509_cert::ext::Extension;

concur_parser_fuzz::target!(run, seeds);

const BASIC_CONSTRAINTS: ObjectIdentifier = ObjectIdentifier::new_unwrap("2.5.29.19");

fn run(input: &[u8]) -> bool {
    common_name(input);
    let normalised = normalise(input);
    let Ok(before) = Certificate::from_der(input) else { return false };
    if normalised == input {
        return true;
    }
    // Only the version and the basic constraints may change.
    let after = Certificate::from_der(&normalised).expect("a normalised certificate is well-formed");
    assert_eq!((before.signature_algorithm(), before.signature()), (after.signature_algorithm(), after.signature()));
    let (before, after) = (before.tbs_certificate(), after.tbs_certificate());
    assert_eq!(after.version(), Version::V3);
    assert_eq!((before.serial_number(), before.issuer(), before.validity()), (after.serial_number(), after.issuer(), after.validity()));
    assert_eq!((before.subject(), before.subject_public_key_info()), (after.subject(), after.subject_public_key_info()));
    let kept: Vec<&Extension> = before.extensions().into_iter().flatten().filter(|field| field.extn_id != BASIC_CONSTRAINTS).collect();
    assert_eq!(kept, after.extensions().into_iter().flatten().collect::<Vec<_>>());
    true
}

fn seeds() -> Vec<Vec<u8>> {
    let key = KeyPair::generate().expect("a key");
    let certificate = |is_ca| {
        let mut params = CertificateParams::new(["localhost".to_owned(), "127.0.0.1".to_owned()]).expect("valid names");
        (params.is_ca, params.extended_key_usages) = (is_ca, vec![ExtendedKeyUsagePurpose::ClientAuth]);
        params.self_signed(&key).expect("a certificate").der().to_vec()
    };
    let mut seeds = Vec::from([IsCa::NoCa, IsCa::ExplicitNoCa, IsCa::Ca(BasicConstraints::Constrained(1))].map(certificate));
    seeds.push(to_version_1(&seeds[0]).expect("well-formed DER"));
    seeds
}

/// Removes the first and the last field of the body: the version and the extensions.
fn to_version_1(certificate: &[u8]) -> x509_cert::der::Result<Vec<u8>> {
    let mut parts = Vec::<Any>::from_der(certificate)?;
    let body = Vec::<Any>::from_der(&parts[0].to_der()?)?;
    parts[0] = Any::from_der(&body[1..body.len() - 1].to_vec().to_der()?)?;
    parts.to_der()
}

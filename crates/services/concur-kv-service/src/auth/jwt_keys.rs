//! Reads the keys of JSON Web Tokens in every format that etcd's library reads, and converts them to the formats of `jsonwebtoken`.
//!
//! A private key's format is detected from its contents, not from its PEM label: PKCS#1 or PKCS#8 for RSA, SEC1 or PKCS#8 for ECDSA.

use aws_lc_rs::error::KeyRejected;
use aws_lc_rs::signature::{
    ECDSA_P256_SHA256_FIXED_SIGNING, ECDSA_P384_SHA384_FIXED_SIGNING, EcdsaKeyPair, EcdsaSigningAlgorithm, Ed25519KeyPair, KeyPair,
    RsaKeyPair,
};
use jsonwebtoken::{Algorithm, AlgorithmFamily, DecodingKey, EncodingKey};
use pkcs8::{ObjectIdentifier, PrivateKeyInfoRef, SubjectPublicKeyInfoRef};

const RSA: ObjectIdentifier = ObjectIdentifier::new_unwrap("1.2.840.113549.1.1.1");
const EC: ObjectIdentifier = ObjectIdentifier::new_unwrap("1.2.840.10045.2.1");
const P256: ObjectIdentifier = ObjectIdentifier::new_unwrap("1.2.840.10045.3.1.7");
const P384: ObjectIdentifier = ObjectIdentifier::new_unwrap("1.3.132.0.34");
const ED25519: ObjectIdentifier = ObjectIdentifier::new_unwrap("1.3.101.112");

/// Returns the signing key in a file, and the key that verifies its signatures. For HMAC, the file's raw contents are the secret.
pub(super) fn parse_private_key(algorithm: Algorithm, contents: &[u8]) -> Result<(EncodingKey, DecodingKey), String> {
    if algorithm.family() == AlgorithmFamily::Hmac {
        let keys = EncodingKey::from_secret(contents).ok().zip(DecodingKey::from_secret(contents).ok());
        return keys.ok_or_else(|| "the secret is empty".into());
    }

    let key = concur_tls::private_key(contents).map_err(|reason| format!("the private key cannot be read: {reason}"))?;
    let der = key.secret_der();
    let keys = match algorithm {
        Algorithm::ES256 => parse_ecdsa_key(&ECDSA_P256_SHA256_FIXED_SIGNING, der),
        Algorithm::ES384 => parse_ecdsa_key(&ECDSA_P384_SHA384_FIXED_SIGNING, der),
        Algorithm::EdDSA => parse_ed25519_key(der),
        _ => parse_rsa_key(der),
    };
    keys.map_err(|_| format!("the private key does not match the sign-method, which needs {}", describe_key_type(algorithm)))
}

/// Returns the public key in a file, which may be a certificate.
pub(super) fn parse_public_key(algorithm: Algorithm, contents: &[u8]) -> Result<DecodingKey, String> {
    if let Some(der) = concur_tls::public_key(contents) {
        let key = parse_public_key_info(algorithm, &der);
        return key.ok_or_else(|| format!("the public key does not match the sign-method, which needs {}", describe_key_type(algorithm)));
    }

    // PKCS#1 holds the bare key.
    match pem::parse(contents) {
        Ok(section) if section.tag() == "RSA PUBLIC KEY" && algorithm.family() == AlgorithmFamily::Rsa => {
            parse_rsa_public_key(section.contents()).ok_or_else(|| format!("the public key is not {}", describe_key_type(algorithm)))
        }
        _ => Err("the public key cannot be read: the file has neither a key for the sign-method nor a certificate".into()),
    }
}

fn parse_ecdsa_key(curve: &'static EcdsaSigningAlgorithm, der: &[u8]) -> Result<(EncodingKey, DecodingKey), KeyRejected> {
    let pair = EcdsaKeyPair::from_private_key_der(curve, der)?;
    let pkcs8 = pair.to_pkcs8v1()?;
    Ok((EncodingKey::from_ec_der(pkcs8.as_ref()), DecodingKey::from_ec_der(pair.public_key().as_ref())))
}

fn parse_ed25519_key(der: &[u8]) -> Result<(EncodingKey, DecodingKey), KeyRejected> {
    let pair = Ed25519KeyPair::from_pkcs8(der)?;
    Ok((EncodingKey::from_ed_der(der), DecodingKey::from_ed_der(pair.public_key().as_ref())))
}

fn parse_rsa_key(der: &[u8]) -> Result<(EncodingKey, DecodingKey), KeyRejected> {
    let pkcs1 = PrivateKeyInfoRef::try_from(der).map_or(der, |pkcs8| pkcs8.private_key.as_bytes());
    let pair = RsaKeyPair::from_der(pkcs1)?;
    Ok((EncodingKey::from_rsa_der(pkcs1), DecodingKey::from_rsa_der(pair.public_key().as_ref())))
}

/// Returns `None` if the key's type does not match the algorithm.
fn parse_public_key_info(algorithm: Algorithm, der: &[u8]) -> Option<DecodingKey> {
    let key = SubjectPublicKeyInfoRef::try_from(der).ok()?;
    let curve = key.algorithm.parameters_oid().ok();
    let bytes = key.subject_public_key.raw_bytes();
    match (algorithm, key.algorithm.oid, curve) {
        (Algorithm::ES256, EC, Some(P256)) | (Algorithm::ES384, EC, Some(P384)) => Some(DecodingKey::from_ec_der(bytes)),
        (Algorithm::EdDSA, ED25519, _) => Some(DecodingKey::from_ed_der(bytes)),
        (_, RSA, _) if algorithm.family() == AlgorithmFamily::Rsa => parse_rsa_public_key(bytes),
        _ => None,
    }
}

fn parse_rsa_public_key(pkcs1: &[u8]) -> Option<DecodingKey> {
    let key = aws_lc_rs::rsa::PublicKey::from_der(pkcs1).ok()?;
    Some(DecodingKey::from_rsa_der(key.as_ref()))
}

fn describe_key_type(algorithm: Algorithm) -> &'static str {
    match algorithm {
        Algorithm::ES256 => "an ECDSA key on P-256",
        Algorithm::ES384 => "an ECDSA key on P-384",
        Algorithm::EdDSA => "an Ed25519 key",
        _ => "an RSA key of 2048 to 8192 bits",
    }
}

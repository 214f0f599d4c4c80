//! A crypto provider for `jsonwebtoken`, built on *ring*: HMAC, RSA (PKCS#1 and PSS), ECDSA on P-256 and P-384, and Ed25519.
//!
//! `jsonwebtoken` does not support P-521 (`ES512`). A key's format is detected from its contents, not from its PEM label: PKCS#1 or PKCS#8
//! for RSA, SEC1 or PKCS#8 for ECDSA.

use jsonwebtoken::crypto::{CryptoProvider, JwtSigner, JwtVerifier, KeyUtils};
use jsonwebtoken::errors::{Error, ErrorKind};
use jsonwebtoken::signature::{self, Signer, Verifier};
use jsonwebtoken::{Algorithm, AlgorithmFamily, DecodingKey, EncodingKey};
use ring::error::KeyRejected;
use ring::rand::SystemRandom;
use ring::signature::{
    ECDSA_P256_SHA256_FIXED, ECDSA_P256_SHA256_FIXED_SIGNING, ECDSA_P384_SHA384_FIXED, ECDSA_P384_SHA384_FIXED_SIGNING, ED25519,
    EcdsaKeyPair, EcdsaSigningAlgorithm, Ed25519KeyPair, KeyPair, RSA_PKCS1_2048_8192_SHA256, RSA_PKCS1_2048_8192_SHA384,
    RSA_PKCS1_2048_8192_SHA512, RSA_PKCS1_SHA256, RSA_PKCS1_SHA384, RSA_PKCS1_SHA512, RSA_PSS_2048_8192_SHA256, RSA_PSS_2048_8192_SHA384,
    RSA_PSS_2048_8192_SHA512, RSA_PSS_SHA256, RSA_PSS_SHA384, RSA_PSS_SHA512, RsaEncoding, RsaKeyPair, UnparsedPublicKey,
    VerificationAlgorithm,
};
use ring::{hmac, signature as rings};
use sec1::EcPrivateKey;
use spki::{ObjectIdentifier, SubjectPublicKeyInfoRef};

const RSA: ObjectIdentifier = ObjectIdentifier::new_unwrap("1.2.840.113549.1.1.1");
const EC: ObjectIdentifier = ObjectIdentifier::new_unwrap("1.2.840.10045.2.1");
const P256: ObjectIdentifier = ObjectIdentifier::new_unwrap("1.2.840.10045.3.1.7");
const P384: ObjectIdentifier = ObjectIdentifier::new_unwrap("1.3.132.0.34");
const ED25519_KEY: ObjectIdentifier = ObjectIdentifier::new_unwrap("1.3.101.112");

/// Installs the provider for the process. Idempotent.
pub(super) fn install() {
    static PROVIDER: CryptoProvider =
        CryptoProvider { signer_factory: new_signer, verifier_factory: new_verifier, key_utils: KeyUtils::new_unimplemented() };
    // An earlier call installed the same provider.
    let _ = PROVIDER.install_default();
}

/// Derives the verification key from a signing key.
pub(super) fn derive_verifying_key(algorithm: Algorithm, key: &EncodingKey) -> Result<DecodingKey, String> {
    Ok(match PrivateKey::parse(algorithm, key)? {
        PrivateKey::Secret(_) => DecodingKey::from_secret(key.as_bytes()).map_err(|error| error.to_string())?,
        PrivateKey::Rsa(pair, _) => DecodingKey::from_rsa_der(pair.public().as_ref()),
        PrivateKey::Ec(pair) => DecodingKey::from_ec_der(pair.public_key().as_ref()),
        PrivateKey::Ed(pair) => DecodingKey::from_ed_der(pair.public_key().as_ref()),
    })
}

/// Parses a public key. Returns `None` if its type does not match the algorithm.
pub(super) fn parse_public_key(algorithm: Algorithm, key: &[u8]) -> Option<DecodingKey> {
    let key = SubjectPublicKeyInfoRef::try_from(key).ok()?;
    let (key_type, curve) = (key.algorithm.oid, key.algorithm.parameters_oid().ok());
    let bytes = key.subject_public_key.raw_bytes();
    match algorithm {
        Algorithm::ES256 => (key_type == EC && curve == Some(P256)).then(|| DecodingKey::from_ec_der(bytes)),
        Algorithm::ES384 => (key_type == EC && curve == Some(P384)).then(|| DecodingKey::from_ec_der(bytes)),
        Algorithm::EdDSA => (key_type == ED25519_KEY).then(|| DecodingKey::from_ed_der(bytes)),
        _ => (key_type == RSA).then(|| DecodingKey::from_rsa_der(bytes)),
    }
}

enum PrivateKey {
    Secret(hmac::Key),
    Rsa(Box<RsaKeyPair>, &'static dyn RsaEncoding),
    Ec(Box<EcdsaKeyPair>),
    Ed(Box<Ed25519KeyPair>),
}

impl PrivateKey {
    fn parse(algorithm: Algorithm, key: &EncodingKey) -> Result<Self, String> {
        if key.family() != algorithm.family() {
            return Err("the key has the wrong type for the sign-method".into());
        }
        let (bytes, mismatch_error) = (key.as_bytes(), |reason| format!("the private key does not match the sign-method ({reason})"));
        Ok(match algorithm {
            Algorithm::ES256 => Self::Ec(Box::new(parse_ec_key(&ECDSA_P256_SHA256_FIXED_SIGNING, bytes).map_err(mismatch_error)?)),
            Algorithm::ES384 => Self::Ec(Box::new(parse_ec_key(&ECDSA_P384_SHA384_FIXED_SIGNING, bytes).map_err(mismatch_error)?)),
            Algorithm::EdDSA => Self::Ed(Box::new(
                Ed25519KeyPair::from_pkcs8_maybe_unchecked(bytes).map_err(|reason| mismatch_error(describe_rejection(reason)))?,
            )),
            _ => match (hmac_algorithm(algorithm), rsa_padding(algorithm)) {
                (Some(hash), _) => Self::Secret(hmac::Key::new(hash, bytes)),
                (_, Some(padding)) => {
                    let pair = RsaKeyPair::from_pkcs8(bytes);
                    // PKCS#1 and PKCS#8 differ from the second field on.
                    let pair = pair
                        .or_else(|reason| if reason.to_string() == "InvalidEncoding" { RsaKeyPair::from_der(bytes) } else { Err(reason) });
                    Self::Rsa(Box::new(pair.map_err(|reason| mismatch_error(describe_rejection(reason)))?), padding)
                }
                _ => return Err(format!("signing with {algorithm:?} is not supported")),
            },
        })
    }

    fn sign(&self, message: &[u8]) -> Result<Vec<u8>, ring::error::Unspecified> {
        match self {
            Self::Secret(key) => Ok(hmac::sign(key, message).as_ref().to_vec()),
            Self::Rsa(pair, padding) => {
                let mut signature_bytes = vec![0; pair.public().modulus_len()];
                pair.sign(*padding, &SystemRandom::new(), message, &mut signature_bytes)?;
                Ok(signature_bytes)
            }
            Self::Ec(pair) => Ok(pair.sign(&SystemRandom::new(), message)?.as_ref().to_vec()),
            Self::Ed(pair) => Ok(pair.sign(message).as_ref().to_vec()),
        }
    }
}

/// A key in SEC1 (`BEGIN EC PRIVATE KEY`) or PKCS#8.
fn parse_ec_key(curve: &'static EcdsaSigningAlgorithm, bytes: &[u8]) -> Result<EcdsaKeyPair, String> {
    let random = SystemRandom::new();
    let pair = match EcPrivateKey::try_from(bytes) {
        Err(_) => EcdsaKeyPair::from_pkcs8(curve, bytes, &random),
        Ok(EcPrivateKey { public_key: None, .. }) => return Err(NO_PUBLIC_KEY.into()),
        Ok(EcPrivateKey { private_key, public_key: Some(public), .. }) => {
            EcdsaKeyPair::from_private_key_and_public_key(curve, private_key, public, &random)
        }
    };
    pair.map_err(describe_rejection)
}

const NO_PUBLIC_KEY: &str = "the private key lacks its public key";

fn describe_rejection(reason: KeyRejected) -> String {
    match reason.to_string().as_str() {
        "TooSmall" => "an RSA key must have at least 2048 bits".into(),
        "TooLarge" => "an RSA key must have at most 4096 bits".into(),
        "PublicKeyIsMissing" => NO_PUBLIC_KEY.into(),
        other => other.into(),
    }
}

fn hmac_algorithm(algorithm: Algorithm) -> Option<hmac::Algorithm> {
    match algorithm {
        Algorithm::HS256 => Some(hmac::HMAC_SHA256),
        Algorithm::HS384 => Some(hmac::HMAC_SHA384),
        Algorithm::HS512 => Some(hmac::HMAC_SHA512),
        _ => None,
    }
}

fn rsa_padding(algorithm: Algorithm) -> Option<&'static dyn RsaEncoding> {
    match algorithm {
        Algorithm::RS256 => Some(&RSA_PKCS1_SHA256),
        Algorithm::RS384 => Some(&RSA_PKCS1_SHA384),
        Algorithm::RS512 => Some(&RSA_PKCS1_SHA512),
        Algorithm::PS256 => Some(&RSA_PSS_SHA256),
        Algorithm::PS384 => Some(&RSA_PSS_SHA384),
        Algorithm::PS512 => Some(&RSA_PSS_SHA512),
        _ => None,
    }
}

fn verification_algorithm(algorithm: Algorithm) -> Option<&'static dyn VerificationAlgorithm> {
    Some(match algorithm {
        Algorithm::RS256 => &RSA_PKCS1_2048_8192_SHA256,
        Algorithm::RS384 => &RSA_PKCS1_2048_8192_SHA384,
        Algorithm::RS512 => &RSA_PKCS1_2048_8192_SHA512,
        Algorithm::PS256 => &RSA_PSS_2048_8192_SHA256,
        Algorithm::PS384 => &RSA_PSS_2048_8192_SHA384,
        Algorithm::PS512 => &RSA_PSS_2048_8192_SHA512,
        Algorithm::ES256 => &ECDSA_P256_SHA256_FIXED,
        Algorithm::ES384 => &ECDSA_P384_SHA384_FIXED,
        Algorithm::EdDSA => &ED25519,
        _ => return None,
    })
}

struct RingSigner(Algorithm, PrivateKey);

impl Signer<Vec<u8>> for RingSigner {
    fn try_sign(&self, message: &[u8]) -> Result<Vec<u8>, signature::Error> {
        self.1.sign(message).map_err(|_| signature::Error::new())
    }
}

impl JwtSigner for RingSigner {
    fn algorithm(&self) -> Algorithm {
        self.0
    }
}

fn new_signer(algorithm: &Algorithm, key: &EncodingKey) -> Result<Box<dyn JwtSigner>, Error> {
    Ok(Box::new(RingSigner(*algorithm, PrivateKey::parse(*algorithm, key).map_err(|_| ErrorKind::InvalidKeyFormat)?)))
}

enum VerificationKey {
    Secret(hmac::Key),
    Public(rings::UnparsedPublicKey<Vec<u8>>),
}

struct RingVerifier(Algorithm, VerificationKey);

impl Verifier<Vec<u8>> for RingVerifier {
    fn verify(&self, message: &[u8], signature_bytes: &Vec<u8>) -> Result<(), signature::Error> {
        let result = match &self.1 {
            VerificationKey::Secret(key) => hmac::verify(key, message, signature_bytes),
            VerificationKey::Public(key) => key.verify(message, signature_bytes),
        };
        result.map_err(|_| signature::Error::new())
    }
}

impl JwtVerifier for RingVerifier {
    fn algorithm(&self) -> Algorithm {
        self.0
    }
}

fn new_verifier(algorithm: &Algorithm, key: &DecodingKey) -> Result<Box<dyn JwtVerifier>, Error> {
    // A public key must never serve as a secret.
    let is_hmac = algorithm.family() == AlgorithmFamily::Hmac;
    if key.family() != algorithm.family() {
        return Err(ErrorKind::InvalidKeyFormat.into());
    }
    let bytes = key.try_get_as_bytes()?;
    let verification_key = match (hmac_algorithm(*algorithm), verification_algorithm(*algorithm)) {
        (Some(hash), _) if is_hmac => VerificationKey::Secret(hmac::Key::new(hash, bytes)),
        (_, Some(verification)) => VerificationKey::Public(UnparsedPublicKey::new(verification, bytes.to_vec())),
        _ => return Err(ErrorKind::InvalidAlgorithm.into()),
    };
    Ok(Box::new(RingVerifier(*algorithm, verification_key)))
}

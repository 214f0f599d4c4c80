//! The signatures of tokens, by *ring*: HMAC, RSA (PKCS#1 and PSS), ECDSA on P-256 and P-384, Ed25519.
//!
//! The library that reads and writes the tokens leaves cryptography to a provider, and knows no tokens signed on P-521 (`ES512`). Keys are
//! told apart by what they hold, not by what their file calls them: RSA in PKCS#1 and PKCS#8, ECDSA in SEC1 and PKCS#8.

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

/// Makes this the process's provider, once.
pub(super) fn install() {
    static PROVIDER: CryptoProvider =
        CryptoProvider { signer_factory: signer, verifier_factory: verifier, key_utils: KeyUtils::new_unimplemented() };
    // An earlier call installed the same provider.
    let _ = PROVIDER.install_default();
}

/// The key that verifies what `key` signs.
pub(super) fn public_of(algorithm: Algorithm, key: &EncodingKey) -> Result<DecodingKey, String> {
    Ok(match Private::of(algorithm, key)? {
        Private::Secret(_) => DecodingKey::from_secret(key.as_bytes()),
        Private::Rsa(pair, _) => DecodingKey::from_rsa_der(pair.public().as_ref()),
        Private::Ec(pair) => DecodingKey::from_ec_der(pair.public_key().as_ref()),
        Private::Ed(pair) => DecodingKey::from_ed_der(pair.public_key().as_ref()),
    })
}

/// A public key for an algorithm, if it is of its kind.
pub(super) fn reading_key(algorithm: Algorithm, key: &[u8]) -> Option<DecodingKey> {
    let key = SubjectPublicKeyInfoRef::try_from(key).ok()?;
    let (kind, curve) = (key.algorithm.oid, key.algorithm.parameters_oid().ok());
    let bytes = key.subject_public_key.raw_bytes();
    match algorithm {
        Algorithm::ES256 => (kind == EC && curve == Some(P256)).then(|| DecodingKey::from_ec_der(bytes)),
        Algorithm::ES384 => (kind == EC && curve == Some(P384)).then(|| DecodingKey::from_ec_der(bytes)),
        Algorithm::EdDSA => (kind == ED25519_KEY).then(|| DecodingKey::from_ed_der(bytes)),
        _ => (kind == RSA).then(|| DecodingKey::from_rsa_der(bytes)),
    }
}

enum Private {
    Secret(hmac::Key),
    Rsa(Box<RsaKeyPair>, &'static dyn RsaEncoding),
    Ec(Box<EcdsaKeyPair>),
    Ed(Box<Ed25519KeyPair>),
}

impl Private {
    fn of(algorithm: Algorithm, key: &EncodingKey) -> Result<Self, String> {
        if key.family() != algorithm.family() {
            return Err("the key is of another kind".into());
        }
        let (bytes, unusable) = (key.as_bytes(), |why| format!("the private key is not of the sign-method's kind ({why})"));
        Ok(match algorithm {
            Algorithm::ES256 => Self::Ec(Box::new(ec(&ECDSA_P256_SHA256_FIXED_SIGNING, bytes).map_err(unusable)?)),
            Algorithm::ES384 => Self::Ec(Box::new(ec(&ECDSA_P384_SHA384_FIXED_SIGNING, bytes).map_err(unusable)?)),
            Algorithm::EdDSA => Self::Ed(Box::new(Ed25519KeyPair::from_pkcs8_maybe_unchecked(bytes).map_err(|why| unusable(told(why)))?)),
            _ => match (hmac_of(algorithm), padding_of(algorithm)) {
                (Some(hash), _) => Self::Secret(hmac::Key::new(hash, bytes)),
                (_, Some(padding)) => {
                    let pair = RsaKeyPair::from_pkcs8(bytes);
                    // PKCS#1 and PKCS#8 differ from the second field on.
                    let pair =
                        pair.or_else(|why| if why.to_string() == "InvalidEncoding" { RsaKeyPair::from_der(bytes) } else { Err(why) });
                    Self::Rsa(Box::new(pair.map_err(|why| unusable(told(why)))?), padding)
                }
                _ => return Err(format!("nothing signs with {algorithm:?}")),
            },
        })
    }

    fn sign(&self, message: &[u8]) -> Result<Vec<u8>, ring::error::Unspecified> {
        match self {
            Self::Secret(key) => Ok(hmac::sign(key, message).as_ref().to_vec()),
            Self::Rsa(pair, padding) => {
                let mut signed = vec![0; pair.public().modulus_len()];
                pair.sign(*padding, &SystemRandom::new(), message, &mut signed)?;
                Ok(signed)
            }
            Self::Ec(pair) => Ok(pair.sign(&SystemRandom::new(), message)?.as_ref().to_vec()),
            Self::Ed(pair) => Ok(pair.sign(message).as_ref().to_vec()),
        }
    }
}

/// A key in SEC1 (`BEGIN EC PRIVATE KEY`) or PKCS#8.
fn ec(curve: &'static EcdsaSigningAlgorithm, bytes: &[u8]) -> Result<EcdsaKeyPair, String> {
    let random = SystemRandom::new();
    let pair = match EcPrivateKey::try_from(bytes) {
        Err(_) => EcdsaKeyPair::from_pkcs8(curve, bytes, &random),
        Ok(EcPrivateKey { public_key: None, .. }) => return Err(NO_PUBLIC_KEY.into()),
        Ok(EcPrivateKey { private_key, public_key: Some(public), .. }) => {
            EcdsaKeyPair::from_private_key_and_public_key(curve, private_key, public, &random)
        }
    };
    pair.map_err(told)
}

const NO_PUBLIC_KEY: &str = "the private one stands there without the public one";

fn told(why: KeyRejected) -> String {
    match why.to_string().as_str() {
        "TooSmall" => "an RSA key has 2048 bits at least".into(),
        "TooLarge" => "an RSA key has 4096 bits at most".into(),
        "PublicKeyIsMissing" => NO_PUBLIC_KEY.into(),
        other => other.into(),
    }
}

fn hmac_of(algorithm: Algorithm) -> Option<hmac::Algorithm> {
    match algorithm {
        Algorithm::HS256 => Some(hmac::HMAC_SHA256),
        Algorithm::HS384 => Some(hmac::HMAC_SHA384),
        Algorithm::HS512 => Some(hmac::HMAC_SHA512),
        _ => None,
    }
}

fn padding_of(algorithm: Algorithm) -> Option<&'static dyn RsaEncoding> {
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

fn check_of(algorithm: Algorithm) -> Option<&'static dyn VerificationAlgorithm> {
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

struct Signs(Algorithm, Private);

impl Signer<Vec<u8>> for Signs {
    fn try_sign(&self, message: &[u8]) -> Result<Vec<u8>, signature::Error> {
        self.1.sign(message).map_err(|_| signature::Error::new())
    }
}

impl JwtSigner for Signs {
    fn algorithm(&self) -> Algorithm {
        self.0
    }
}

fn signer(algorithm: &Algorithm, key: &EncodingKey) -> Result<Box<dyn JwtSigner>, Error> {
    Ok(Box::new(Signs(*algorithm, Private::of(*algorithm, key).map_err(|_| ErrorKind::InvalidKeyFormat)?)))
}

enum Public {
    Secret(hmac::Key),
    Key(rings::UnparsedPublicKey<Vec<u8>>),
}

struct Verifies(Algorithm, Public);

impl Verifier<Vec<u8>> for Verifies {
    fn verify(&self, message: &[u8], signed: &Vec<u8>) -> Result<(), signature::Error> {
        let verdict = match &self.1 {
            Public::Secret(key) => hmac::verify(key, message, signed),
            Public::Key(key) => key.verify(message, signed),
        };
        verdict.map_err(|_| signature::Error::new())
    }
}

impl JwtVerifier for Verifies {
    fn algorithm(&self) -> Algorithm {
        self.0
    }
}

fn verifier(algorithm: &Algorithm, key: &DecodingKey) -> Result<Box<dyn JwtVerifier>, Error> {
    // A public key must never serve as a secret.
    let hmac = algorithm.family() == AlgorithmFamily::Hmac;
    if key.family() != algorithm.family() {
        return Err(ErrorKind::InvalidKeyFormat.into());
    }
    let bytes = key.try_get_as_bytes()?;
    let public = match (hmac_of(*algorithm), check_of(*algorithm)) {
        (Some(hash), _) if hmac => Public::Secret(hmac::Key::new(hash, bytes)),
        (_, Some(check)) => Public::Key(UnparsedPublicKey::new(check, bytes.to_vec())),
        _ => return Err(ErrorKind::InvalidAlgorithm.into()),
    };
    Ok(Box::new(Verifies(*algorithm, public)))
}

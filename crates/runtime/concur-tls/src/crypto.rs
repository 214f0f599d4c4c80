//! The crypto provider: *ring*, extended with P-521 signatures. *ring* lacks P-521, but etcd's `--auto-tls` certificates use it.

use p521::SecretKey;
use p521::ecdsa::signature::hazmat::PrehashVerifier;
use p521::ecdsa::{DerSignature, Signature, SigningKey, VerifyingKey, signature};
use rustls::crypto::{CryptoProvider, KeyProvider, WebPkiSupportedAlgorithms, ring};
use rustls::pki_types::{
    AlgorithmIdentifier, InvalidSignature, PrivateKeyDer, SignatureVerificationAlgorithm, SubjectPublicKeyInfoDer, alg_id,
};
use rustls::sign::{Signer, public_key_to_spki};
use rustls::{Error, SignatureAlgorithm, SignatureScheme};
use sha2::{Digest, Sha256, Sha384, Sha512};
use std::sync::{Arc, LazyLock};

/// Returns *ring*'s provider with P-521 support added.
pub(crate) fn provider() -> CryptoProvider {
    CryptoProvider { signature_verification_algorithms: *ALGORITHMS, key_provider: &KeyLoader, ..ring_provider() }
}

#[expect(deprecated, reason = "ring has no post-quantum key exchange, but it builds far faster than aws-lc-rs")]
fn ring_provider() -> CryptoProvider {
    ring::default_provider()
}

type Algorithms = &'static [&'static dyn SignatureVerificationAlgorithm];

static ALGORITHMS: LazyLock<WebPkiSupportedAlgorithms> = LazyLock::new(|| {
    let concat =
        |ring_algorithms: Algorithms, extra_algorithms: Algorithms| -> Algorithms { [ring_algorithms, extra_algorithms].concat().leak() };
    let ring_algorithms = ring_provider().signature_verification_algorithms;
    // In TLS 1.2, these schemes specify only the hash, not the curve.
    let mapping = ring_algorithms.mapping.iter().map(|(scheme, algorithms)| match scheme {
        SignatureScheme::ECDSA_NISTP256_SHA256 => (*scheme, concat(algorithms, &P521_ALGORITHMS[..1])),
        SignatureScheme::ECDSA_NISTP384_SHA384 => (*scheme, concat(algorithms, &P521_ALGORITHMS[1..2])),
        _ => (*scheme, *algorithms),
    });
    let p521_scheme: (_, Algorithms) = (SignatureScheme::ECDSA_NISTP521_SHA512, &P521_ALGORITHMS[2..]);
    WebPkiSupportedAlgorithms {
        all: concat(ring_algorithms.all, &P521_ALGORITHMS),
        mapping: mapping.chain([p521_scheme]).collect::<Vec<_>>().leak(),
    }
});

/// Ordered by hash length.
static P521_ALGORITHMS: [&dyn SignatureVerificationAlgorithm; 3] = [
    &P521Verifier { id: alg_id::ECDSA_SHA256, hash: |message| Sha256::digest(message).to_vec() },
    &P521Verifier { id: alg_id::ECDSA_SHA384, hash: |message| Sha384::digest(message).to_vec() },
    &P521Verifier { id: alg_id::ECDSA_SHA512, hash: |message| Sha512::digest(message).to_vec() },
];

/// Verifies P-521 signatures with one hash function.
#[derive(Debug)]
struct P521Verifier {
    id: AlgorithmIdentifier,
    hash: fn(&[u8]) -> Vec<u8>,
}

impl P521Verifier {
    fn verify(&self, public_key: &[u8], message: &[u8], signature_der: &[u8]) -> Result<(), signature::Error> {
        let (key, signature_der) = (VerifyingKey::from_sec1_bytes(public_key)?, Signature::from_der(signature_der)?);
        key.verify_prehash(&(self.hash)(message), &signature_der)
    }
}

impl SignatureVerificationAlgorithm for P521Verifier {
    fn verify_signature(&self, public_key: &[u8], message: &[u8], signature: &[u8]) -> Result<(), InvalidSignature> {
        self.verify(public_key, message, signature).map_err(|_| InvalidSignature)
    }

    fn public_key_alg_id(&self) -> AlgorithmIdentifier {
        alg_id::ECDSA_P521
    }

    fn signature_alg_id(&self) -> AlgorithmIdentifier {
        self.id
    }
}

/// Loads private keys.
#[derive(Debug)]
struct KeyLoader;

impl KeyProvider for KeyLoader {
    fn load_private_key(&self, der: PrivateKeyDer<'static>) -> Result<Arc<dyn rustls::sign::SigningKey>, Error> {
        if let Ok(key) = ring::sign::any_supported_type(&der) {
            return Ok(key);
        }
        let key = match &der {
            PrivateKeyDer::Sec1(der) => SecretKey::from_sec1_der(der.secret_sec1_der()).ok(),
            PrivateKeyDer::Pkcs8(der) => p521::pkcs8::DecodePrivateKey::from_pkcs8_der(der.secret_pkcs8_der()).ok(),
            _ => None,
        };
        let key = key.ok_or_else(|| {
            Error::General(
                "the key must be RSA (2048 to 4096 bits), ECDSA (P-256, P-384 or P-521, including the public key) or Ed25519".into(),
            )
        })?;
        Ok(Arc::new(P521Key(Arc::new(key.into()))))
    }
}

/// A P-521 private key.
#[derive(Debug)]
struct P521Key(Arc<SigningKey>);

impl rustls::sign::SigningKey for P521Key {
    fn choose_scheme(&self, offered_schemes: &[SignatureScheme]) -> Option<Box<dyn Signer>> {
        offered_schemes.contains(&self.scheme()).then(|| Box::new(Self(self.0.clone())) as _)
    }

    fn public_key(&self) -> Option<SubjectPublicKeyInfoDer<'_>> {
        Some(public_key_to_spki(&alg_id::ECDSA_P521, self.0.verifying_key().to_sec1_point(false)))
    }

    fn algorithm(&self) -> SignatureAlgorithm {
        SignatureAlgorithm::ECDSA
    }
}

impl Signer for P521Key {
    fn sign(&self, message: &[u8]) -> Result<Vec<u8>, Error> {
        let signature_der: Result<DerSignature, _> = signature::Signer::try_sign(&*self.0, message);
        signature_der.map(|signature_der| signature_der.as_bytes().to_vec()).map_err(|_| Error::General("signing failed".into()))
    }

    fn scheme(&self) -> SignatureScheme {
        SignatureScheme::ECDSA_NISTP521_SHA512
    }
}

//! Concur's choice of cryptography: the library, the key exchange groups, and the curve of the keys that it generates.
//!
//! Groups and curves are named here because the defaults of rustls and rcgen change between their releases.

use rcgen::{KeyPair, PKCS_ECDSA_P256_SHA256};
use rustls::crypto::aws_lc_rs::kx_group::{SECP256R1, SECP384R1, X25519, X25519MLKEM768};
use rustls::crypto::{CryptoProvider, SupportedKxGroup, aws_lc_rs};
use rustls::pki_types::PrivateKeyDer;
use rustls::sign::SigningKey;
use rustls::{Error, NamedGroup};
use std::sync::Arc;

/// The key exchange groups, in the order in which a dialer offers them. It sends key shares for the post-quantum hybrid and for its
/// X25519 half, so a server with either group needs no second round trip.
static KEY_EXCHANGE_GROUPS: [&dyn SupportedKxGroup; 4] = [X25519MLKEM768, X25519, SECP256R1, SECP384R1];

/// Returns the cryptography of every TLS connection: aws-lc-rs, with Concur's key exchange groups.
pub fn crypto_provider() -> CryptoProvider {
    CryptoProvider { kx_groups: KEY_EXCHANGE_GROUPS.to_vec(), ..aws_lc_rs::default_provider() }
}

/// Generates the key of a certificate or a CA. It is ECDSA on P-256, which every client supports and which signs a handshake cheaply.
///
/// # Errors
///
/// Fails if the cryptography library does.
pub fn generate_key() -> Result<KeyPair, rcgen::Error> {
    KeyPair::generate_for(&PKCS_ECDSA_P256_SHA256)
}

/// Whether a client lists P-384 before the other groups that are not post-quantum. A listener enables P-384 only for such a client.
///
/// A rustls server chooses the hybrid if it can, and otherwise ranks P-384 first, whatever the order of either side. A client sends
/// key shares for the groups that it lists first. Java lists P-384 later, so it would need a second round trip if P-384 were always
/// enabled. OpenSSL may be configured to list it first, and would need one if P-384 were never enabled.
pub(crate) fn prefers_p384(client_groups: &[NamedGroup]) -> bool {
    let is_supported = |name: NamedGroup| KEY_EXCHANGE_GROUPS.iter().any(|group| group.name() == name);
    let first_classical_group = client_groups.iter().find(|name| is_supported(**name) && !name.post_quantum_secure());
    first_classical_group == Some(&NamedGroup::secp384r1)
}

/// Loads a private key. The error lists the supported types.
pub(crate) fn load_private_key(key: PrivateKeyDer<'static>) -> Result<Arc<dyn SigningKey>, Error> {
    let signing_key = crypto_provider().key_provider.load_private_key(key);
    signing_key
        .map_err(|_| Error::General("the key must be RSA (2048 to 8192 bits), ECDSA (P-256, P-384 or P-521), Ed25519 or ML-DSA".into()))
}

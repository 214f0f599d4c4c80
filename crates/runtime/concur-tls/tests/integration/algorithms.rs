//! Tests of the key exchange that a connection negotiates, and of the types of keys.

use crate::common::{TestCa, dial, dialer, options, start_echo_server};
use concur_testkit::TempDir;
use concur_tls::{ServerTls, TlsOptions, TlsPolicy, crypto_provider, self_signed};
use rcgen::{CertificateParams, KeyPair, PKCS_ECDSA_P256_SHA256, PKCS_ECDSA_P384_SHA384, PKCS_ED25519, PKCS_ML_DSA_65};
use rustls::crypto::aws_lc_rs::kx_group::{SECP256R1, SECP384R1, X25519, X25519MLKEM768};
use rustls::crypto::{CryptoProvider, SupportedKxGroup};
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, PrivateKeyDer};
use rustls::version::{TLS12, TLS13};
use rustls::{ClientConfig, HandshakeKind, RootCertStore, ServerConfig};
use std::sync::Arc;
use tokio::net::{TcpListener, TcpStream};
use tokio_rustls::{TlsAcceptor, TlsConnector};

fn provider_with(groups: &[&'static dyn SupportedKxGroup]) -> Arc<CryptoProvider> {
    Arc::new(CryptoProvider { kx_groups: groups.to_vec(), ..crypto_provider() })
}

#[tokio::test]
async fn listener_takes_the_group_that_the_client_prefers_without_a_retry() {
    let directory = TempDir::new("listener-groups");
    let ca = TestCa::new(&directory, "ca");
    let pair = ca.sign("server", "server", "localhost", 1);
    let (address, _names) = start_echo_server(ServerTls::new(options(&pair, None), TlsPolicy::default()).unwrap()).await;
    let mut roots = RootCertStore::empty();
    roots.add(ca.issuer.der().clone()).unwrap();

    for (version, client_groups, expected_group) in [
        // Go 1.27.
        (&TLS13, vec![X25519MLKEM768, SECP384R1, X25519, SECP256R1], X25519MLKEM768),
        // Concur.
        (&TLS13, vec![X25519MLKEM768, X25519, SECP256R1, SECP384R1], X25519MLKEM768),
        (&TLS12, vec![X25519MLKEM768, X25519, SECP256R1, SECP384R1], X25519),
        // Java 25, and OpenSSL 3.0 without a configuration.
        (&TLS13, vec![X25519, SECP256R1, SECP384R1], X25519),
        // Clients that are configured to prefer NIST's curves.
        (&TLS13, vec![SECP256R1, SECP384R1], SECP256R1),
        (&TLS13, vec![SECP384R1, SECP256R1, X25519], SECP384R1),
        (&TLS13, vec![SECP384R1], SECP384R1),
        (&TLS12, vec![X25519MLKEM768, SECP384R1], SECP384R1),
    ] {
        let builder = ClientConfig::builder_with_provider(provider_with(&client_groups)).with_protocol_versions(&[version]).unwrap();
        let client = TlsConnector::from(Arc::new(builder.with_root_certificates(roots.clone()).with_no_client_auth()));
        let stream = client.connect("localhost".try_into().unwrap(), TcpStream::connect(address).await.unwrap()).await.unwrap();

        let (_, connection) = stream.get_ref();
        assert_eq!(connection.negotiated_key_exchange_group().unwrap().name(), expected_group.name(), "{version:?} {client_groups:?}");
        assert_eq!(connection.handshake_kind(), Some(HandshakeKind::Full), "{version:?} {client_groups:?}");
    }
}

#[tokio::test]
async fn dialer_needs_no_retry_for_the_hybrid_or_x25519_and_also_offers_nist_curves() {
    let directory = TempDir::new("dialer-groups");
    let ca = TestCa::new(&directory, "ca");
    let (certificate_file, key_file) = ca.sign("server", "server", "localhost", 1);
    let client = dialer(TlsOptions { trusted_ca_file: ca.file(), ..TlsOptions::default() });

    for (server_group, expected_kind) in [
        (X25519MLKEM768, HandshakeKind::Full),
        (X25519, HandshakeKind::Full),
        (SECP256R1, HandshakeKind::FullWithHelloRetryRequest),
        (SECP384R1, HandshakeKind::FullWithHelloRetryRequest),
    ] {
        let chain = vec![CertificateDer::from_pem_file(&certificate_file).unwrap()];
        let builder = ServerConfig::builder_with_provider(provider_with(&[server_group])).with_protocol_versions(&[&TLS13]).unwrap();
        let configuration = builder.with_no_client_auth().with_single_cert(chain, PrivateKeyDer::from_pem_file(&key_file).unwrap());
        let server = TlsAcceptor::from(Arc::new(configuration.unwrap()));
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();

        let accept = async {
            let stream = server.accept(listener.accept().await.unwrap().0).await.unwrap();
            stream.get_ref().1.handshake_kind()
        };
        // The server closes the connection after the handshake, so the dialer's echo fails.
        let (kind, _) = tokio::join!(accept, dial(&client, listener.local_addr().unwrap()));
        assert_eq!(kind, Some(expected_kind), "{server_group:?}");
    }
}

#[test]
fn self_signed_certificate_has_a_p256_key() {
    let directory = TempDir::new("self-signed-curve");
    let (_, key_file) = self_signed(&directory, &["localhost".to_owned()], 1).unwrap();
    let key = KeyPair::from_pem(&std::fs::read_to_string(key_file).unwrap()).unwrap();
    assert_eq!(key.algorithm(), &PKCS_ECDSA_P256_SHA256);
}

#[tokio::test]
async fn ecdsa_ed25519_and_ml_dsa_certificates_authenticate_both_sides() {
    let directory = TempDir::new("key-types");
    let pair = (directory.join("cert.pem"), directory.join("key.pem"));
    for algorithm in [&PKCS_ECDSA_P256_SHA256, &PKCS_ECDSA_P384_SHA384, &PKCS_ED25519, &PKCS_ML_DSA_65] {
        let key = KeyPair::generate_for(algorithm).unwrap();
        let certificate = CertificateParams::new(["localhost".to_owned()]).unwrap().self_signed(&key).unwrap();
        std::fs::write(&pair.0, certificate.pem()).unwrap();
        std::fs::write(&pair.1, key.serialize_pem()).unwrap();

        let shared_options = TlsOptions { trusted_ca_file: pair.0.clone(), ..options(&pair, None) };
        let (address, _names) = start_echo_server(ServerTls::new(shared_options.clone(), TlsPolicy::default()).unwrap()).await;
        dial(&dialer(shared_options), address).await.unwrap_or_else(|error| panic!("{algorithm:?}: {error}"));
    }
}

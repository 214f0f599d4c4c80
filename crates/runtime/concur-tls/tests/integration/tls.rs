//! Tests of listeners and dialers on real sockets, with generated certificates.

use crate::common::{TestCa, dial, dialer, echo, options, start_echo_server};
use concur_testkit::TempDir;
use concur_tls::{ClientName, Dialer, HANDSHAKES_MAX, ServerTls, Stream, TlsError, TlsOptions, TlsPolicy, self_signed};
use rcgen::{CertificateRevocationListParams, KeyIdMethod, RevokedCertParams, SerialNumber};
use std::path::Path;
use std::pin::pin;
use std::sync::Arc;
use std::task::{Context, Waker};
use time::{Duration, OffsetDateTime};
use tokio::io::AsyncWriteExt;
use tokio::net::{TcpListener, TcpStream};

/// Returns the certificate that the server presented, in DER.
fn server_certificate(stream: &Stream) -> Vec<u8> {
    let Stream::Tls(stream) = stream else { panic!("the stream is not TLS") };
    stream.get_ref().1.peer_certificates().unwrap()[0].to_vec()
}

#[tokio::test]
async fn abandoned_handshakes_release_their_slots() {
    let scratch = TempDir::new("abandoned");
    let ca = TestCa::new(&scratch, "ca");
    let tls = Arc::new(ServerTls::new(options(&ca.sign("server", "server", "localhost", 1), None), TlsPolicy::default()).unwrap());
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = listener.local_addr().unwrap();
    for _ in 0..HANDSHAKES_MAX {
        let _silent_client = TcpStream::connect(address).await.unwrap();
        let (stream, from) = listener.accept().await.unwrap();
        assert!(pin!(tls.clone().accept(stream, from)).poll(&mut Context::from_waker(Waker::noop())).is_pending());
    }
    tokio::spawn(async move { dial(&dialer(TlsOptions { trusted_ca_file: ca.file(), ..TlsOptions::default() }), address).await });
    let (stream, from) = listener.accept().await.unwrap();
    assert!(tls.accept(stream, from).await.is_some());
}

#[tokio::test]
async fn mutual_tls_authenticates_both_sides() {
    let scratch = TempDir::new("both");
    let (ca, other_ca) = (TestCa::new(&scratch, "ca"), TestCa::new(&scratch, "other"));
    let server = ca.sign("server", "server", "localhost", 1);
    let tls = ServerTls::new(TlsOptions { client_cert_auth: true, ..options(&server, Some(&ca)) }, TlsPolicy::default()).unwrap();
    let (address, mut names) = start_echo_server(tls).await;
    let alice = ca.sign("alice", "alice", "client", 2);
    dial(&dialer(options(&alice, Some(&ca))), address).await.unwrap();
    assert_eq!(names.recv().await, Some(Some(ClientName("alice".into()))));
    let options_without_certificate = TlsOptions { trusted_ca_file: ca.file(), ..TlsOptions::default() };
    dial(&dialer(options_without_certificate), address).await.expect_err("no certificate");
    let mallory = other_ca.sign("mallory", "alice", "client", 3);
    let forged_options = TlsOptions { trusted_ca_file: ca.file(), ..options(&mallory, None) };
    dial(&dialer(forged_options), address).await.expect_err("a certificate from another CA");
    let error = dial(&dialer(options(&alice, Some(&other_ca))), address).await.expect_err("a server signed by another CA");
    assert!(error.contains("UnknownIssuer"), "{error}");
    let other_host = ca.sign("elsewhere", "server", "elsewhere", 4);
    let (address, _names) = start_echo_server(ServerTls::new(options(&other_host, None), TlsPolicy::default()).unwrap()).await;
    let error = dial(&dialer(options(&alice, Some(&ca))), address).await.expect_err("a server with the wrong host name");
    assert!(error.contains("not valid for name"), "{error}");
}

#[tokio::test]
async fn allowed_names_and_revocation_are_enforced() {
    let scratch = TempDir::new("names");
    let ca = TestCa::new(&scratch, "ca");
    let server = ca.sign("server", "server", "localhost", 1);
    let crl = scratch.join("crl.pem");
    let now = OffsetDateTime::now_utc();
    let revoked_entry = |serial: u64| RevokedCertParams {
        serial_number: SerialNumber::from(serial),
        revocation_time: now,
        reason_code: None,
        invalidity_date: None,
    };
    let write_crl = |serials: &[u64]| {
        let parameters = CertificateRevocationListParams {
            this_update: now - Duration::hours(1),
            next_update: now + Duration::hours(1),
            crl_number: SerialNumber::from(1),
            issuing_distribution_point: None,
            revoked_certs: serials.iter().map(|serial| revoked_entry(*serial)).collect(),
            key_identifier_method: KeyIdMethod::Sha256,
        };
        std::fs::write(&crl, parameters.signed_by(&ca.issuer).unwrap().pem().unwrap()).unwrap();
    };
    write_crl(&[7]);
    let options_allowing = |names: &[&str], hosts: &[&str]| TlsOptions {
        crl_file: crl.clone(),
        allowed_names: names.iter().map(|name| (*name).to_owned()).collect(),
        allowed_hosts: hosts.iter().map(|host| (*host).to_owned()).collect(),
        ..options(&server, Some(&ca))
    };
    let (alice, bob) = (ca.sign("alice", "alice", "a.test", 2), ca.sign("bob", "bob", "b.test", 7));
    let (alice, bob) = (dialer(options(&alice, Some(&ca))), dialer(options(&bob, Some(&ca))));
    let (address, _names) = start_echo_server(ServerTls::new(options_allowing(&[], &[]), TlsPolicy::default()).unwrap()).await;
    dial(&alice, address).await.unwrap();
    dial(&bob, address).await.expect_err("a revoked certificate");
    write_crl(&[2, 7]);
    dial(&alice, address).await.expect_err("a newly revoked certificate");
    write_crl(&[]);
    for (names, hosts, accepts_alice, accepts_bob) in
        [(&["alice"][..], &[][..], true, false), (&[], &["b.test"], false, true), (&["x"], &[], false, false)]
    {
        let (address, _names) = start_echo_server(ServerTls::new(options_allowing(names, hosts), TlsPolicy::default()).unwrap()).await;
        assert_eq!(dial(&alice, address).await.is_ok(), accepts_alice, "{names:?} {hosts:?}");
        assert_eq!(dial(&bob, address).await.is_ok(), accepts_bob, "{names:?} {hosts:?}");
    }
}

#[tokio::test]
async fn replaced_files_apply_to_new_connections() {
    let scratch = TempDir::new("rotate");
    let ca = TestCa::new(&scratch, "ca");
    let server = ca.sign("server", "first", "localhost", 1);
    let (address, _names) = start_echo_server(ServerTls::new(options(&server, None), TlsPolicy::default()).unwrap()).await;
    let dialer = dialer(TlsOptions { trusted_ca_file: ca.file(), ..TlsOptions::default() });
    let mut old_connection = dial(&dialer, address).await.unwrap();
    ca.sign("server", "second", "localhost", 2);
    let new_connection = dial(&dialer, address).await.unwrap();
    assert_ne!(server_certificate(&old_connection), server_certificate(&new_connection));
    echo(&mut old_connection).await.expect("an open connection is unaffected");
    // With a mismatched pair or a missing certificate, the last valid files stay in use.
    ca.sign("another", "another", "localhost", 3);
    std::fs::copy(scratch.join("another.crt"), &server.0).unwrap();
    assert_eq!(server_certificate(&dial(&dialer, address).await.unwrap()), server_certificate(&new_connection));
    std::fs::remove_file(&server.0).unwrap();
    assert_eq!(server_certificate(&dial(&dialer, address).await.unwrap()), server_certificate(&new_connection));
    std::fs::copy(scratch.join("another.crt"), &server.0).unwrap();
    std::fs::copy(scratch.join("another.key"), &server.1).unwrap();
    assert_ne!(server_certificate(&dial(&dialer, address).await.unwrap()), server_certificate(&new_connection));
    // The dialer's CA file is reloaded too.
    let new_ca = TestCa::new(&scratch, "ca");
    new_ca.sign("server", "third", "localhost", 4);
    dial(&dialer, address).await.unwrap();
}

#[tokio::test]
async fn stalled_handshakes_do_not_block_other_clients() {
    let scratch = TempDir::new("silent");
    let ca = TestCa::new(&scratch, "ca");
    let server = ca.sign("server", "server", "localhost", 1);
    let (address, _names) = start_echo_server(ServerTls::new(options(&server, None), TlsPolicy::default()).unwrap()).await;
    let mut stalled_connections = Vec::new();
    for _ in 0..32 {
        stalled_connections.push(tokio::net::TcpStream::connect(address).await.unwrap());
    }
    stalled_connections[0].write_all(b"GET / HTTP/1.1\r\n\r\n").await.unwrap();
    let dialer = dialer(TlsOptions { trusted_ca_file: ca.file(), ..TlsOptions::default() });
    dial(&dialer, address).await.unwrap();
}

#[tokio::test]
async fn self_signed_certificate_is_reused_and_usable() {
    let scratch = TempDir::new("made");
    let hosts = ["localhost".to_owned(), "127.0.0.1".to_owned()];
    let pair = self_signed(&scratch.join("tls"), &hosts, 1).unwrap();
    let original_certificate = std::fs::read(&pair.0).unwrap();
    assert_eq!(self_signed(&scratch.join("tls"), &hosts, 1).unwrap(), pair);
    assert_eq!(std::fs::read(&pair.0).unwrap(), original_certificate, "the existing certificate is reused");
    let mode = std::os::unix::fs::PermissionsExt::mode(&std::fs::metadata(&pair.1).unwrap().permissions());
    assert_eq!(mode & 0o077, 0, "only the owner can read the key");
    let (address, _names) = start_echo_server(ServerTls::new(options(&pair, None), TlsPolicy::default()).unwrap()).await;
    let auto_tls_options = TlsOptions { auto: true, ..TlsOptions::default() };
    dial(&dialer(auto_tls_options), address).await.unwrap();
    dial(&Dialer::new(TlsOptions::default(), TlsPolicy::default(), true).unwrap(), address).await.unwrap();
    dial(&dialer(TlsOptions { trusted_ca_file: pair.0, ..TlsOptions::default() }), address).await.expect("the certificate can be pinned");
}

#[test]
fn invalid_file_errors_suggest_a_fix() {
    let scratch = TempDir::new("wrong");
    let ca = TestCa::new(&scratch, "ca");
    let (first_pair, second_pair) = (ca.sign("one", "one", "localhost", 1), ca.sign("two", "two", "localhost", 2));
    let text_file = scratch.join("text");
    std::fs::write(&text_file, "not a certificate").unwrap();
    let missing_file = scratch.join("missing");
    let error_for = |certificate: &Path, key: &Path, ca_file: &Path| -> String {
        let options =
            TlsOptions { cert_file: certificate.into(), key_file: key.into(), trusted_ca_file: ca_file.into(), ..TlsOptions::default() };
        let error: TlsError = ServerTls::new(options, TlsPolicy::default()).unwrap_err();
        error.to_string()
    };
    let empty_path = Path::new("");
    for (message, expected_fragments) in [
        (error_for(&missing_file, &first_pair.1, empty_path), ["C065", "missing"]),
        (error_for(&text_file, &first_pair.1, empty_path), ["C066", "BEGIN CERTIFICATE"]),
        (error_for(&first_pair.1, &first_pair.1, empty_path), ["C066", "only a private key"]),
        (error_for(&first_pair.0, &first_pair.0, empty_path), ["C066", "BEGIN PRIVATE KEY"]),
        (error_for(&first_pair.0, &second_pair.1, empty_path), ["C067", "does not match"]),
        (error_for(&first_pair.0, empty_path, empty_path), ["C064", "one.crt"]),
        (error_for(&first_pair.0, &first_pair.1, &text_file), ["C066", "CA certificate"]),
    ] {
        assert!(expected_fragments.iter().all(|part| message.contains(part)), "{message}");
    }
}

#[tokio::test]
async fn a_dialer_checks_the_allowed_names_of_the_server() {
    let scratch = TempDir::new("server-names");
    let ca = TestCa::new(&scratch, "ca");
    let pair = ca.sign("server", "server", "localhost", 1);
    let (address, _names) = start_echo_server(ServerTls::new(options(&pair, None), TlsPolicy::default()).unwrap()).await;
    let by_name = |name: &str| dialer(TlsOptions { allowed_names: vec![name.into()], ..options(&pair, Some(&ca)) });
    let by_host = |host: &str| dialer(TlsOptions { allowed_hosts: vec![host.into()], ..options(&pair, Some(&ca)) });
    dial(&by_name("server"), address).await.unwrap();
    dial(&by_host("localhost"), address).await.unwrap();
    dial(&by_name("other"), address).await.expect_err("a common name that is not allowed");
    dial(&by_host("other.test"), address).await.expect_err("a host name that is not allowed");
}

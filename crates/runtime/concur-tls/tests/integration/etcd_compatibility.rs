//! Concur accepts and rejects the same certificates as etcd, in the forms that occur in practice.

use crate::common::{TestCa, dial, dialer, options, start_echo_server};
use concur_testkit::TempDir;
use concur_tls::{ClientName, ServerTls, TlsOptions, TlsPolicy, Version};
use rcgen::{
    BasicConstraints, CertificateParams, CertificateRevocationListParams, CertifiedIssuer, DnType, ExtendedKeyUsagePurpose, IsCa, Issuer,
    KeyIdMethod, KeyPair, KeyUsagePurpose, RevokedCertParams, SerialNumber,
};
use std::path::{Path, PathBuf};
use time::{Duration, OffsetDateTime};

type CertAndKeyPaths = (PathBuf, PathBuf);

/// Returns the parameters of a valid certificate for `localhost`, with `change` applied.
fn parameters(name: &str, change: impl FnOnce(&mut CertificateParams)) -> CertificateParams {
    let mut parameters = CertificateParams::new(vec!["localhost".to_owned()]).unwrap();
    parameters.distinguished_name.push(DnType::CommonName, name);
    parameters.not_before = OffsetDateTime::now_utc() - Duration::hours(2);
    change(&mut parameters);
    parameters
}

fn write_pair(scratch: &TempDir, file: &str, certificates: &str, key: &KeyPair) -> CertAndKeyPaths {
    let pair = (scratch.join(format!("{file}.crt")), scratch.join(format!("{file}.key")));
    std::fs::write(&pair.0, certificates).unwrap();
    std::fs::write(&pair.1, key.serialize_pem()).unwrap();
    pair
}

/// Writes a self-signed certificate and its key.
fn self_signed_pair(scratch: &TempDir, name: &str, change: impl FnOnce(&mut CertificateParams)) -> CertAndKeyPaths {
    let key = KeyPair::generate().unwrap();
    write_pair(scratch, name, &parameters(name, change).self_signed(&key).unwrap().pem(), &key)
}

/// Writes a CA-signed certificate and its key.
fn signed_pair(
    scratch: &TempDir,
    issuer: &Issuer<'_, KeyPair>,
    name: &str,
    change: impl FnOnce(&mut CertificateParams),
) -> CertAndKeyPaths {
    let key = KeyPair::generate().unwrap();
    write_pair(scratch, name, &parameters(name, change).signed_by(&key, issuer).unwrap().pem(), &key)
}

/// Returns options that present `pair`, trust `trusted_ca_file` and require client certificates.
fn mutual_tls_options(pair: &CertAndKeyPaths, trusted_ca_file: &Path) -> TlsOptions {
    TlsOptions { trusted_ca_file: trusted_ca_file.into(), client_cert_auth: true, ..options(pair, None) }
}

/// Connects a client to a listener. Returns the authenticated name, or the error if the connection is rejected.
async fn authenticated_name(server: TlsOptions, client: TlsOptions) -> Result<String, String> {
    let (address, mut names) = start_echo_server(ServerTls::new(server, TlsPolicy::default()).unwrap()).await;
    dial(&dialer(client), address).await?;
    let Some(Some(ClientName(name))) = names.recv().await else { panic!("a client without a certificate was accepted") };
    Ok(name.to_string())
}

fn fixture_path(file: &str) -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/certificates").join(file)
}

#[tokio::test]
async fn one_self_signed_certificate_serves_both_sides() {
    let scratch = TempDir::new("one");
    let an_hour_ago = OffsetDateTime::now_utc() - Duration::hours(1);
    let usage = |usage| move |parameters: &mut CertificateParams| parameters.extended_key_usages = vec![usage];
    let make_ca = |parameters: &mut CertificateParams| parameters.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
    for (pair, is_accepted) in [
        // The first is what `openssl req -x509` generates; the others come from other tools.
        (self_signed_pair(&scratch, "authority", make_ca), true),
        (self_signed_pair(&scratch, "plain", |_| ()), true),
        (self_signed_pair(&scratch, "denies", |parameters| parameters.is_ca = IsCa::ExplicitNoCa), true),
        (self_signed_pair(&scratch, "any", usage(ExtendedKeyUsagePurpose::Any)), true),
        (self_signed_pair(&scratch, "server", usage(ExtendedKeyUsagePurpose::ServerAuth)), false),
        (self_signed_pair(&scratch, "client", usage(ExtendedKeyUsagePurpose::ClientAuth)), false),
        (self_signed_pair(&scratch, "expired", |parameters| parameters.not_after = an_hour_ago), false),
    ] {
        let shared_options = mutual_tls_options(&pair, &pair.0);
        let name = pair.0.file_stem().unwrap().to_string_lossy().into_owned();
        let result = authenticated_name(shared_options.clone(), shared_options).await;
        assert_eq!(result.as_ref().ok(), is_accepted.then_some(&name), "{name}: {result:?}");
    }
    let other_host = self_signed_pair(&scratch, "elsewhere", |parameters| {
        parameters.subject_alt_names = CertificateParams::new(vec!["elsewhere".to_owned()]).unwrap().subject_alt_names;
    });
    let error = authenticated_name(mutual_tls_options(&other_host, &other_host.0), mutual_tls_options(&other_host, &other_host.0))
        .await
        .expect_err("a server with the wrong host name");
    assert!(error.contains("not valid for name"), "{error}");
}

#[tokio::test]
async fn trusted_non_ca_certificate_cannot_sign_others() {
    let scratch = TempDir::new("no-others");
    let server = self_signed_pair(&scratch, "server", |_| ());
    for is_ca in [IsCa::NoCa, IsCa::ExplicitNoCa] {
        let key = KeyPair::generate().unwrap();
        let alice = CertifiedIssuer::self_signed(parameters("alice", |parameters| parameters.is_ca = is_ca), key).unwrap();
        let trusted_ca_file = scratch.join("trusted.pem");
        std::fs::write(&trusted_ca_file, alice.pem() + &std::fs::read_to_string(&server.0).unwrap()).unwrap();
        let forged_pair = signed_pair(&scratch, &alice, "root", |_| ());
        let alice_pair = write_pair(&scratch, "alice", &alice.pem(), alice.key());
        assert_eq!(
            authenticated_name(mutual_tls_options(&server, &trusted_ca_file), mutual_tls_options(&alice_pair, &trusted_ca_file))
                .await
                .as_deref(),
            Ok("alice")
        );
        authenticated_name(mutual_tls_options(&server, &trusted_ca_file), mutual_tls_options(&forged_pair, &trusted_ca_file))
            .await
            .expect_err("a certificate that alice signed");
        let error =
            authenticated_name(mutual_tls_options(&forged_pair, &trusted_ca_file), mutual_tls_options(&alice_pair, &trusted_ca_file))
                .await
                .expect_err("a server that alice signed");
        assert!(error.contains("`CN=alice`") && error.contains("CA:TRUE"), "{error}");
    }
}

#[tokio::test]
async fn ca_certificate_is_accepted_as_leaf() {
    let scratch = TempDir::new("calls");
    let ca = TestCa::new(&scratch, "ca");
    // `openssl req -x509 -CA` generates such certificates.
    let make_ca = |parameters: &mut CertificateParams| parameters.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
    let pair = signed_pair(&scratch, &ca.issuer, "sub", make_ca);
    assert_eq!(
        authenticated_name(mutual_tls_options(&pair, &ca.file()), mutual_tls_options(&pair, &ca.file())).await.as_deref(),
        Ok("sub")
    );
    let other_ca = TestCa::new(&scratch, "other");
    let forged_pair = signed_pair(&scratch, &other_ca.issuer, "forged", make_ca);
    authenticated_name(mutual_tls_options(&pair, &ca.file()), TlsOptions { trusted_ca_file: ca.file(), ..options(&forged_pair, None) })
        .await
        .expect_err("a certificate from another CA");
}

#[tokio::test]
async fn version_1_client_certificates_are_accepted() {
    let scratch = TempDir::new("version-1");
    let server = self_signed_pair(&scratch, "server", |_| ());
    let client = (fixture_path("first-version.crt"), fixture_path("first-version.key"));
    let client = TlsOptions { trusted_ca_file: server.0.clone(), ..options(&client, None) };
    assert_eq!(
        authenticated_name(mutual_tls_options(&server, &fixture_path("authority.pem")), client.clone()).await.as_deref(),
        Ok("first-version")
    );
    authenticated_name(mutual_tls_options(&server, &fixture_path("p521-authority.pem")), client)
        .await
        .expect_err("a certificate from another CA");
}

#[tokio::test]
async fn p521_keys_are_supported() {
    let pair = |name: &str| (fixture_path(&format!("{name}.crt")), fixture_path(&format!("{name}.key")));
    for version in [Version::V12, Version::V13] {
        let policy = TlsPolicy { version_min: version, version_max: version, ..TlsPolicy::default() };
        for name in ["p521", "p256-by-p521"] {
            let shared_options = mutual_tls_options(&pair(name), &fixture_path("p521-authority.pem"));
            let (address, mut names) = start_echo_server(ServerTls::new(shared_options.clone(), policy.clone()).unwrap()).await;
            dial(&dialer(shared_options), address).await.unwrap_or_else(|error| panic!("{name} {version:?}: {error}"));
            assert_eq!(names.recv().await, Some(Some(ClientName(name.into()))));
        }
    }
}

#[tokio::test]
async fn last_common_name_wins_and_missing_name_is_empty() {
    let scratch = TempDir::new("common-names");
    let ca = TestCa::new(&scratch, "ca");
    let server = ca.sign("server", "server", "localhost", 1);
    // A second common name, given by its OID so that rcgen does not deduplicate it.
    let second_common_name = || DnType::CustomDnType(vec![2, 5, 4, 3]);
    let two_names_pair =
        signed_pair(&scratch, &ca.issuer, "Users", |parameters| parameters.distinguished_name.push(second_common_name(), "root"));
    let no_name_pair = signed_pair(&scratch, &ca.issuer, "none", |parameters| {
        parameters.distinguished_name.remove(DnType::CommonName);
    });
    for (client, name) in [(two_names_pair, "root"), (no_name_pair, "")] {
        assert_eq!(
            authenticated_name(mutual_tls_options(&server, &ca.file()), mutual_tls_options(&client, &ca.file())).await.as_deref(),
            Ok(name)
        );
    }
}

#[tokio::test]
async fn revoked_intermediate_is_rejected() {
    let scratch = TempDir::new("revoked");
    // The CA's key usage allows signing certificates, but not CRLs.
    let signing_ca = |parameters: &mut CertificateParams| {
        parameters.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
        parameters.key_usages = vec![KeyUsagePurpose::KeyCertSign];
    };
    let root = CertifiedIssuer::self_signed(parameters("root", signing_ca), KeyPair::generate().unwrap()).unwrap();
    let trusted_ca_file = scratch.join("root.pem");
    std::fs::write(&trusted_ca_file, root.pem()).unwrap();
    let server = signed_pair(&scratch, &root, "server", |_| ());
    let intermediate = |serial: u64| {
        let change = |parameters: &mut CertificateParams| {
            signing_ca(parameters);
            parameters.serial_number = Some(SerialNumber::from(serial));
        };
        CertifiedIssuer::signed_by(parameters("between", change), KeyPair::generate().unwrap(), &root).unwrap()
    };
    let client = |intermediate: &CertifiedIssuer<'_, KeyPair>, name: &str| {
        let key = KeyPair::generate().unwrap();
        let leaf_pem = parameters(name, |_| ()).signed_by(&key, intermediate).unwrap().pem();
        mutual_tls_options(&write_pair(&scratch, name, &(leaf_pem + &intermediate.pem()), &key), &trusted_ca_file)
    };
    let (valid_client, revoked_client) = (client(&intermediate(7), "good"), client(&intermediate(200), "bad"));
    let now = OffsetDateTime::now_utc();
    let revoked_entry =
        RevokedCertParams { serial_number: SerialNumber::from(200), revocation_time: now, reason_code: None, invalidity_date: None };
    let crl = CertificateRevocationListParams {
        this_update: now - Duration::hours(2),
        // The CRL has expired.
        next_update: now - Duration::hours(1),
        crl_number: SerialNumber::from(1),
        issuing_distribution_point: None,
        revoked_certs: vec![revoked_entry],
        key_identifier_method: KeyIdMethod::Sha256,
    };
    let signer = KeyPair::generate().unwrap();
    let crl = crl.signed_by(&Issuer::new(parameters("root", |_| ()), signer)).unwrap();
    for (file, bytes) in [("list.pem", crl.pem().unwrap().into_bytes()), ("list.der", crl.der().to_vec())] {
        let crl_file = scratch.join(file);
        std::fs::write(&crl_file, bytes).unwrap();
        let server = TlsOptions { crl_file, ..mutual_tls_options(&server, &trusted_ca_file) };
        assert_eq!(authenticated_name(server.clone(), valid_client.clone()).await.as_deref(), Ok("good"), "{file}");
        authenticated_name(server, revoked_client.clone()).await.expect_err("a certificate from a revoked CA");
    }
}

#[tokio::test]
async fn pem_formatting_variants_are_accepted() {
    let scratch = TempDir::new("saved");
    let root = TestCa::new(&scratch, "root");
    let signing_ca = |parameters: &mut CertificateParams| parameters.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
    let intermediate = CertifiedIssuer::signed_by(parameters("between", signing_ca), KeyPair::generate().unwrap(), &root.issuer).unwrap();
    let pair = signed_pair(&scratch, &intermediate, "server", |_| ());
    let [leaf_pem, key, ca] = [&pair.0, &pair.1, &root.file()].map(|path| std::fs::read_to_string(path).unwrap());
    let chain = leaf_pem + &intermediate.pem();
    let utf_16 = |text: &str| [0xfeff].into_iter().chain(text.encode_utf16()).flat_map(u16::to_le_bytes).collect::<Vec<u8>>();
    type EncodeFile<'s> = &'s dyn Fn(&str) -> Vec<u8>;
    let variants: [(&str, EncodeFile<'_>); 6] = [
        ("with a byte-order mark", &|text| format!("\u{feff}{text}").into()),
        ("with CRLF line endings", &|text| text.replace('\n', "\r\n").into()),
        ("in UTF-16", &utf_16),
        ("indented", &|text| text.lines().map(|line| format!("    {line}\n")).collect::<String>().into()),
        ("with surrounding text", &|text| format!("Bag Attributes\n    friendlyName: x\nsubject=CN = x\n{text}the end").into()),
        ("with a header", &|text| text.replacen("-----\n", "-----\nComment: made by hand\n\n", 1).into()),
    ];
    for (variant, encode_file) in variants {
        let paths = [("saved.crt", &chain), ("saved.key", &key), ("saved.pem", &ca)].map(|(file, text)| {
            std::fs::write(scratch.join(file), encode_file(text)).unwrap();
            scratch.join(file)
        });
        let [certificate, key, trusted_ca_file] = paths;
        let shared_options = mutual_tls_options(&(certificate, key), &trusted_ca_file);
        assert_eq!(authenticated_name(shared_options.clone(), shared_options).await.as_deref(), Ok("server"), "{variant}");
    }
    // One file with the key first and the leaf after its intermediate.
    let combined_file = scratch.join("one.pem");
    std::fs::write(&combined_file, key + &intermediate.pem() + &chain).unwrap();
    let shared_options = mutual_tls_options(&(combined_file.clone(), combined_file), &root.file());
    assert_eq!(authenticated_name(shared_options.clone(), shared_options).await.as_deref(), Ok("server"));
}

#[test]
fn unusable_file_errors_suggest_a_fix() {
    let scratch = TempDir::new("remedy");
    let pair = self_signed_pair(&scratch, "server", |_| ());
    let text = std::fs::read_to_string(&pair.0).unwrap();
    let error_for = |name: &str, bytes: &[u8], is_key_file: bool| {
        let path = scratch.join(name);
        std::fs::write(&path, bytes).unwrap();
        let pair = if is_key_file { (pair.0.clone(), path) } else { (path, pair.1.clone()) };
        ServerTls::new(options(&pair, None), TlsPolicy::default()).unwrap_err().to_string()
    };
    let encrypted_key = b"-----BEGIN ENCRYPTED PRIVATE KEY-----\nAAAA\n-----END ENCRYPTED PRIVATE KEY-----\n";
    let legacy_encrypted_key =
        b"-----BEGIN RSA PRIVATE KEY-----\nProc-Type: 4,ENCRYPTED\nDEK-Info: AES-128-CBC,00\n\nAAAA\n-----END RSA PRIVATE KEY-----\n";
    let der = rcgen::CertificateParams::new(vec![]).unwrap().self_signed(&KeyPair::generate().unwrap()).unwrap().der().to_vec();
    for (message, expected_fragments) in [
        (error_for("encrypted.key", encrypted_key, true), ["C066", "encrypted.key, only an encrypted one", "openssl pkey"]),
        (error_for("old.key", legacy_encrypted_key, true), ["C066", "old.key, only an encrypted one", "openssl pkey"]),
        (error_for("server.der", &der, false), ["C066", "server.der, only binary data", "openssl x509 -inform der"]),
        (error_for("cut.crt", &text.as_bytes()[..text.len() / 2], false), ["C066", "cut.crt", "truncated"]),
        (error_for("p7.crt", b"-----BEGIN PKCS7-----\nAAAA\n-----END PKCS7-----\n", false), ["C066", "only `PKCS7`", "BEGIN CERTIFICATE"]),
    ] {
        assert!(expected_fragments.iter().all(|part| message.contains(part)), "{message}");
    }
}

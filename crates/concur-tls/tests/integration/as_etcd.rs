//! Certificates that etcd takes are taken, and those that it refuses are refused, in the forms in which people have them.

use crate::common::{Authority, Scratch, dial, dialer, listen, options};
use concur_tls::{ClientName, Rules, ServerTls, TlsOptions, Version};
use rcgen::{
    BasicConstraints, CertificateParams, CertificateRevocationListParams, CertifiedIssuer, DnType, ExtendedKeyUsagePurpose, IsCa, Issuer,
    KeyIdMethod, KeyPair, KeyUsagePurpose, RevokedCertParams, SerialNumber,
};
use std::path::{Path, PathBuf};
use time::{Duration, OffsetDateTime};

type Pair = (PathBuf, PathBuf);

/// A certificate for `localhost` that counts, unless it is changed.
fn parameters(name: &str, change: impl FnOnce(&mut CertificateParams)) -> CertificateParams {
    let mut parameters = CertificateParams::new(vec!["localhost".to_owned()]).unwrap();
    parameters.distinguished_name.push(DnType::CommonName, name);
    parameters.not_before = OffsetDateTime::now_utc() - Duration::hours(2);
    change(&mut parameters);
    parameters
}

fn write(scratch: &Scratch, file: &str, certificates: &str, key: &KeyPair) -> Pair {
    let pair = (scratch.0.join(format!("{file}.crt")), scratch.0.join(format!("{file}.key")));
    std::fs::write(&pair.0, certificates).unwrap();
    std::fs::write(&pair.1, key.serialize_pem()).unwrap();
    pair
}

/// One that signed itself.
fn signed_by_itself(scratch: &Scratch, name: &str, change: impl FnOnce(&mut CertificateParams)) -> Pair {
    let key = KeyPair::generate().unwrap();
    write(scratch, name, &parameters(name, change).self_signed(&key).unwrap().pem(), &key)
}

/// One that an authority signed.
fn signed(scratch: &Scratch, by: &Issuer<'_, KeyPair>, name: &str, change: impl FnOnce(&mut CertificateParams)) -> Pair {
    let key = KeyPair::generate().unwrap();
    write(scratch, name, &parameters(name, change).signed_by(&key, by).unwrap().pem(), &key)
}

/// A pair, and a file of those trusted.
fn trusting(pair: &Pair, trusted: &Path) -> TlsOptions {
    TlsOptions { trusted_ca_file: trusted.into(), client_cert_auth: true, ..options(pair, None) }
}

/// Whom a listener takes a caller for; `Err` if it takes it not at all.
async fn called(server: TlsOptions, caller: TlsOptions) -> Result<String, String> {
    let (address, mut names) = listen(ServerTls::new(server, Rules::default()).unwrap()).await;
    dial(&dialer(caller), address).await?;
    let Some(Some(ClientName(name))) = names.recv().await else { panic!("a caller without a certificate was let in") };
    Ok(name.to_string())
}

fn checked_in(file: &str) -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/certificates").join(file)
}

#[tokio::test]
async fn one_certificate_that_signed_itself_does_for_everybody() {
    let scratch = Scratch::new("one");
    let an_hour_ago = OffsetDateTime::now_utc() - Duration::hours(1);
    let usage = |usage| move |parameters: &mut CertificateParams| parameters.extended_key_usages = vec![usage];
    let authority = |parameters: &mut CertificateParams| parameters.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
    for (pair, taken) in [
        // As `openssl req -x509` makes it, and as other tools do.
        (signed_by_itself(&scratch, "authority", authority), true),
        (signed_by_itself(&scratch, "plain", |_| ()), true),
        (signed_by_itself(&scratch, "denies", |parameters| parameters.is_ca = IsCa::ExplicitNoCa), true),
        (signed_by_itself(&scratch, "any", usage(ExtendedKeyUsagePurpose::Any)), true),
        (signed_by_itself(&scratch, "server", usage(ExtendedKeyUsagePurpose::ServerAuth)), false),
        (signed_by_itself(&scratch, "client", usage(ExtendedKeyUsagePurpose::ClientAuth)), false),
        (signed_by_itself(&scratch, "expired", |parameters| parameters.not_after = an_hour_ago), false),
    ] {
        let all = trusting(&pair, &pair.0);
        let name = pair.0.file_stem().unwrap().to_string_lossy().into_owned();
        let called = called(all.clone(), all).await;
        assert_eq!(called.as_ref().ok(), taken.then_some(&name), "{name}: {called:?}");
    }
    let elsewhere = signed_by_itself(&scratch, "elsewhere", |parameters| {
        parameters.subject_alt_names = CertificateParams::new(vec!["elsewhere".to_owned()]).unwrap().subject_alt_names;
    });
    let error = called(trusting(&elsewhere, &elsewhere.0), trusting(&elsewhere, &elsewhere.0)).await.expect_err("a server of another name");
    assert!(error.contains("not valid for name"), "{error}");
}

#[tokio::test]
async fn a_trusted_certificate_that_is_no_authority_signs_no_others() {
    let scratch = Scratch::new("no-others");
    let server = signed_by_itself(&scratch, "server", |_| ());
    for is_ca in [IsCa::NoCa, IsCa::ExplicitNoCa] {
        let key = KeyPair::generate().unwrap();
        let alice = CertifiedIssuer::self_signed(parameters("alice", |parameters| parameters.is_ca = is_ca), key).unwrap();
        let trusted = scratch.0.join("trusted.pem");
        std::fs::write(&trusted, alice.pem() + &std::fs::read_to_string(&server.0).unwrap()).unwrap();
        let forged = signed(&scratch, &alice, "root", |_| ());
        let own = write(&scratch, "alice", &alice.pem(), alice.key());
        assert_eq!(called(trusting(&server, &trusted), trusting(&own, &trusted)).await.as_deref(), Ok("alice"));
        called(trusting(&server, &trusted), trusting(&forged, &trusted)).await.expect_err("a certificate that alice signed");
        let error = called(trusting(&forged, &trusted), trusting(&own, &trusted)).await.expect_err("a server that alice signed");
        assert!(error.contains("`CN=alice`") && error.contains("CA:TRUE"), "{error}");
    }
}

#[tokio::test]
async fn an_authority_may_be_who_calls() {
    let scratch = Scratch::new("calls");
    let ca = Authority::new(&scratch.0, "ca");
    // As `openssl req -x509 -CA` makes them.
    let authority = |parameters: &mut CertificateParams| parameters.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
    let pair = signed(&scratch, &ca.issuer, "sub", authority);
    assert_eq!(called(trusting(&pair, &ca.file()), trusting(&pair, &ca.file())).await.as_deref(), Ok("sub"));
    let other = Authority::new(&scratch.0, "other");
    let forged = signed(&scratch, &other.issuer, "forged", authority);
    called(trusting(&pair, &ca.file()), TlsOptions { trusted_ca_file: ca.file(), ..options(&forged, None) }).await.expect_err("another's");
}

#[tokio::test]
async fn certificates_of_version_1_are_taken_from_callers() {
    let scratch = Scratch::new("version-1");
    let server = signed_by_itself(&scratch, "server", |_| ());
    let caller = (checked_in("first-version.crt"), checked_in("first-version.key"));
    let caller = TlsOptions { trusted_ca_file: server.0.clone(), ..options(&caller, None) };
    assert_eq!(called(trusting(&server, &checked_in("authority.pem")), caller.clone()).await.as_deref(), Ok("first-version"));
    called(trusting(&server, &checked_in("p521-authority.pem")), caller).await.expect_err("one that another authority signed");
}

#[tokio::test]
async fn keys_on_p521_are_spoken() {
    let pair = |name: &str| (checked_in(&format!("{name}.crt")), checked_in(&format!("{name}.key")));
    for version in [Version::V12, Version::V13] {
        let rules = Rules { version_min: version, version_max: version, ..Rules::default() };
        for name in ["p521", "p256-by-p521"] {
            let all = trusting(&pair(name), &checked_in("p521-authority.pem"));
            let (address, mut names) = listen(ServerTls::new(all.clone(), rules.clone()).unwrap()).await;
            dial(&dialer(all), address).await.unwrap_or_else(|error| panic!("{name} {version:?}: {error}"));
            assert_eq!(names.recv().await, Some(Some(ClientName(name.into()))));
        }
    }
}

#[tokio::test]
async fn the_last_common_name_counts_and_none_is_nobody_in_particular() {
    let scratch = Scratch::new("common-names");
    let ca = Authority::new(&scratch.0, "ca");
    let server = ca.sign("server", "server", "localhost", 1);
    // A name of the same kind again, which the library holds for another.
    let again = || DnType::CustomDnType(vec![2, 5, 4, 3]);
    let both = signed(&scratch, &ca.issuer, "Users", |parameters| parameters.distinguished_name.push(again(), "root"));
    let none = signed(&scratch, &ca.issuer, "none", |parameters| {
        parameters.distinguished_name.remove(DnType::CommonName);
    });
    for (caller, name) in [(both, "root"), (none, "")] {
        assert_eq!(called(trusting(&server, &ca.file()), trusting(&caller, &ca.file())).await.as_deref(), Ok(name));
    }
}

#[tokio::test]
async fn whoever_shows_a_revoked_certificate_is_refused() {
    let scratch = Scratch::new("revoked");
    // Its key may sign certificates, and by its own word no lists of revoked ones.
    let only_signs = |parameters: &mut CertificateParams| {
        parameters.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
        parameters.key_usages = vec![KeyUsagePurpose::KeyCertSign];
    };
    let root = CertifiedIssuer::self_signed(parameters("root", only_signs), KeyPair::generate().unwrap()).unwrap();
    let trusted = scratch.0.join("root.pem");
    std::fs::write(&trusted, root.pem()).unwrap();
    let server = signed(&scratch, &root, "server", |_| ());
    let between = |serial: u64| {
        let change = |parameters: &mut CertificateParams| {
            only_signs(parameters);
            parameters.serial_number = Some(SerialNumber::from(serial));
        };
        CertifiedIssuer::signed_by(parameters("between", change), KeyPair::generate().unwrap(), &root).unwrap()
    };
    let caller = |between: &CertifiedIssuer<'_, KeyPair>, name: &str| {
        let key = KeyPair::generate().unwrap();
        let own = parameters(name, |_| ()).signed_by(&key, between).unwrap().pem();
        trusting(&write(&scratch, name, &(own + &between.pem()), &key), &trusted)
    };
    let (good, bad) = (caller(&between(7), "good"), caller(&between(200), "bad"));
    let now = OffsetDateTime::now_utc();
    let revoked =
        RevokedCertParams { serial_number: SerialNumber::from(200), revocation_time: now, reason_code: None, invalidity_date: None };
    let list = CertificateRevocationListParams {
        this_update: now - Duration::hours(2),
        // Nobody made a newer one.
        next_update: now - Duration::hours(1),
        crl_number: SerialNumber::from(1),
        issuing_distribution_point: None,
        revoked_certs: vec![revoked],
        key_identifier_method: KeyIdMethod::Sha256,
    };
    let signer = KeyPair::generate().unwrap();
    let list = list.signed_by(&Issuer::new(parameters("root", |_| ()), signer)).unwrap();
    for (file, bytes) in [("list.pem", list.pem().unwrap().into_bytes()), ("list.der", list.der().to_vec())] {
        let crl_file = scratch.0.join(file);
        std::fs::write(&crl_file, bytes).unwrap();
        let server = TlsOptions { crl_file, ..trusting(&server, &trusted) };
        assert_eq!(called(server.clone(), good.clone()).await.as_deref(), Ok("good"), "{file}");
        called(server, bad.clone()).await.expect_err("one whose authority was revoked");
    }
}

#[tokio::test]
async fn files_are_read_however_they_were_saved() {
    let scratch = Scratch::new("saved");
    let root = Authority::new(&scratch.0, "root");
    let only_signs = |parameters: &mut CertificateParams| parameters.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
    let between = CertifiedIssuer::signed_by(parameters("between", only_signs), KeyPair::generate().unwrap(), &root.issuer).unwrap();
    let pair = signed(&scratch, &between, "server", |_| ());
    let [own, key, ca] = [&pair.0, &pair.1, &root.file()].map(|path| std::fs::read_to_string(path).unwrap());
    let chain = own + &between.pem();
    let utf_16 = |text: &str| [0xfeff].into_iter().chain(text.encode_utf16()).flat_map(u16::to_le_bytes).collect::<Vec<u8>>();
    type Save<'s> = &'s dyn Fn(&str) -> Vec<u8>;
    let saves: [(&str, Save<'_>); 6] = [
        ("with a byte-order mark", &|text| format!("\u{feff}{text}").into()),
        ("with Windows' ends of lines", &|text| text.replace('\n', "\r\n").into()),
        ("in UTF-16", &utf_16),
        ("indented", &|text| text.lines().map(|line| format!("    {line}\n")).collect::<String>().into()),
        ("with text around", &|text| format!("Bag Attributes\n    friendlyName: x\nsubject=CN = x\n{text}the end").into()),
        ("with a header", &|text| text.replacen("-----\n", "-----\nComment: made by hand\n\n", 1).into()),
    ];
    for (how, save) in saves {
        let paths = [("saved.crt", &chain), ("saved.key", &key), ("saved.pem", &ca)].map(|(file, text)| {
            std::fs::write(scratch.0.join(file), save(text)).unwrap();
            scratch.0.join(file)
        });
        let [certificate, key, trusted] = paths;
        let all = trusting(&(certificate, key), &trusted);
        assert_eq!(called(all.clone(), all).await.as_deref(), Ok("server"), "{how}");
    }
    // All in one file, the certificate behind what signed it.
    let one = scratch.0.join("one.pem");
    std::fs::write(&one, key + &between.pem() + &chain).unwrap();
    let all = trusting(&(one.clone(), one), &root.file());
    assert_eq!(called(all.clone(), all).await.as_deref(), Ok("server"));
}

#[test]
fn what_cannot_be_read_is_refused_with_the_remedy() {
    let scratch = Scratch::new("remedy");
    let pair = signed_by_itself(&scratch, "server", |_| ());
    let text = std::fs::read_to_string(&pair.0).unwrap();
    let refused = |name: &str, bytes: &[u8], as_key: bool| {
        let path = scratch.0.join(name);
        std::fs::write(&path, bytes).unwrap();
        let pair = if as_key { (pair.0.clone(), path) } else { (path, pair.1.clone()) };
        ServerTls::new(options(&pair, None), Rules::default()).unwrap_err().to_string()
    };
    let encrypted = b"-----BEGIN ENCRYPTED PRIVATE KEY-----\nAAAA\n-----END ENCRYPTED PRIVATE KEY-----\n";
    let old = b"-----BEGIN RSA PRIVATE KEY-----\nProc-Type: 4,ENCRYPTED\nDEK-Info: AES-128-CBC,00\n\nAAAA\n-----END RSA PRIVATE KEY-----\n";
    let der = rcgen::CertificateParams::new(vec![]).unwrap().self_signed(&KeyPair::generate().unwrap()).unwrap().der().to_vec();
    for (said, parts) in [
        (refused("encrypted.key", encrypted, true), ["C066", "encrypted.key, only an encrypted one", "openssl pkey"]),
        (refused("old.key", old, true), ["C066", "old.key, only an encrypted one", "openssl pkey"]),
        (refused("server.der", &der, false), ["C066", "server.der, only binary data", "openssl x509 -inform der"]),
        (refused("cut.crt", &text.as_bytes()[..text.len() / 2], false), ["C066", "cut.crt", "cut off"]),
        (refused("p7.crt", b"-----BEGIN PKCS7-----\nAAAA\n-----END PKCS7-----\n", false), ["C066", "only `PKCS7`", "BEGIN CERTIFICATE"]),
    ] {
        assert!(parts.iter().all(|part| said.contains(part)), "{said}");
    }
}

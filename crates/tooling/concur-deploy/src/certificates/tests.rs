use super::trusted_cas::TrustedCas;
use super::{CertificateStore, NodeIdentity, verify};
use crate::test_support::{DAY, OwnCa, node, read};
use rcgen::{BasicConstraints, CertificateParams, ExtendedKeyUsagePurpose, IsCa, KeyPair, date_time_ymd};
use std::os::unix::fs::PermissionsExt;
use std::time::{SystemTime, UNIX_EPOCH};
use tempfile::tempdir;

const RSA_KEY: &str = include_str!("../../../../services/concur-kv-service/tests/keys/rsa.pem");
const RSA_KEY_PKCS1: &str = include_str!("../../../../services/concur-kv-service/tests/keys/rsa1.pem");

#[test]
fn issued_certificate_is_stored_privately_and_tolerates_clock_skew() {
    let directory = tempdir().unwrap();
    let store = CertificateStore::create(directory.path()).unwrap();
    let db1 = NodeIdentity { name: "db1".into(), hosts: vec!["db1.internal".into(), "10.0.0.1".into(), "::1".into()] };

    let credentials = store.credentials(&db1).unwrap();
    verify(&db1, &credentials, &store.trusted_pem().unwrap()).unwrap();
    credentials.verify_at(&db1, &store.trusted().unwrap(), SystemTime::now() - DAY / 2).unwrap();
    assert_eq!(store.credentials(&db1).unwrap(), credentials);
    assert!(!format!("{credentials:?}").contains("PRIVATE"));

    for (file, mode) in [("secrets", 0o700), ("secrets/ca.key", 0o600), ("secrets/nodes/db1.pem", 0o600), ("ca.pem", 0o644)] {
        let permissions = directory.path().join(file).metadata().unwrap().permissions();
        assert_eq!(permissions.mode() & 0o777, mode, "{file}");
    }
}

#[test]
fn ca_and_issued_certificate_have_p256_keys() {
    let directory = tempdir().unwrap();
    let store = CertificateStore::create(directory.path()).unwrap();
    let credentials = store.credentials(&node("db1")).unwrap();
    // This checks that the certificate holds the key, and that the CA has signed it.
    verify(&node("db1"), &credentials, &store.trusted_pem().unwrap()).unwrap();

    for key_pem in [read(directory.path(), "secrets/ca.key"), credentials.key_pem] {
        assert_eq!(KeyPair::from_pem(&key_pem).unwrap().algorithm(), &rcgen::PKCS_ECDSA_P256_SHA256);
    }
}

#[test]
fn second_creation_keeps_the_ca() {
    let directory = tempdir().unwrap();
    CertificateStore::create(directory.path()).unwrap();
    let key = read(directory.path(), "secrets/ca.key");

    assert!(CertificateStore::create(directory.path()).is_err());
    assert_eq!(read(directory.path(), "secrets/ca.key"), key);
    CertificateStore::open(directory.path()).unwrap().credentials(&node("db1")).unwrap();
}

#[test]
fn certificate_that_lacks_a_host_is_issued_again() {
    let directory = tempdir().unwrap();
    let store = CertificateStore::create(directory.path()).unwrap();
    let first = store.credentials(&node("db1")).unwrap();

    let moved = NodeIdentity { hosts: vec!["elsewhere.internal".into()], ..node("db1") };
    let trusted_pem = store.trusted_pem().unwrap();
    assert!(verify(&moved, &first, &trusted_pem).unwrap_err().to_string().contains("lacks the host `elsewhere.internal`"));
    verify(&moved, &store.credentials(&moved).unwrap(), &trusted_pem).unwrap();
}

#[test]
fn renewal_works_after_expiry() {
    let directory = tempdir().unwrap();
    let past = SystemTime::now() - 400 * DAY;
    let store = CertificateStore::create_at(directory.path(), past).unwrap();
    let expired = store.at(past).credentials(&node("db1")).unwrap();
    let trusted_pem = store.trusted_pem().unwrap();
    assert!(verify(&node("db1"), &expired, &trusted_pem).unwrap_err().to_string().contains("expired on"));

    store.renew(&[node("db1")], None).unwrap();
    let renewed = store.credentials(&node("db1")).unwrap();
    verify(&node("db1"), &renewed, &trusted_pem).unwrap();
    assert_ne!(renewed.key_pem, expired.key_pem);
}

#[test]
fn certificate_never_outlives_its_ca() {
    let directory = tempdir().unwrap();
    let store = CertificateStore::create(directory.path()).unwrap();
    let ca_end_s = store.trusted().unwrap().latest().unwrap().validity.not_after_s;
    let ca_end = UNIX_EPOCH + std::time::Duration::from_secs(ca_end_s);

    let certificate = store.at(ca_end - 30 * DAY).presented_certificate(&node("db1")).unwrap();
    assert_eq!(certificate.validity.not_after_s, ca_end_s);

    let error = store.at(ca_end + DAY).renew(&[node("db1")], None).unwrap_err();
    assert!(error.to_string().contains("rotate-ca --offline"), "{error}");
}

#[test]
fn key_of_another_ca_is_refused() {
    let directory = tempdir().unwrap();
    let store = CertificateStore::create(directory.path()).unwrap();
    std::fs::write(directory.path().join("secrets/ca.key"), KeyPair::generate().unwrap().serialize_pem()).unwrap();

    let error = store.renew(&[node("db1")], None).unwrap_err();
    assert!(error.to_string().contains("is not the key of the CA"), "{error}");

    let for_all_nodes = crate::Error::collect::<()>(vec![Err(error); 3]).unwrap_err().to_string();
    assert_eq!(for_all_nodes.matches("`secrets` is probably outdated").count(), 1, "{for_all_nodes}");
}

#[test]
fn second_command_cannot_lock_the_directory() {
    let directory = tempdir().unwrap();
    let store = CertificateStore::create(directory.path()).unwrap();

    let lock = store.lock().unwrap();
    assert!(store.lock().unwrap_err().to_string().contains("another command"));
    drop(lock);
    assert!(store.lock().is_ok());
}

#[test]
fn own_chain_with_an_rsa_key_is_imported_without_stray_keys() {
    let own = OwnCa::new();
    own.issue_with(&node("db1"), &KeyPair::from_pem(RSA_KEY).unwrap(), |_| {});
    std::fs::write(own.path().join("db1.key"), RSA_KEY_PKCS1).unwrap();
    for file in ["ca.pem", "db1.pem", "db1.key"] {
        let text = format!("\u{feff}{}{}", read(own.path(), file), own.key_pem());
        std::fs::write(own.path().join(file), text.replace('\n', "\r\n")).unwrap();
    }

    let directory = tempdir().unwrap();
    let store = CertificateStore::import(directory.path(), own.path(), &[node("db1")]).unwrap();
    let credentials = store.credentials(&node("db1")).unwrap();
    assert_eq!(credentials.key_pem, RSA_KEY_PKCS1);
    assert_eq!(credentials.certificate_pem.matches("BEGIN").count(), 2);
    assert_eq!(read(directory.path(), "ca.pem").matches("BEGIN").count(), 1);
    assert!(!credentials.certificate_pem.contains("PRIVATE"));

    let error = store.credentials(&node("db2")).unwrap_err();
    assert!(error.to_string().contains("--certs"), "{error}");
}

#[test]
fn unusable_own_certificate_is_refused_before_anything_is_written() {
    type Edit = fn(&mut CertificateParams);
    let faults: [(Edit, &str); 6] = [
        (|parameters| parameters.subject_alt_names.clear(), "lacks the host"),
        (|parameters| parameters.extended_key_usages = vec![ExtendedKeyUsagePurpose::ServerAuth], "both serverAuth and clientAuth"),
        (|parameters| parameters.extended_key_usages = vec![ExtendedKeyUsagePurpose::ClientAuth], "both serverAuth and clientAuth"),
        (|parameters| parameters.not_after = date_time_ymd(2001, 1, 1), "expired on 2001"),
        (|parameters| parameters.not_before = date_time_ymd(3000, 1, 1), "not valid before 3000"),
        (|parameters| parameters.is_ca = IsCa::Ca(BasicConstraints::Unconstrained), "a CA's key must not reach a node"),
    ];
    for (edit, expected) in faults {
        let own = OwnCa::new();
        own.issue_with(&node("db1"), &KeyPair::generate().unwrap(), edit);
        assert_import_fails(&own, expected);
    }

    let own = OwnCa::new();
    own.issue(&node("db1"));
    let chain = TrustedCas::read(&own.path().join("db1.pem")).unwrap();
    std::fs::write(own.path().join("db1.pem"), super::credentials::encode_certificates(&chain.certificates[..1])).unwrap();
    assert_import_fails(&own, "lacks an intermediate CA");

    std::fs::write(own.path().join("db1.key"), RSA_KEY).unwrap();
    assert_import_fails(&own, "the key does not match");

    own.issue(&node("db1"));
    std::fs::write(own.path().join("db1.key"), own.key_pem()).unwrap();
    assert_import_fails(&own, "a CA's key must not reach a node");
}

fn assert_import_fails(own: &OwnCa, expected: &str) {
    let directory = tempdir().unwrap();
    let error = CertificateStore::import(directory.path(), own.path(), &[node("db1")]).unwrap_err();
    assert!(error.to_string().contains(expected), "{error}");
    assert_eq!(directory.path().read_dir().unwrap().count(), 0);
}

#[test]
fn renewal_accepts_only_the_own_ca_that_the_nodes_trust() {
    let own = OwnCa::new();
    own.issue(&node("db1"));
    let directory = tempdir().unwrap();
    let store = CertificateStore::import(directory.path(), own.path(), &[node("db1")]).unwrap();
    assert!(store.renew(&[node("db1")], None).unwrap_err().to_string().contains("--certs"));

    own.issue(&node("db1"));
    store.renew(&[node("db1")], Some(own.path())).unwrap();
    assert_eq!(store.credentials(&node("db1")).unwrap().key_pem, read(own.path(), "db1.key"));

    let other = OwnCa::new();
    other.issue(&node("db1"));
    let error = store.renew(&[node("db1")], Some(other.path())).unwrap_err();
    assert!(error.to_string().contains("rotate-ca --certs"), "{error}");
}

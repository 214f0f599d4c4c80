//! Each test works in a fresh checkout: the files under version control, and `secrets`.

use super::*;
use crate::renewal::renew;
use crate::test_support::{OwnCa, checkout, edit, node, read};
use crate::{InitOptions, init};
use concur_client::Profile;
use std::fs;
use tempfile::TempDir;

const HOSTS: &str = "db1.internal,db2.internal,db3.internal,db4.internal";

fn fresh_checkout(hosts: &str, own_certificates: Option<&Path>) -> TempDir {
    let original = tempfile::tempdir().unwrap();
    let hosts = hosts.split(',').map(String::from).collect();
    init(original.path(), &InitOptions { hosts, own_certificates: own_certificates.map(PathBuf::from), system_toml: None }).unwrap();
    checkout(original.path())
}

fn remove_member(directory: &Path, name: &str) -> Deployment {
    let text = read(directory, SYSTEM_FILE);
    let tables = Vec::from_iter(text.split("\n\n").filter(|table| !table.contains(&format!("name = \"{name}\""))));
    fs::write(directory.join(SYSTEM_FILE), tables.join("\n\n")).unwrap();
    Deployment::open(directory).unwrap()
}

fn endpoints(deployment: &Deployment) -> Vec<String> {
    let profile = Profile::load(deployment.profile_path()).unwrap();
    profile.endpoints.iter().map(|endpoint| concur_tls::host_port(endpoint).replace(".internal:2379", "")).collect()
}

#[test]
fn removed_member_gets_one_retiring_bundle_until_it_is_forgotten() {
    let directory = fresh_checkout(HOSTS, None);
    let deployment = remove_member(directory.path(), "db4");

    for expected in [&["db4"][..], &[]] {
        assert_eq!(deployment.write_bundles(&[], &BundleKind::Join, None).unwrap(), ["db1", "db2", "db3"]);
        assert_eq!(deployment.write_retiring_bundles().unwrap(), expected);
        assert_eq!(endpoints(&deployment), ["db1", "db2", "db3"]);
    }
    assert!(!Bundle::open(&deployment.bundle_path("db4")).unwrap().system_toml.contains("db4"));
    assert!(deployment.install_command("db4", true).starts_with("ssh root@db4.internal "));

    for _ in 0..2 {
        deployment.forget_node(&node("db4")).unwrap();
    }
    assert!(deployment.write_retiring_bundles().unwrap().is_empty());
    assert!(!deployment.bundle_path("db4").exists());
    assert!(deployment.forget_node(&node("db1")).unwrap_err().to_string().contains("is a member"));
}

#[test]
fn bundle_that_still_lists_its_removed_node_is_replaced() {
    let directory = fresh_checkout(HOSTS, None);
    Deployment::open(directory.path()).unwrap().write_bundle("db4").unwrap();
    assert_eq!(remove_member(directory.path(), "db4").write_retiring_bundles().unwrap(), ["db4"]);
}

#[test]
fn renewal_suggests_a_restart_only_after_an_edit_since_the_last_bundle() {
    let directory = fresh_checkout(HOSTS, None);
    let suggests_restart = || {
        let bundle = renew(&Deployment::open(directory.path()).unwrap(), &["db1".into()], None).unwrap().bundles.remove(0);
        assert_eq!(bundle.install_command.contains("--start"), bundle.needs_restart);
        bundle.needs_restart
    };
    assert!(!suggests_restart(), "there is no bundle yet");
    assert!(!suggests_restart());

    fs::write(directory.path().join(SYSTEM_FILE), read(directory.path(), SYSTEM_FILE) + "\n[timeouts]\nelection = \"2 s\"\n").unwrap();
    assert!(suggests_restart());
    assert!(!suggests_restart());
}

#[test]
fn node_that_retired_before_a_rotation_gets_a_new_key_only_if_it_is_named() {
    let directory = fresh_checkout(HOSTS, None);
    let deployment = remove_member(directory.path(), "db4");
    let old_certificate = read(directory.path(), "secrets/nodes/db4.pem");
    crate::rotation::replace_ca(&deployment, None).unwrap();

    assert!(deployment.write_retiring_bundles().unwrap().is_empty());
    assert_eq!(read(directory.path(), "secrets/nodes/db4.pem"), old_certificate);
    assert!(deployment.write_bundle("db4").unwrap().exists());
}

#[test]
fn node_that_is_newer_than_the_secrets_can_retire_and_a_preview_stores_nothing() {
    let directory = fresh_checkout(HOSTS, None);
    let certificate_path = directory.path().join("secrets/nodes/db4.pem");
    fs::remove_file(&certificate_path).unwrap();
    let deployment = remove_member(directory.path(), "db4");

    deployment.preview_bundle(&node("db4"), &BundleKind::Join).unwrap();
    assert!(!certificate_path.exists());

    let derived = deployment.derive_bundle(&node("db4"), &BundleKind::Join).unwrap();
    assert_eq!(deployment.preview_bundle(&node("db4"), &BundleKind::Join).unwrap().credentials, derived.credentials);
    assert!(!directory.path().join(BUNDLES_DIR).exists());

    deployment.forget_node(&node("db4")).unwrap();
    assert_eq!(endpoints(&deployment), ["db1", "db2", "db3"]);
}

#[test]
fn only_a_member_without_a_certificate_is_new() {
    let own = OwnCa::new();
    for name in ["db1", "db2", "db3", "db4"] {
        own.issue(&node(name));
    }
    let directory = fresh_checkout(HOSTS, Some(own.path()));
    edit(directory.path(), SYSTEM_FILE, "db4", "db5");
    let deployment = Deployment::open(directory.path()).unwrap();

    let error = deployment.preview_bundle(&node("db5"), &BundleKind::Join).unwrap_err().to_string();
    assert!(error.contains("Run `concur bundle create` with the node's name, and with --certs"), "{error}");

    // The new directory has no certificates for the other members.
    own.issue(&node("db5"));
    fs::remove_file(own.path().join("db1.pem")).unwrap();
    assert_eq!(deployment.write_bundles(&[], &BundleKind::Join, Some(own.path())).unwrap(), ["db5", "db1", "db2", "db3"]);
    assert_eq!(endpoints(&deployment), ["db1", "db2", "db3", "db5"]);
}

#[test]
fn name_that_all_certificates_have_is_no_former_host() {
    let own = OwnCa::new();
    for name in ["db1", "db2", "db3", "db4"] {
        own.issue(&NodeIdentity { name: name.into(), hosts: vec!["balancer.internal".into(), "*.prod.test".into()] });
    }
    let directory = fresh_checkout(&HOSTS.replace("internal", "prod.test"), Some(own.path()));
    edit(directory.path(), PROFILE_FILE, "endpoints = [", "endpoints = [\"https://balancer.internal:2379\", ");
    let deployment = remove_member(directory.path(), "db4");

    assert_eq!(deployment.former_nodes().unwrap(), [NodeIdentity { name: "db4".into(), hosts: vec!["db4.prod.test".into()] }]);
    deployment.update_profile().unwrap();
    assert_eq!(endpoints(&deployment), ["balancer", "db1.prod.test:2379", "db2.prod.test:2379", "db3.prod.test:2379"]);
}

#[test]
fn profile_follows_a_moved_node_and_one_that_leaves_a_shared_host() {
    let directory = fresh_checkout(HOSTS, None);
    edit(directory.path(), SYSTEM_FILE, "db2.internal", "moved.internal");
    let deployment = Deployment::open(directory.path()).unwrap();
    renew(&deployment, &[], None).unwrap();
    assert_eq!(endpoints(&deployment), ["db1", "db3", "db4", "moved"]);

    let directory = fresh_checkout("localhost,localhost,localhost", None);
    let deployment = remove_member(directory.path(), "n2");
    deployment.update_profile().unwrap();
    assert_eq!(endpoints(&deployment), ["localhost:2379", "localhost:2399"]);
}

#[test]
fn profile_that_names_no_node_is_left_alone() {
    let directory = fresh_checkout(HOSTS, None);
    fs::write(directory.path().join(PROFILE_FILE), "endpoints = ['https://balancer.internal:2379']\n").unwrap();
    let deployment = remove_member(directory.path(), "db4");

    deployment.update_profile().unwrap();
    assert_eq!(endpoints(&deployment), ["balancer"]);
}

#[test]
fn rollout_is_the_next_step_only_if_every_node_has_its_own_host() {
    let command = |hosts: &str| Deployment::open(fresh_checkout(hosts, None).path()).unwrap().rollout_command(true);
    let own_hosts = command(HOSTS).unwrap();
    assert!(own_hosts.starts_with("concur rollout /") && own_hosts.ends_with(" --new-cluster"), "{own_hosts}");

    assert_eq!(command("localhost,localhost,localhost"), None);
    assert_eq!(command("a.test:2380,a.test:2390,b.test"), None);
}

#[test]
fn region_that_differs_from_the_last_bundle_gets_a_warning() {
    let directory = fresh_checkout("paris=db1.internal,london=db2.internal,milan=db3.internal", None);
    let deployment = Deployment::open(directory.path()).unwrap();
    deployment.write_bundles(&[], &BundleKind::Join, None).unwrap();
    assert_eq!(deployment.region_warnings(), [""; 0]);

    edit(directory.path(), SYSTEM_FILE, "region = \"london\"", "region = \"zurich\"");
    let warnings = Deployment::open(directory.path()).unwrap().region_warnings();
    assert_eq!(warnings.len(), 1, "{warnings:?}");
    assert!(warnings[0].contains("in the region zurich, but its last bundle had london"), "{warnings:?}");
}

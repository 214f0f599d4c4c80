//! The nodes of these tests are the bundles that have been installed on them.

use super::{RotationOptions, RotationStep, advance, replace_ca};
use crate::bundle::{Bundle, BundleKind};
use crate::certificates::{CertificateStore, Phase, verify};
use crate::renewal::renew;
use crate::test_support::{DAY, OwnCa, checkout, node, read};
use crate::{Deployment, Error, InitOptions, init};
use concur_client::admin::NodeCertificates;
use concur_proto::concur::admin::v1::{Certificate, LoadedCertificates};
use concur_tls::CertificateSummary;
use std::collections::BTreeMap;
use std::future::ready;
use std::path::{Path, PathBuf};
use std::time::SystemTime;
use tempfile::TempDir;

const NAMES: [&str; 3] = ["db1", "db2", "db3"];
const PHASES: [Phase; 3] = [Phase::TrustBoth, Phase::Reissue, Phase::DropOld];

struct Fixture {
    directory: TempDir,
    deployment: Deployment,
    installed: BTreeMap<String, Bundle>,
    options: RotationOptions,
}

impl Fixture {
    fn new(own_certificates: Option<&Path>) -> Self {
        let directory = tempfile::tempdir().unwrap();
        let hosts = NAMES.iter().map(|name| format!("{name}.internal")).collect();
        let init_options = InitOptions { hosts, own_certificates: own_certificates.map(PathBuf::from), ..Default::default() };
        let deployment = init(directory.path(), &init_options).unwrap();

        let options = RotationOptions { applications_trust_both: true, ..Default::default() };
        let mut fixture = Self { directory, deployment, installed: BTreeMap::new(), options };
        fixture.install_all();
        fixture
    }

    fn path(&self, file: &str) -> PathBuf {
        self.directory.path().join(file)
    }

    fn read(&self, file: &str) -> String {
        read(self.directory.path(), file)
    }

    /// Continues in a fresh checkout, which has this `ca.pem`.
    fn change_checkout(&mut self, ca_pem: &str) {
        self.directory = checkout(self.directory.path());
        std::fs::write(self.path("ca.pem"), ca_pem).unwrap();
        self.deployment = Deployment::open(self.directory.path()).unwrap();
    }

    /// Installs a node's bundle, and asserts that all nodes still accept each other.
    fn install(&mut self, name: &str) {
        self.installed.insert(name.into(), Bundle::open(&self.deployment.bundle_path(name)).unwrap());
        for (name, presenter) in &self.installed {
            for verifier in self.installed.values() {
                verify(&node(name), &presenter.credentials, &verifier.trusted_pem).unwrap();
            }
        }
    }

    fn install_all(&mut self) {
        for member in self.deployment.nodes() {
            self.install(&member.name);
        }
    }

    fn reports(&self) -> Vec<NodeCertificates> {
        self.installed.iter().map(|(name, bundle)| report(name, bundle)).collect()
    }

    async fn rotate(&self) -> Result<RotationStep, Error> {
        advance(&self.deployment, &self.options, ready(Ok(self.reports()))).await
    }

    async fn write_phase(&self, expected: Phase) {
        let step = self.rotate().await.unwrap();
        assert!(matches!(step, RotationStep::Written(phase, _) if phase == expected), "{expected:?}: {step:?}");
    }

    async fn assert_stops(&self, reports: Vec<NodeCertificates>, fragments: &[&str]) {
        let state = std::fs::read(self.path("secrets/rotation.toml")).ok();
        let message = advance(&self.deployment, &self.options, ready(Ok(reports))).await.unwrap_err().to_string();
        for fragment in fragments {
            assert!(message.contains(fragment), "{fragment:?} is not in: {message}");
        }
        assert_eq!(std::fs::read(self.path("secrets/rotation.toml")).ok(), state);
    }

    /// Asserts that no bundle has any of the keys that the directory holds for its CAs.
    fn assert_bundles_lack_ca_keys(&self) {
        let secrets = self.read("secrets/ca.key") + &self.read("secrets/rotation.toml");
        let keys: Vec<&str> = secrets.split("-----BEGIN PRIVATE KEY-----\n").skip(1).map(|key| &key[..120]).collect();
        assert_eq!(keys.len(), 2);

        for name in NAMES {
            let archive = self.read(&format!("bundles/{name}.tar"));
            assert!(keys.iter().all(|key| !archive.contains(key)), "{name}");
            assert!(self.installed[name].root_password.is_none(), "{name}");
        }
    }
}

fn report(name: &str, bundle: &Bundle) -> NodeCertificates {
    let describe = |pem: &str| -> Vec<Certificate> {
        let certificates = concur_tls::certificates(pem.as_bytes()).unwrap();
        let summaries = certificates.iter().map(|der| CertificateSummary::of(der).unwrap());
        summaries.map(|it| Certificate { fingerprint: it.fingerprint, issuer: it.issuer, ..Default::default() }).collect()
    };

    let mut report = NodeCertificates::default();
    report.name = name.into();
    report.has_reported = true;
    for usage in ["client", "peer", "dialer"] {
        report.loaded.push(LoadedCertificates {
            usage: usage.into(),
            presented: describe(&bundle.credentials.certificate_pem).into_iter().next(),
            trusted: if usage == "client" { Vec::new() } else { describe(&bundle.trusted_pem) },
            reload_error: String::new(),
        });
    }
    report
}

fn own_ca() -> OwnCa {
    let own = OwnCa::new();
    for name in NAMES {
        own.issue(&node(name));
    }
    own
}

#[tokio::test]
async fn every_phase_waits_for_the_last_node() {
    let mut fixture = Fixture::new(None);
    let old_ca = fixture.read("ca.pem");
    let old_key = fixture.read("secrets/ca.key");

    for phase in PHASES {
        fixture.write_phase(phase).await;
        fixture.install("db3");
        fixture.install("db1");
        fixture.assert_stops(fixture.reports(), &["db2 is stale", "concur rollout "]).await;

        fixture.install("db2");
        fixture.assert_bundles_lack_ca_keys();

        // A checkout brings back the CA file from before the rotation.
        std::fs::write(fixture.path("ca.pem"), &old_ca).unwrap();
    }
    assert_eq!(fixture.rotate().await.unwrap(), RotationStep::Complete);

    assert_eq!(fixture.read("ca.pem").matches("BEGIN").count(), 1);
    assert_ne!(fixture.read("ca.pem"), old_ca);
    assert_ne!(fixture.read("secrets/ca.key"), old_key);
    assert!(!fixture.path("secrets/rotation.toml").exists());
    renew(&fixture.deployment, &[], None).unwrap();
    fixture.install_all();
}

#[tokio::test]
async fn each_step_runs_from_a_fresh_checkout_with_the_first_ca_file() {
    let mut fixture = Fixture::new(None);
    let old_ca = fixture.read("ca.pem");
    for phase in PHASES {
        fixture.change_checkout(&old_ca);
        fixture.write_phase(phase).await;

        fixture.change_checkout(&old_ca);
        fixture.deployment.write_bundles(&[], &BundleKind::Join, None).unwrap();
        fixture.install_all();
    }
    fixture.change_checkout(&old_ca);
    assert_eq!(fixture.rotate().await.unwrap(), RotationStep::Complete);
    let new_ca = fixture.read("ca.pem");

    // The rotation's record is gone, and still the old CA does not return.
    fixture.change_checkout(&old_ca);
    renew(&fixture.deployment, &[], None).unwrap();
    fixture.install_all();
    assert_eq!(fixture.installed["db1"].trusted_pem, new_ca);

    std::fs::remove_file(fixture.path("ca.pem")).unwrap();
    fixture.deployment.client_options().expect("the client takes the CAs from the secrets");
    assert!(fixture.deployment.restore_ca_file().unwrap().is_some());
    assert_eq!(fixture.read("ca.pem"), new_ca);
    assert_eq!(fixture.deployment.restore_ca_file().unwrap(), None);
}

#[tokio::test]
async fn certificate_from_another_checkout_does_not_stop_the_rotation() {
    let mut fixture = Fixture::new(None);
    for phase in PHASES {
        let other = checkout(fixture.directory.path());
        let renewal = renew(&Deployment::open(other.path()).unwrap(), &["db2".into()], None).unwrap();
        fixture.installed.insert("db2".into(), Bundle::open(&renewal.bundles[0].path).unwrap());

        fixture.write_phase(phase).await;
        fixture.install_all();
    }
}

#[tokio::test]
async fn any_doubt_about_a_node_stops_the_rotation() {
    let mut fixture = Fixture::new(None);
    fixture.write_phase(Phase::TrustBoth).await;
    fixture.install_all();

    type Edit = fn(&mut Vec<NodeCertificates>);
    let faults: [(Edit, &str); 8] = [
        (|reports| reports[1].has_reported = false, "db2 is silent"),
        (|reports| reports[1].loaded.clear(), "db2 reports no certificates"),
        (|reports| reports[1].loaded[2].trusted.truncate(1), "db2 is stale"),
        (|reports| reports[1].loaded[0].reload_error = "no key".into(), "it cannot load its files: no key"),
        (|reports| reports[1].connection_error = Some("reset".into()), "db2 fails a new connection from this machine: reset"),
        (|reports| reports[1].unreached_peers = vec!["db3".into()], "db2 cannot open a new connection to db3"),
        (|reports| reports.truncate(2), "db3 is in system.toml, but not in the cluster"),
        (|reports| reports[2].name = "db9".into(), "db9 is in the cluster, but not in system.toml"),
    ];
    for (edit, expected) in faults {
        let mut reports = fixture.reports();
        edit(&mut reports);
        fixture.assert_stops(reports, &[expected]).await;
    }

    fixture.options.applications_trust_both = false;
    assert_eq!(fixture.rotate().await.unwrap(), RotationStep::AwaitingApplications);
    fixture.options.applications_trust_both = true;
    fixture.write_phase(Phase::Reissue).await;
}

#[tokio::test]
async fn interrupted_phase_is_finished_and_not_skipped() {
    let mut fixture = Fixture::new(None);
    for phase in PHASES {
        // A directory in the place of a file ends the run at that file.
        let path = fixture.path("bundles/db2.tar");
        std::fs::remove_file(&path).unwrap();
        std::fs::create_dir(&path).unwrap();
        let old_ca = fixture.read("ca.pem");
        let old_key = fixture.read("secrets/ca.key");
        assert!(fixture.rotate().await.is_err());
        std::fs::remove_dir(&path).unwrap();
        fixture.install("db1");

        // An earlier kill would have left these two files as they were.
        std::fs::write(fixture.path("ca.pem"), old_ca).unwrap();
        std::fs::write(fixture.path("secrets/ca.key"), old_key).unwrap();
        renew(&fixture.deployment, &["db3".into()], None).unwrap();
        fixture.install("db3");

        fixture.write_phase(phase).await;
        fixture.install_all();
        assert_eq!(fixture.read("ca.pem"), fixture.installed["db2"].trusted_pem);
    }
    assert_eq!(fixture.rotate().await.unwrap(), RotationStep::Complete);
}

#[tokio::test]
async fn renewal_and_new_node_follow_the_present_phase() {
    let mut fixture = Fixture::new(None);
    for (index, phase) in PHASES.into_iter().enumerate() {
        fixture.write_phase(phase).await;

        // The other nodes are still in the previous phase.
        renew(&fixture.deployment, &["db1".into()], None).unwrap();
        fixture.install("db1");

        let name = format!("db{}", index + 4);
        let member = format!("\n[[members]]\nname = \"{name}\"\npeer = \"{name}.internal\"\n");
        std::fs::write(fixture.path("system.toml"), fixture.read("system.toml") + &member).unwrap();
        fixture.deployment = Deployment::open(fixture.directory.path()).unwrap();
        fixture.deployment.write_bundle(&name).unwrap();
        fixture.install(&name);
        fixture.install_all();
    }
    assert_eq!(fixture.rotate().await.unwrap(), RotationStep::Complete);
}

#[tokio::test]
async fn own_ca_is_rotated_to_another() {
    let mut fixture = Fixture::new(Some(own_ca().path()));
    fixture.assert_stops(fixture.reports(), &["pass --certs"]).await;

    let new = own_ca();
    fixture.options.own_certificates = Some(new.path().into());
    fixture.write_phase(Phase::TrustBoth).await;
    fixture.install_all();

    let unrelated = own_ca();
    fixture.options.own_certificates = Some(unrelated.path().into());
    fixture.assert_stops(fixture.reports(), &["is not the CA with which this rotation has started"]).await;
    fixture.options.own_certificates = None;
    fixture.assert_stops(fixture.reports(), &["pass --certs"]).await;

    fixture.options.own_certificates = Some(new.path().into());
    for phase in [Phase::Reissue, Phase::DropOld] {
        fixture.write_phase(phase).await;
        fixture.install_all();
    }
    assert_eq!(fixture.rotate().await.unwrap(), RotationStep::Complete);
    assert_eq!(fixture.read("ca.pem"), read(new.path(), "ca.pem"));
    fixture.assert_stops(fixture.reports(), &["has the CA that is in use"]).await;
}

#[tokio::test]
async fn lost_ca_key_is_replaced_by_a_rotation() {
    let mut fixture = Fixture::new(None);
    std::fs::remove_file(fixture.path("secrets/ca.key")).unwrap();
    assert!(renew(&fixture.deployment, &[], None).unwrap_err().to_string().contains("rotate-ca"));

    for phase in PHASES {
        fixture.write_phase(phase).await;
        fixture.install_all();
    }
    renew(&fixture.deployment, &[], None).unwrap();
}

#[tokio::test]
async fn expiring_ca_is_reported_and_expired_ca_is_replaced_offline() {
    let mut fixture = Fixture::new(None);
    let age_ca = |days: u32| {
        let other = tempfile::tempdir().unwrap();
        CertificateStore::create_at(other.path(), SystemTime::now() - days * DAY).unwrap();
        for file in ["ca.pem", "secrets/ca.key"] {
            std::fs::copy(other.path().join(file), fixture.path(file)).unwrap();
        }
    };
    assert!(renew(&fixture.deployment, &[], None).unwrap().limiting_ca.is_none());
    age_ca(3600);
    assert!(renew(&fixture.deployment, &[], None).unwrap().limiting_ca.is_some());
    age_ca(4000);
    fixture.assert_stops(Vec::new(), &["expired on", "rotate-ca --offline"]).await;

    assert!(matches!(replace_ca(&fixture.deployment, None).unwrap(), RotationStep::Written(Phase::Replace, _)));
    fixture.installed.clear();
    fixture.install_all();
    assert_eq!(fixture.rotate().await.unwrap(), RotationStep::Complete);
}

#[tokio::test]
async fn running_rotation_excludes_other_commands() {
    let fixture = Fixture::new(None);
    let reports = async {
        fixture.assert_stops(fixture.reports(), &["another command"]).await;
        assert!(renew(&fixture.deployment, &[], None).is_err());
        assert!(replace_ca(&fixture.deployment, None).is_err());
        Ok(fixture.reports())
    };
    advance(&fixture.deployment, &fixture.options, reports).await.unwrap();
}

//! An installation compares its bundle with the installed files and the running node.

use super::*;
use concur_store::dir::Owner;
use std::collections::BTreeMap;

const SLOW_ELECTION: &str = "\n[timeouts]\nelection = \"2 s\"\n";

impl Site {
    /// The machine of n1, which has founded its cluster.
    fn founded() -> Self {
        let site = Self::new();
        site.install(&site.bundle("n1")).unwrap();
        site.write_data("var/lib/concur/n1");
        site
    }

    fn report_with(&self, bundle: &Bundle, dry_run: bool, version: &str) -> InstallReport {
        install_with(bundle, &self.destination(), &InstallOptions { dry_run, program_version: Some(version.into()) }).unwrap()
    }

    /// Installs a bundle, and checks that a dry run predicts the report without writing.
    #[track_caller]
    fn report(&self, bundle: &Bundle) -> InstallReport {
        let before = self.snapshot();
        let prediction = self.report_with(bundle, true, "1");
        assert_eq!(self.snapshot(), before);
        assert_eq!(self.report_with(bundle, false, "1"), prediction);
        prediction
    }

    #[track_caller]
    fn report_new_bundle(&self) -> InstallReport {
        self.report(&self.new_bundle("n1", BundleKind::Join))
    }

    /// The inode and the contents of everything on the machine. A file that is written again gets another inode.
    fn snapshot(&self) -> BTreeMap<PathBuf, (u64, Vec<u8>)> {
        let mut files = BTreeMap::new();
        let mut pending = vec![self.path("etc"), self.path("var")];
        while let Some(path) = pending.pop() {
            let Ok(metadata) = fs::symlink_metadata(&path) else { continue };
            if metadata.is_dir() {
                pending.extend(fs::read_dir(&path).unwrap().map(|entry| entry.unwrap().path()));
            }
            files.insert(path.clone(), (metadata.ino(), fs::read(&path).unwrap_or_default()));
        }
        files
    }

    /// A bundle of n1 whose certificate has these names, and was issued some days ago.
    fn bundle_issued_earlier(&self, days: i64, names: &[&str]) -> Bundle {
        let mut bundle = self.new_bundle("n1", BundleKind::Join);
        let ca_key = rcgen::KeyPair::from_pem(&fs::read_to_string(self.path("prod/secrets/ca.key")).unwrap()).unwrap();
        let ca = concur_tls::certificates(bundle.trusted_pem.as_bytes()).unwrap();
        let ca_name = concur_tls::CertificateSummary::of(&ca[0]).unwrap().subject;
        let mut ca_parameters = rcgen::CertificateParams::default();
        ca_parameters.distinguished_name.push(rcgen::DnType::CommonName, ca_name.trim_start_matches("CN="));

        let mut parameters = rcgen::CertificateParams::new(Vec::from_iter(names.iter().map(|name| name.to_string()))).unwrap();
        parameters.not_before = time::OffsetDateTime::now_utc() - time::Duration::days(days);
        parameters.not_after = parameters.not_before + time::Duration::days(365);
        let key = rcgen::KeyPair::generate().unwrap();
        bundle.credentials.certificate_pem = parameters.signed_by(&key, &rcgen::Issuer::new(ca_parameters, ca_key)).unwrap().pem();
        bundle.credentials.key_pem = key.serialize_pem();
        bundle
    }
}

#[test]
fn dry_run_of_a_first_installation_writes_nothing() {
    let site = Site::new();
    let report = site.report(&site.bundle("n1"));
    assert!(report.is_first && report.changed && report.may_found && report.is_disabled, "{report:?}");
    assert!(!report.was_running && !report.needs_restart, "{report:?}");
    assert_eq!(Path::new(&report.data_dir), site.path("var/lib/concur").canonicalize().unwrap().join("n1"));
}

#[test]
fn bundle_with_the_same_contents_changes_nothing_whatever_its_date() {
    let site = Site::founded();
    let _node = site.start_node();
    let before = site.snapshot();

    let mut bundle = site.new_bundle("n1", BundleKind::Join);
    for serial in [bundle.manifest.serial, bundle.manifest.serial - 3_600_000] {
        bundle.manifest.serial = serial;
        let report = site.report(&bundle);
        assert!(report.was_running && !report.changed && !report.needs_restart, "{report:?}");
        assert_eq!(report.changes, [""; 0]);
        assert_eq!(site.snapshot(), before);
    }
}

#[test]
fn restart_is_needed_until_the_node_runs_with_the_settings() {
    let mut site = Site::founded();
    let node = site.start_node();
    site.edit_system(|text| text + SLOW_ELECTION);

    let first = site.report_new_bundle();
    assert!(first.changed && first.needs_restart, "{first:?}");
    assert_eq!(first.changes, [r#"timeouts.election changes from "1s" to "2s""#]);

    let repeated = site.report_new_bundle();
    assert!(!repeated.changed && repeated.needs_restart, "{repeated:?}");
    assert_eq!(repeated.changes, [r#"a restart changes timeouts.election from "1000 ms" to "2000 ms""#]);

    drop(node);
    let stopped = site.report_new_bundle();
    assert!(!stopped.was_running && !stopped.needs_restart, "{stopped:?}");

    let _node = site.start_node();
    assert!(!site.report_new_bundle().needs_restart);
}

#[test]
fn edit_that_is_undone_before_the_restart_needs_none() {
    let mut site = Site::founded();
    let _node = site.start_node();
    site.edit_system(|text| text + SLOW_ELECTION);
    site.report_new_bundle();

    site.edit_system(|text| text.replace(SLOW_ELECTION, ""));
    let report = site.report_new_bundle();
    assert!(report.changed && !report.needs_restart, "{report:?}");
}

#[test]
fn every_edit_is_listed_and_only_those_that_the_node_reads_need_a_restart() {
    let mut site = Site::founded();
    site.write("first-ca.pem", "");
    site.write("second-ca.pem", "");
    let client_ca = format!("[security.client]\ntrusted_ca_file = {:?}\n", site.path("first-ca.pem"));
    site.edit_system(|text| text.replace("[security.client]\n", &client_ca));
    site.report_new_bundle();

    let third_member = "[[members]]\nname = \"n3\"\npeer = \"127.0.0.1:3000\"\n[security.peer]";
    for (old, new, change, needs_restart) in [
        ("[system]", "# A comment.\n[system]", "none of its settings", false),
        ("[system]", "[system]\ncluster_token = \"secret\"", "system.cluster_token changes from (hidden) to (hidden)", false),
        ("[security.peer]", "[[namespace]]\nname = \"orders\"\n[security.peer]", "namespace.orders is added", false),
        ("name = \"n2\"", "name = \"n2\"\nclient = \"127.0.0.1:4000\"", "members.n2.client changes from", false),
        ("name = \"n1\"", "name = \"n1\"\nclient = \"127.0.0.1:4001\"", "members.n1.client changes from", true),
        ("[security.peer]", third_member, "members.n3 is added", true),
        ("first-ca.pem", "second-ca.pem", "security.client.trusted_ca_file changes from", true),
    ] {
        let _node = site.start_node();
        site.edit_system(|text| text.replace(old, new));
        let report = site.report_new_bundle();
        assert!(matches!(&report.changes[..], [only] if only.contains(change)), "{report:?}");
        assert_eq!(report.needs_restart, needs_restart, "{change}");
    }
}

#[test]
fn another_program_or_environment_needs_a_restart() {
    let site = Site::founded();
    let _node = site.start_node();
    let bundle = site.new_bundle("n1", BundleKind::Join);

    let upgraded = site.report_with(&bundle, true, "2");
    assert!(upgraded.needs_restart);
    assert_eq!(upgraded.changes, ["a restart changes the version from 1 to 2"]);

    site.write("etc/default/concur", "# Only the comments differ.\nCONCUR_NAME=n1\n");
    assert!(!site.report(&bundle).needs_restart);
    site.write("etc/default/concur", "CONCUR_NAME=n1\nCONCUR_LOG=debug\n");
    assert!(site.report(&bundle).needs_restart);
}

#[test]
fn running_node_without_a_record_needs_a_restart() {
    let site = Site::founded();

    // The record of an earlier start must not pass for that of the process.
    drop(site.start_node());
    let _data_lock = concur_store::FileLock::try_new(File::create(site.path("var/lib/concur/n1/lock")).unwrap()).unwrap();
    let report = site.report_new_bundle();
    assert!(report.was_running && report.needs_restart, "{report:?}");
}

#[test]
fn second_process_leaves_the_record_of_the_first() {
    let site = Site::founded();
    let _node = site.start_node();
    let installed = InstalledBundle::open(&site.path("etc/concur/bundle")).unwrap();
    assert!(installed.record_start("2").unwrap_err().to_string().contains("another process"));

    let report = site.report_new_bundle();
    assert!(report.was_running && !report.needs_restart, "{report:?}");
}

#[test]
fn waiting_node_restarts_only_for_another_right_to_found() {
    let site = Site::new();
    site.report(&site.bundle("n1"));
    let _node = site.start_node();

    let repeated = site.report(&site.new_bundle("n1", BundleKind::NewCluster));
    assert!(repeated.may_found && !repeated.changed && !repeated.needs_restart, "{repeated:?}");

    site.write("var/backups/monday/manifest", "");
    let restore = site.report(&site.new_bundle("n1", BundleKind::Restore(vec![site.path("var/backups/monday")])));
    assert!(restore.needs_restart && !restore.is_restoring, "{restore:?}");

    assert!(site.report_new_bundle().is_restoring);
    let joining = site.report_new_bundle();
    assert!(joining.needs_restart);
    assert_eq!(joining.changes, ["until a restart, the node may found an empty cluster"]);
}

#[test]
fn founding_bundle_that_changed_nothing_founds_no_second_cluster() {
    let site = Site::founded();
    drop(site.start_node());
    let founding = site.new_bundle("n1", BundleKind::NewCluster);
    assert!(!site.report(&founding).changed);

    fs::remove_dir_all(site.path("var/lib/concur/n1")).unwrap();
    let report = site.report(&founding);
    assert!(!report.may_found);
    assert!(report.warnings[0].contains("installed here before"), "{:?}", report.warnings);
}

#[test]
fn repetition_writes_what_an_interrupted_installation_left_out() {
    let site = Site::new();
    let bundle = site.bundle("n1");
    site.report(&bundle);

    // A directory in the place of the password ends the installation just before that file.
    let installer_options = InstallOptions::default();
    let destination = site.destination();
    let installer = Installer::new(&bundle, site.deployment.system(), &destination, &installer_options);
    let update = installer.plan_update(Some(&InstalledBundle::open(&installer.directory).unwrap()));
    fs::remove_file(&installer.data.password_file).unwrap();
    fs::create_dir(&installer.data.password_file).unwrap();
    installer.write(&update).unwrap_err();
    fs::remove_dir(&installer.data.password_file).unwrap();
    assert!(site.install(&bundle).unwrap().bundle.may_found());

    for file in ["etc/concur/bundle/ca.pem", "etc/concur/bundle/node.pem", "etc/systemd/system/concur.service.d/bundle.conf"] {
        fs::remove_file(site.path(file)).unwrap();
        assert!(site.report(&bundle).changed, "{file}");
        assert!(site.path(file).exists(), "{file}");
    }
}

#[test]
fn outdated_secrets_keep_the_newer_certificate_unless_it_lacks_a_name() {
    let site = Site::founded();
    let _node = site.start_node();
    let current = site.report_new_bundle().certificate_fingerprint;

    let kept = site.report(&site.bundle_issued_earlier(30, &["127.0.0.1"]));
    assert!(!kept.changed && kept.warnings[0].contains("keeps its certificate"), "{kept:?}");
    assert_eq!(kept.certificate_fingerprint, current);

    let replaced = site.report(&site.bundle_issued_earlier(30, &["127.0.0.1", "balancer.internal"]));
    assert!(replaced.changed && !replaced.needs_restart, "{replaced:?}");
    assert_ne!(replaced.certificate_fingerprint, current);

    let renewed = site.report_new_bundle();
    assert_eq!(renewed.changes[1..], ["the certificate loses the name balancer.internal"]);

    let mut next_phase = site.bundle_issued_earlier(30, &["127.0.0.1"]);
    next_phase.manifest.ca_serial += 1;
    assert_ne!(site.report(&next_phase).certificate_fingerprint, current);
}

#[test]
fn older_bundle_undoes_no_setting_unless_the_installed_one_is_from_the_future() {
    let mut site = Site::founded();
    let older = site.new_bundle("n1", BundleKind::Join);
    site.edit_system(|text| text + SLOW_ELECTION);
    site.report_new_bundle();
    site.assert_refused(&older, r#"timeouts.election changes from "2s" to "1s""#);

    let mut misdated = older;
    misdated.manifest.serial += 24 * 3_600_000;
    site.report(&misdated);
    assert!(site.report_new_bundle().changed);
}

#[test]
fn region_may_be_added_but_not_changed() {
    let mut site = Site::new();
    site.report(&site.bundle("n1"));
    let owner = Owner { cluster: 1, node: 1, name: "n1".into(), incarnation: 1, salt: 1, feature_level: 1 };
    let mut data = DataDir::open(site.path("var/lib/concur/n1"), &owner).unwrap();

    site.edit_system(|text| text.replace("[[members]]\n", "[[members]]\nregion = \"tokyo\"\n"));
    site.report_new_bundle();
    data.set_marker(REGION_MARKER, "tokyo").unwrap();
    site.report_new_bundle();

    site.edit_system(|text| text.replace("tokyo", "paris"));
    site.assert_refused(&site.new_bundle("n1", BundleKind::Join), "Write `region = \"tokyo\"`");
}

#[test]
fn client_ca_is_installed_with_a_notice_that_lasts_until_the_restart() {
    let mut site = Site::founded();
    let node = site.start_node();
    let client_ca = "[security.client]\ntrusted_ca_file = \"/etc/concur/bundle/client-ca.pem\"\n";
    site.edit_system(|text| text.replace("[security.client]\n", client_ca));

    let bundle = site.new_bundle("n1", BundleKind::Join);
    for _ in 0..2 {
        let report = site.report(&bundle);
        assert!(report.needs_restart && report.client_lockout.is_some(), "{report:?}");
    }
    assert_eq!(fs::read_to_string(site.path("etc/concur/bundle/client-ca.pem")).ok(), bundle.client_trusted_pem);

    drop(node);
    let _node = site.start_node();
    assert_eq!(site.report(&bundle).client_lockout, None);
}

#[test]
fn machine_shows_that_it_was_a_member_after_the_loss_of_its_data() {
    let site = Site::new();
    let founding = site.bundle("n1");
    let was_member = || site.report_with(&site.new_bundle("n1", BundleKind::Join), true, "1").was_member;
    assert!(!was_member());
    site.install(&founding).unwrap();
    assert!(!was_member(), "its founding was only interrupted");

    site.write_data("var/lib/concur/n1");
    drop(site.start_node());
    fs::remove_dir_all(site.path("var/lib/concur")).unwrap();
    assert!(was_member());
}

#[test]
fn report_has_the_cluster_of_the_data_and_an_earlier_retirement() {
    let mut site = Site::new();
    site.install(&site.bundle("n1")).unwrap();
    let owner = Owner { cluster: 0xc1, node: 1, name: "n1".into(), incarnation: 1, salt: 1, feature_level: 1 };
    drop(DataDir::open(site.path("var/lib/concur/n1"), &owner).unwrap());
    let report = site.report_new_bundle();
    assert_eq!((report.cluster_id.as_deref(), report.is_retired), (Some("00000000000000c1"), false));

    site.edit_system(|text| text.replace("\"n1\"", "\"n3\""));
    site.install(&site.deployment.derive_bundle(&site.bundle("n1").manifest.node, &BundleKind::Join).unwrap()).unwrap();
    site.edit_system(|text| text.replace("\"n3\"", "\"n1\""));
    assert!(site.report_new_bundle().is_retired);
    assert!(!site.report_new_bundle().is_retired);
}

#[test]
fn failed_start_quotes_the_last_error_of_the_log() {
    let log = "error: an earlier fault\nerror: expected a duration\nconcur.service: Failed with result 'exit-code'.\n";
    assert_eq!(service::start_error(log).to_string(), "the node did not start again: expected a duration");
    assert!(service::start_error("").to_string().contains("journalctl"));
}

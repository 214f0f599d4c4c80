mod comparison;

use super::*;
use crate::bundle::FOUNDING_AGE_MAX;
use crate::{BundleKind, Deployment, InitOptions};
use concur::ServeOptions;
use std::os::unix::fs::MetadataExt;
use tempfile::TempDir;

/// A deployment of the nodes n1 and n2, and a machine with the package.
struct Site {
    root: TempDir,
    deployment: Deployment,
}

impl Site {
    fn new() -> Self {
        Self::with_hosts(&["127.0.0.1", "127.0.0.1"])
    }

    fn with_hosts(hosts: &[&str]) -> Self {
        let root = tempfile::tempdir().unwrap();
        let options = InitOptions { hosts: hosts.iter().map(|host| host.to_string()).collect(), ..InitOptions::default() };
        let deployment = crate::init(&root.path().join("prod"), &options).unwrap();

        let site = Self { root, deployment };
        site.write("etc/default/concur", include_str!("../../../../../packaging/debian/environment"));
        site.write("etc/concur/cluster.toml", include_str!("../../../../../packaging/debian/cluster.toml"));
        site
    }

    fn path(&self, name: &str) -> PathBuf {
        self.root.path().join(name)
    }

    fn write(&self, name: &str, text: &str) {
        fs::create_dir_all(self.path(name).parent().unwrap()).unwrap();
        fs::write(self.path(name), text).unwrap();
    }

    fn write_data(&self, directory: &str) {
        self.write(&format!("{directory}/identity"), "");
        self.write(&format!("{directory}/log/0.wal"), "");
    }

    fn edit_system(&mut self, edit: impl FnOnce(String) -> String) {
        self.write("prod/system.toml", &edit(fs::read_to_string(self.path("prod/system.toml")).unwrap()));
        self.deployment = Deployment::open(&self.path("prod")).unwrap();
    }

    fn bundle(&self, node: &str) -> Bundle {
        Bundle::open(&self.deployment.bundle_path(node)).unwrap()
    }

    fn new_bundle(&self, node: &str, kind: BundleKind) -> Bundle {
        // Bundles are ordered by the clock's milliseconds.
        std::thread::sleep(Duration::from_millis(2));
        self.deployment.write_bundles(&[], &kind, None).unwrap();
        self.bundle(node)
    }

    fn install(&self, bundle: &Bundle) -> Result<Installation, Error> {
        install(bundle, &self.destination())
    }

    fn destination(&self) -> Destination {
        let owner = fs::metadata(self.root.path()).unwrap();
        Destination::Service(Service { root: self.root.path().into(), uid: owner.uid(), gid: owner.gid() })
    }

    /// Records a start, as `concur serve` of version 1 does.
    fn start_node(&self) -> crate::RunningNode {
        let installed = InstalledBundle::open(&self.path("etc/concur/bundle")).unwrap();
        installed.record_membership().unwrap();
        installed.record_start_with("1", &self.path("etc/default/concur")).unwrap()
    }

    #[track_caller]
    fn assert_refused(&self, bundle: &Bundle, expected: &str) {
        let installed = || fs::read(self.path("etc/concur/bundle/bundle.toml")).ok();
        let before = installed();
        let error = self.install(bundle).unwrap_err().to_string();
        assert!(error.contains(expected), "{error}");
        assert_eq!(installed(), before);
        assert_eq!(self.path("etc/concur/bundle").exists(), before.is_some());
    }
}

fn serve_options(bundle: &InstalledBundle) -> ServeOptions {
    let mut options = ServeOptions::default();
    bundle.configure_options(&mut options);
    options
}

#[test]
fn service_gets_a_drop_in_and_an_absolute_data_directory() {
    let site = Site::new();
    let installation = site.install(&site.bundle("n2")).unwrap();

    let options = serve_options(&installation.bundle);
    assert_eq!(options.data_dir, Some(site.path("var/lib/concur").canonicalize().unwrap().join("n2")));
    assert!(options.new_cluster && !options.joins);
    let list = options.node_list.unwrap();
    assert_eq!(fs::read(list.root_password_file.unwrap()).unwrap(), fs::read(site.path("prod/secrets/root-password")).unwrap());

    let drop_in = fs::read_to_string(site.path("etc/systemd/system/concur.service.d/bundle.conf")).unwrap();
    assert!(drop_in.contains("\nUnsetEnvironment=CONCUR_NAME CONCUR_CONFIG\n"), "{drop_in}");
    assert_eq!(fs::metadata(site.path("etc/concur/bundle/node.pem")).unwrap().mode() & 0o777, 0o600);
    assert_eq!(fs::metadata(site.path("etc/concur/bundle/ca.pem")).unwrap().mode() & 0o777, 0o644);
}

#[test]
fn damage_is_refused_or_changes_nothing() {
    let site = Site::new();
    let bytes = fs::read(site.deployment.bundle_path("n1")).unwrap();

    // Padding carries no content, so damage to it may pass.
    let mut refusals = 0;
    for position in (0..bytes.len()).step_by(97) {
        let mut flipped = bytes.clone();
        flipped[position] ^= 1;
        for damaged in [&flipped[..], &bytes[..position]] {
            match Bundle::read(damaged) {
                Ok(bundle) => assert_eq!(bundle.encode().unwrap(), bytes, "at {position}"),
                Err(_) => refusals += 1,
            }
        }
    }
    assert!(refusals > bytes.len() / 97);
    assert!(Bundle::read(std::io::repeat(0)).unwrap_err().to_string().contains("larger than 8 MiB"));
}

#[test]
fn invalid_name_or_key_is_refused_although_the_checksums_match() {
    let site = Site::new();
    let mut bundle = site.bundle("n1");
    bundle.credentials.key_pem = site.bundle("n2").credentials.key_pem;
    site.assert_refused(&bundle, "key");

    bundle.manifest.node.name = "../n1".into();
    assert!(Bundle::read(&bundle.encode().unwrap()[..]).unwrap_err().to_string().contains("damaged"));
}

#[test]
fn only_a_newer_bundle_of_the_same_node_replaces_one() {
    let site = Site::new();
    let first = site.bundle("n1");
    site.install(&site.new_bundle("n1", BundleKind::Join)).unwrap();

    site.assert_refused(&first, "older");
    site.assert_refused(&site.bundle("n2"), "belongs to n1");
    site.assert_refused(&Site::new().bundle("n1"), "another cluster");
}

#[test]
fn first_installation_is_refused_only_on_another_nodes_machine() {
    // A machine that may bind any address is every node's.
    if std::net::UdpSocket::bind("198.51.100.77:0").is_ok() {
        return;
    }
    let site = Site::with_hosts(&["127.0.0.1", "198.51.100.77"]);
    site.assert_refused(&site.bundle("n2"), "this machine is n1");

    let site = Site::with_hosts(&["198.51.100.77"]);
    assert!(site.install(&site.bundle("n1")).unwrap().warnings[0].contains("neither this machine's name nor its address"));
}

#[test]
fn bundle_never_hides_or_takes_over_other_data() {
    let site = Site::new();
    let bundle = site.bundle("n2");
    for directory in ["var/lib/concur/n1", "var/lib/concur/n2", "var/lib/concur/n2.concur", "var/lib/concur", "var/lib/concur/data/n2"] {
        site.write_data(directory);
        site.assert_refused(&bundle, &format!("{directory} has "));
        fs::remove_dir_all(site.path("var/lib/concur")).unwrap();
    }

    site.write("etc/concur/cluster.toml", "[system]\ndata_dir = \"/srv/concur\"\n");
    site.write_data("srv/concur/n1");
    site.assert_refused(&bundle, "srv/concur/n1 has ");

    for line in ["CONCUR_NODES=a,b,c", " CONCUR_NAME=\"db1\"", "CONCUR_CONFIG=/etc/concur/tls.toml"] {
        site.write("etc/default/concur", line);
        site.assert_refused(&bundle, "set up for a cluster without a bundle");
    }

    let error = install(&bundle, &Destination::Directory(site.path("prod"))).unwrap_err();
    assert!(error.to_string().contains("would overwrite"), "{error}");
}

#[test]
fn nodes_own_disk_is_accepted_on_a_new_machine() {
    let site = Site::new();
    let installed = site.install(&site.bundle("n1")).unwrap().bundle;

    // The disk is replaced first.
    fs::remove_dir_all(site.path("var/lib/concur")).unwrap();
    site.write_data("var/lib/concur/n1");
    installed.record_membership().unwrap();
    fs::remove_dir_all(site.path("etc/concur/bundle")).unwrap();

    site.assert_refused(&Site::new().bundle("n1"), "not this bundle's");
    assert!(site.install(&site.bundle("n1")).unwrap().bundle.has_data());
}

#[test]
fn used_password_returns_only_with_a_new_founding_bundle() {
    let site = Site::new();
    let founding = site.bundle("n1");
    let installed = site.install(&founding).unwrap().bundle;
    installed.record_membership().unwrap();
    assert!(installed.may_found());

    site.write_data("var/lib/concur/n1");
    installed.record_membership().unwrap();
    fs::remove_dir_all(installed.data_dir()).unwrap();
    assert!(serve_options(&site.install(&founding).unwrap().bundle).joins);

    assert!(site.install(&site.new_bundle("n1", BundleKind::NewCluster)).unwrap().bundle.may_found());
    let renewal = site.install(&site.new_bundle("n1", BundleKind::Join)).unwrap();
    assert!(renewal.needs_restart);
    assert!(serve_options(&renewal.bundle).joins);
    assert!(!site.path("var/lib/concur/n1.root-password").exists());
}

#[test]
fn restore_needs_a_backup_that_the_service_can_read() {
    let site = Site::new();
    let restore = |name: &str| site.new_bundle("n1", BundleKind::Restore(vec![site.path(name)]));
    site.assert_refused(&restore("var/backups/monday"), "not on this machine");

    site.write("home/monday/manifest", "");
    site.assert_refused(&restore("home/monday"), "cannot see /home");

    site.write("var/backups/monday/manifest", "");
    let installed = site.install(&restore("var/backups/monday")).unwrap().bundle;
    let list = serve_options(&installed).node_list.unwrap();
    assert_eq!(list.backups, [site.path("var/backups/monday")]);
    assert_eq!(list.strict_access, None, "the backup's own setting must apply");

    let error = site.deployment.write_bundles(&[], &BundleKind::Restore(vec!["monday".into()]), None).unwrap_err();
    assert!(error.to_string().contains("absolute path"), "{error}");
}

#[test]
fn changed_list_needs_a_restart_and_a_removed_node_gets_a_retiring_bundle() {
    let mut site = Site::new();
    site.install(&site.bundle("n1")).unwrap();
    site.write_data("var/lib/concur/n1");
    let _node = site.start_node();

    site.edit_system(|text| text + "\n[[namespace]]\nname = \"orders\"\n");
    assert!(!site.deployment.bundles().unwrap()[0].is_current);
    assert!(!site.install(&site.new_bundle("n1", BundleKind::Join)).unwrap().needs_restart);

    site.edit_system(|text| text.replace("\"n1\"", "\"n3\""));
    assert_eq!(site.deployment.write_bundles(&[], &BundleKind::Join, None).unwrap(), ["n3", "n2"]);
    assert_eq!(site.deployment.write_retiring_bundles().unwrap(), ["n1"]);
    assert_eq!(site.bundle("n1").system_toml, site.bundle("n2").system_toml);
    assert!(site.install(&site.bundle("n1")).unwrap().needs_restart);

    let error = site.deployment.write_bundle("n4").unwrap_err();
    assert!(error.to_string().contains("choose among n3, n2"), "{error}");
}

#[test]
fn old_founding_bundle_can_only_join() {
    let site = Site::new();
    let mut bundle = site.bundle("n1");
    let mut installed = site.install(&bundle).unwrap().bundle;
    bundle.manifest.serial -= FOUNDING_AGE_MAX.as_millis() as i64 + 1000;

    // A machine's image keeps an installed bundle for as long as a script keeps the file.
    installed.manifest.serial = bundle.manifest.serial;
    assert!(serve_options(&installed).joins);
    fs::remove_dir_all(site.path("etc/concur/bundle")).unwrap();

    let installation = site.install(&bundle).unwrap();
    assert!(serve_options(&installation.bundle).joins);
    assert!(installation.warnings[0].contains("older than seven days"), "{:?}", installation.warnings);
}

#[test]
fn bundle_that_names_a_missing_ca_is_refused() {
    let mut site = Site::new();
    let client_ca = format!("[security.client]\ntrusted_ca_file = {:?}\n", site.path("client-ca.pem"));
    site.edit_system(|text| text.replace("[security.client]\n", &client_ca));
    let bundle = site.new_bundle("n1", BundleKind::Join);
    site.assert_refused(&bundle, "client-ca.pem, which is not on this machine");

    site.write("client-ca.pem", &bundle.trusted_pem);
    site.install(&bundle).unwrap();
}

#[test]
fn profile_follows_the_members_and_keeps_the_operators_endpoints() {
    let mut site = Site::with_hosts(&["db1.internal", "db2.internal"]);
    let profile = fs::read_to_string(site.path("prod/client.toml")).unwrap();
    site.write("prod/client.toml", &profile.replace("endpoints = [", "endpoints = [\"https://balancer.internal:2379\", "));

    site.edit_system(|text| text.replace("db2", "db3"));
    site.new_bundle("db1", BundleKind::Join);
    let endpoints = concur_client::Profile::load(site.deployment.profile_path()).unwrap().endpoints;
    assert_eq!(endpoints, ["balancer", "db1", "db3"].map(|host| format!("https://{host}.internal:2379")));
}

#[test]
fn outdated_copy_of_the_directory_cannot_undo_a_rotation() {
    let site = Site::new();
    let mut outdated = site.bundle("n1");
    crate::rotation::replace_ca(&site.deployment, None).unwrap();
    site.install(&site.bundle("n1")).unwrap();

    // The copy has written this bundle after the rotation.
    outdated.manifest.serial = i64::MAX;
    site.assert_refused(&outdated, "would undo a rotation");
}

#[test]
fn added_region_needs_a_restart() {
    let mut site = Site::new();
    site.install(&site.new_bundle("n1", BundleKind::Join)).unwrap();

    site.edit_system(|text| text.replace("[[members]]\n", "[[members]]\nregion = \"tokyo\"\n"));
    assert!(site.install(&site.new_bundle("n1", BundleKind::Join)).unwrap().needs_restart);
}

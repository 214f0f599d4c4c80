//! The Debian package's maintainer scripts, run below a scratch root.

use concur_testkit::CommandExt;
use std::fs;
use std::process::Command;

/// Runs `postinst`, and returns the retention that it sets.
fn configure(previous_version: &str, has_data: bool, settings: Option<&str>) -> Option<String> {
    let root = concur_testkit::TempDir::new("postinst");
    fs::create_dir_all(root.join("usr/share/concur")).unwrap();
    fs::write(root.join("usr/share/concur/environment"), include_str!("../../packaging/debian/environment")).unwrap();
    if let Some(settings) = settings {
        fs::create_dir_all(root.join("etc/default")).unwrap();
        fs::write(root.join("etc/default/concur"), settings).unwrap();
    }
    fs::create_dir_all(root.join(if has_data { "var/lib/concur/n1" } else { "var/lib/concur/lost+found" })).unwrap();

    // The user seems to exist, so that the script does not add one to this machine.
    let script = concat!("getent() { :; }\n", include_str!("../../packaging/debian/postinst"));
    let status = Command::new("sh").args(["-c", script, "postinst", "configure", previous_version]).env("DPKG_ROOT", &*root).status();
    assert!(status.unwrap().success());
    let settings = fs::read_to_string(root.join("etc/default/concur")).unwrap();
    settings.lines().find_map(|line| line.strip_prefix("CONCUR_AUTO_COMPACTION_RETENTION=")).map(str::to_owned)
}

#[test]
fn only_a_first_installation_without_data_sets_a_retention() {
    assert_eq!(configure("", false, None).as_deref(), Some("1h"));
    assert_eq!(configure("", true, None), None);
    for previous_version in ["0.1.0", ""] {
        assert_eq!(configure(previous_version, false, Some("CONCUR_NODES=a,b,c\n")), None);
    }

    // An upgrade replaces the unit.
    assert!(!include_str!("../../packaging/debian/concur.service").to_lowercase().contains("compaction"));
}

/// needrestart evaluates its files as Perl, which every Debian system has.
#[test]
fn needrestart_leaves_only_the_packages_services_alone() {
    let query =
        r"print join ' ', grep { my $unit = $_; grep { $unit =~ $_ && !$nrconf{override_rc}{$_} } keys %{$nrconf{override_rc}} } @ARGV";
    let script = format!("{}{query}", include_str!("../../packaging/debian/needrestart.conf"));
    let units = ["concur.service", "concur-backup.service", "concurrent.service"];
    assert_eq!(Command::new("perl").args(["-e", &script]).args(units).assert_success(), "concur.service concur-backup.service");
}

//! The Debian package's maintainer scripts, run below a scratch root.

use std::fs;
use std::process::Command;

/// Runs `postinst`, and returns the retention's file.
fn configure(previous_version: &str, has_data: bool) -> Option<String> {
    let root = concur_testkit::TempDir::new("postinst");
    fs::create_dir_all(root.join("etc/concur")).unwrap();
    fs::create_dir_all(root.join(if has_data { "var/lib/concur/n1" } else { "var/lib/concur" })).unwrap();

    // The user seems to exist, so that the script does not add one to this machine.
    let script = concat!("getent() { :; }\n", include_str!("../../packaging/debian/postinst"));
    let status = Command::new("sh").args(["-c", script, "postinst", "configure", previous_version]).env("DPKG_ROOT", &*root).status();
    assert!(status.unwrap().success());
    fs::read_to_string(root.join("etc/concur/retention")).ok()
}

#[test]
fn only_a_first_installation_without_data_sets_a_retention() {
    assert_eq!(configure("", false).as_deref(), Some("CONCUR_AUTO_COMPACTION_RETENTION=1h\n"));
    assert_eq!([configure("0.1.0", true), configure("0.1.0", false), configure("", true)], [None, None, None]);

    // An upgrade replaces these files.
    let (unit, environment) = (include_str!("../../packaging/debian/concur.service"), include_str!("../../packaging/debian/environment"));
    let mut settings = unit.lines().chain(environment.lines()).filter(|line| !line.starts_with('#'));
    assert!(!settings.any(|line| line.to_lowercase().contains("compaction")));
    assert!(unit.contains("EnvironmentFile=-/etc/concur/retention"));
}

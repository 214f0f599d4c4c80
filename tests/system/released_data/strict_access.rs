//! A released cluster with strict access, and its encrypted backup. `tests/released/record_data.py` lists their contents.

use super::{FixedPorts, MEMBERS, cluster_on_free_ports, release_subdirs, sorted_dir_entries, start_members, unpack, unpack_into};
use concur_testkit::{Cluster, CommandExt, StartMode, text};

const PORTS: FixedPorts = FixedPorts { base: 19410 };

#[test]
#[ignore = "needs the ports 19411 to 19423; `cargo xtask ci` runs it"]
fn released_cluster_still_enforces_strict_access() {
    let _ports = PORTS.lock();
    for data in release_subdirs("strict-access", 2) {
        // Without `--strict-access`, the setting can only come from the data.
        let mut cluster = PORTS.cluster().with_start_mode(StartMode::NodeList).with_root_password();
        unpack_into(&cluster, &data.join("nodes.txz"));

        cluster.start(1);
        cluster.cli_at(&[1]).retry_until("get hello --level eventual --timeout 3s", |output| {
            assert!(!output.status.success(), "n1 served data before it reached the directory's quorum");
            text(&output.stderr).contains("serves no data")
        });

        cluster.start(2);
        cluster.start(3);
        cluster.wait_until_ready(MEMBERS);
        assert_contents_and_strict_access(&cluster);
    }
}

#[test]
#[ignore = "needs age; `cargo xtask ci` runs it"]
fn released_encrypted_backup_is_restored_with_strict_access() {
    for data in release_subdirs("strict-access", 2) {
        let cluster = cluster_on_free_ports().with_root_password();
        unpack(data.join("encrypted-backup.txz").to_str().unwrap(), cluster.dir());

        cluster.cli().run("backup verify backups/latest --identity key.txt");

        let backup = sorted_dir_entries(&cluster.dir().join("backups")).remove(0);
        cluster.restore_command(1, "backup restore").arg(&backup).assert_fails_with(3, &["--identity"]);
        for i in MEMBERS {
            cluster.assert_success(cluster.restore_command(i, "backup restore --identity key.txt").arg(&backup));
        }
        assert_contents_and_strict_access(&start_members(cluster));
    }
}

fn assert_contents_and_strict_access(cluster: &Cluster) {
    for i in MEMBERS {
        let root = cluster.cli_at(&[i]);
        assert_eq!(root.retry("get '' --prefix"), "KEY    VALUE\nhello  world\n");
        assert_eq!(root.retry("get '' --prefix -n orders"), "KEY      VALUE\norder/1  tea\norder/2  coffee\n");

        // Only ann may connect. Without strict access, the tree would admit anyone.
        let anonymous = root.anonymous();
        assert_eq!(anonymous.retry("tree get /config -n app --user ann:pw").trim(), "blue");
        anonymous.command("tree get /config -n app --user bob:pw").assert_fails_with(3, &["permission denied"]);
        anonymous.command("tree get /config -n app").assert_fails_with(3, &["user name is empty"]);
    }

    let root = cluster.cli();
    assert!(root.retry("operator list --user nightly:moon").contains("nightly"));
    assert_eq!(root.json("auth strict")["grace_seconds"], 3600);
    root.retry("put order/3 water -n orders");
}

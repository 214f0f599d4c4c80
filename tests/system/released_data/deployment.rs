//! A released deployment directory, with the installed bundle and the data of its only node. `tests/released/record_data.py` writes it.
//!
//! Its certificates are valid for a thousand years, and its first bundle is too old to found a cluster. So the date does not matter.

use super::{release_subdirs, unpack};
use crate::{cluster, concur};
use concur_testkit::{Cluster, CommandExt, text};
use serde_json::Value;
use std::fs;
use std::path::Path;
use std::process::Command;

const RELEASED_CLIENT_ADDRESS: &str = "127.0.0.1:19471";
const RELEASED_PEER_ADDRESS: &str = "127.0.0.1:19472";

#[test]
fn released_bundle_is_current_and_installs() {
    for data in release_subdirs("deployment", 1) {
        let cluster = unpack_deployment(&data);

        let bundles = command(&cluster, "bundle list prod").json_output();
        assert_eq!(bundles[0]["state"], "current");
        assert_eq!(bundles[0]["kind"], "new-cluster");

        command(&cluster, "bundle install prod/bundles/n1.tar --dir fresh").assert_success();
        for file in ["system.toml", "ca.pem", "node.pem"] {
            let read = |directory: &str| fs::read_to_string(cluster.dir().join(directory).join(file)).unwrap();
            assert_eq!(read("fresh"), read("prod/nodes/n1"), "{file}");
        }
        assert!(!cluster.dir().join("fresh/data/n1.root-password").exists(), "an old bundle must not found a cluster");
    }
}

#[test]
fn released_installation_serves_its_data_and_takes_a_renewed_certificate() {
    for data in release_subdirs("deployment", 1) {
        let mut cluster = unpack_deployment(&data);
        move_to_free_ports(&cluster);

        let mut serve = command(&cluster, "serve --bundle prod/nodes/n1 --log-segment-bytes 1MiB");
        cluster.spawn(0, &mut serve);
        cluster.wait_until_ready([0]);
        assert_eq!(retry_with_profile(&cluster, "get hello --value-only").trim(), "world");
        assert_eq!(retry_with_profile(&cluster, "diff prod/system.toml"), "The cluster matches the file.\n");

        let anonymous_read = format!("get hello --endpoints {} --cacert prod/ca.pem --timeout 60s", cluster.client_address(0));
        command(&cluster, &anonymous_read).assert_fails_with(3, &["needs a login"]);

        // The released CA's key signs the new certificate, and the released installation accepts the new bundle as its successor.
        let released_fingerprint = presented_fingerprint(&cluster);
        command(&cluster, "cert renew prod").assert_success();
        command(&cluster, "bundle install prod/bundles/n1.tar --dir prod/nodes/n1").assert_success();
        cluster.wait_for("the renewed certificate", || (presented_fingerprint(&cluster) != released_fingerprint).then_some(()));

        retry_with_profile(&cluster, "put hello again");
        assert_eq!(retry_with_profile(&cluster, "get hello --value-only").trim(), "again");
    }
}

/// The cluster provides only the directory, the free ports and the log.
fn unpack_deployment(data: &Path) -> Cluster {
    let cluster = cluster("released-deployment", 1);
    unpack(data.join("prod.txz").to_str().unwrap(), cluster.dir());
    cluster
}

fn move_to_free_ports(cluster: &Cluster) {
    for file in ["prod/system.toml", "prod/client.toml", "prod/nodes/n1/system.toml"] {
        let path = cluster.dir().join(file);
        let mut contents = fs::read_to_string(&path).unwrap();
        contents = contents.replace(RELEASED_CLIENT_ADDRESS, cluster.client_address(0));
        contents = contents.replace(RELEASED_PEER_ADDRESS, cluster.peer_address(0));
        fs::write(path, contents).unwrap();
    }
}

fn presented_fingerprint(cluster: &Cluster) -> String {
    let nodes: Value = serde_json::from_str(&retry_with_profile(cluster, "cert list -o json")).unwrap();
    nodes[0]["loaded"][0]["presented"]["fingerprint"].as_str().unwrap().to_owned()
}

fn retry_with_profile(cluster: &Cluster, line: &str) -> String {
    let run = || command(cluster, line).args(["--client-profile", "prod/client.toml"]).output().unwrap();
    let attempt = || {
        let output = run();
        output.status.success().then(|| text(&output.stdout))
    };
    concur_testkit::wait_for(|| format!("`{line}`: {:?}\n{}", run(), cluster.log_tails()), attempt)
}

/// Unlike [`Cluster::cli`], it sets no endpoints, so that those of the profile count.
fn command(cluster: &Cluster, line: &str) -> Command {
    let mut command = concur();
    command.args(line.split(' ')).current_dir(&**cluster.dir());
    command
}

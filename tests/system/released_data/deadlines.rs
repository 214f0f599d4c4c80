//! A released cluster with a pending erasure, and keys with a TTL. `tests/released/record_data.py` lists its contents.
//!
//! The erasure's deadline passed years before the release. A TTL counts group time, which passes only with a quorum. So the date does not
//! matter for either.

use super::{MEMBERS, cluster_on_free_ports, release_subdirs, start_members, unpack_into};
use crate::files_contain;
use concur_testkit::{Cluster, StartMode, text};
use serde_json::{Value, json};
use std::fs;
use std::path::Path;

const ERASED_VALUE: &str = "erased-diagnosis";
/// The revision at which `patients` had that value.
const REVISION_BEFORE_ERASURE: u64 = 3;
/// The last released revision of `sessions`, which has all three keys.
const REVISION_BEFORE_EXPIRY: u64 = 4;
const LONG_TTL_SECONDS: u64 = 3600;

#[test]
fn released_pending_erasure_completes() {
    for data in release_subdirs("deadlines", 1) {
        let released_receipt: Value = serde_json::from_slice(&fs::read(data.join("receipt.json")).unwrap()).unwrap();
        assert_eq!(released_receipt["remaining"][0]["kind"], "history", "the erasure must wait for its purge");

        let cluster = unpack_cluster(&data);
        for i in MEMBERS {
            assert!(files_contain(&cluster.data_dir(i), ERASED_VALUE), "the released files of n{i} lack the value");
        }

        // The command fails for as long as a copy remains.
        let cluster = start_members(cluster);
        let cli = cluster.cli();
        let id = released_receipt["id"].as_str().unwrap();
        let receipt: Value = serde_json::from_str(&cli.retry(&format!("audit receipt {id} -o json"))).unwrap();
        assert_eq!(receipt["complete"], true);
        assert_eq!(receipt["remaining"], json!([]));
        assert_eq!(receipt["namespaces"], released_receipt["namespaces"]);
        assert_eq!(receipt["time"], released_receipt["time"]);

        for i in MEMBERS {
            assert!(!files_contain(&cluster.data_dir(i), ERASED_VALUE), "the files of n{i} still have the value");
        }
        assert_eq!(cli.retry("get '' --prefix -n patients"), "KEY        VALUE\npatient/1  kept-diagnosis\n");
        let past_read = format!("get patient/2 --revision {REVISION_BEFORE_ERASURE} -n patients");
        cli.retry_until(&past_read, |output| {
            assert!(!output.status.success(), "the history is still readable");
            text(&output.stderr).contains("has been compacted")
        });
    }
}

#[test]
fn released_keys_keep_their_ttls() {
    for data in release_subdirs("deadlines", 1) {
        let cluster = start_members(unpack_cluster(&data));
        let cli = cluster.cli();

        let released_keys = cli.retry(&format!("get '' --prefix --revision {REVISION_BEFORE_EXPIRY} -n sessions"));
        assert_eq!(released_keys, "KEY        VALUE\nlong       value\npermanent  value\nshort      value\n");

        cli.retry_until("get short --count-only -n sessions", |output| text(&output.stdout).trim() == "0");
        assert_eq!(cli.retry("get '' --prefix -n sessions"), "KEY        VALUE\nlong       value\npermanent  value\n");

        let long = cli.json("get long -n sessions");
        let lease_id = long["kvs"][0]["lease"].as_str().unwrap();
        let lease = cli.json(&format!("lease timetolive {lease_id} --keys -n sessions"));
        assert_eq!(lease["keys"], json!(["long"]));
        assert_eq!(lease["granted_seconds"], LONG_TTL_SECONDS);
        let remaining_seconds = lease["seconds"].as_u64().unwrap();
        assert!((LONG_TTL_SECONDS / 2..=LONG_TTL_SECONDS).contains(&remaining_seconds), "{lease}");
    }
}

/// The nodes of a list may move to other addresses together, so they need no fixed ports.
fn unpack_cluster(data: &Path) -> Cluster {
    let cluster = cluster_on_free_ports().with_start_mode(StartMode::NodeList);
    unpack_into(&cluster, &data.join("nodes.txz"));
    cluster
}

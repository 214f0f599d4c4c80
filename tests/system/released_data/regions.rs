//! A released cluster that has lost one of its two regions, with zones and local reads. `tests/released/record_data.py` lists its contents.

use super::{FixedPorts, release_subdirs, unpack_into};
use concur_testkit::{Cluster, StartMode, text};
use serde_json::json;

const PORTS: FixedPorts = FixedPorts { base: 19480 };
const OSAKA: [usize; 2] = [1, 2];
const THIRD_SITE: usize = 3;
const TOKYO: [usize; 2] = [4, 5];
const RELEASED_ORDERS: &str = "KEY      VALUE\norder/1  in-both-regions\norder/2  only-in-osaka\n";

#[test]
#[ignore = "needs the ports 19481 to 19495; `cargo xtask ci` runs it"]
fn released_region_serves_alone_until_the_other_returns() {
    let _ports = PORTS.lock();
    for data in release_subdirs("regions", 1) {
        let zones = ["", "hall-a", "hall-b", "seoul", "ap-northeast-1a", "ap-northeast-1c"];
        let mut cluster = PORTS.cluster().with_start_mode(StartMode::NodeList).with_regions(&zones);
        cluster.set_initial_members(1..=5);
        unpack_into(&cluster, &data.join("nodes.txz"));

        for node in OSAKA.into_iter().chain([THIRD_SITE]) {
            cluster.start(node);
        }
        let osaka = cluster.cli_at(&OSAKA);
        assert_eq!(osaka.retry("get order/ --prefix -n orders"), RELEASED_ORDERS);
        osaka.retry("put later value -n orders");
        osaka.retry_until("status -o json", |output| text(&output.stdout).contains("region_lost"));
        assert_zones_and_local_reads(&cluster);

        for node in TOKYO {
            cluster.start(node);
        }
        cluster.cli_at(&OSAKA).retry_until("status -o json", |output| {
            let report = text(&output.stdout);
            output.status.success() && !report.contains("region_lost") && !report.contains("tie_break_unready")
        });

        // Tokyo can continue alone only if it has received the writes that it missed.
        for node in OSAKA {
            cluster.kill(node);
        }
        let tokyo = cluster.cli_at(&TOKYO);
        assert_eq!(tokyo.retry("get order/ --prefix -n orders --timeout 2s"), RELEASED_ORDERS);
        assert_eq!(tokyo.retry("get later --value-only -n orders").trim(), "value");
    }
}

fn assert_zones_and_local_reads(cluster: &Cluster) {
    let cli = cluster.cli_at(&OSAKA);
    assert_eq!(cli.retry("get cart/1 --value-only -n carts").trim(), "tea");
    assert_eq!(cli.json("namespace describe carts")["survive"], json!("zone"));

    let exported = cli.retry("config export");
    assert_eq!(exported.matches(r#"zone_of = "osaka""#).count(), 2, "{exported}");
    assert!(exported.contains(r#"local_reads = "300 ms""#), "{exported}");

    assert_eq!(cli.retry("get checkout --value-only -n flags").trim(), "on");
    cli.retry("put checkout off -n flags");
    assert_eq!(cluster.cli_at(&[THIRD_SITE]).retry("get checkout --value-only -n flags").trim(), "off");
}
